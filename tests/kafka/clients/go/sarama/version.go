package main

import "github.com/IBM/sarama"

// The parts that Shopify's sarama lacks.
var (
	byKey       = sarama.NewMurmur2Partitioner
	cooperative = []sarama.BalanceStrategy{sarama.NewBalanceStrategyCooperativeSticky()}
)
