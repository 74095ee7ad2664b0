// The driver for Shopify's sarama. The install adds ../sarama/main.go, with this import path.
package main

import "github.com/Shopify/sarama"

var (
	byKey       = sarama.NewHashPartitioner
	cooperative []sarama.BalanceStrategy
)
