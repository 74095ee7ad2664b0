//go:build older

package main

import "github.com/IBM/sarama"

var (
	byKey       = sarama.NewHashPartitioner
	cooperative []sarama.BalanceStrategy
)
