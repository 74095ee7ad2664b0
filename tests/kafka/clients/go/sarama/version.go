//go:build !older

package main

import "github.com/IBM/sarama"

// The parts that older versions lack.
var (
	byKey       = sarama.NewMurmur2Partitioner
	cooperative = []sarama.BalanceStrategy{sarama.NewBalanceStrategyCooperativeSticky()}
)
