// The job of invoicing.py in kafka-go. Arguments: brokers, replicas.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/segmentio/kafka-go"
)

var background = context.Background()

func main() {
	running, stop := signal.NotifyContext(background, syscall.SIGTERM)
	defer stop()
	brokers := strings.Split(os.Args[1], ",")
	prepare(brokers)

	writer := &kafka.Writer{Addr: kafka.TCP(brokers...), Topic: "invoices", Balancer: kafka.Murmur2Balancer{},
		RequiredAcks: kafka.RequireAll, Compression: kafka.Snappy, BatchSize: 1, Transport: &kafka.Transport{}}
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, GroupID: "billing", Topic: "orders",
		MaxWait: time.Second, ErrorLogger: log.Default()})
	for {
		order, err := reader.FetchMessage(running)
		if running.Err() != nil {
			break
		}
		check(err)
		check(writer.WriteMessages(background, kafka.Message{Key: order.Key, Value: append([]byte("invoice for "), order.Value...)}))
		check(reader.CommitMessages(background, order))
	}
	check(reader.Close())
	check(writer.Close())
}

// prepare lists all topics, and creates `invoices` if it is missing.
func prepare(brokers []string) {
	client := &kafka.Client{Addr: kafka.TCP(brokers...)}
	metadata, err := client.Metadata(background, &kafka.MetadataRequest{})
	check(err)
	var names []string
	for _, topic := range metadata.Topics {
		names = append(names, topic.Name)
	}
	fmt.Println("topics:", strings.Join(names, " "))
	if slices.Contains(names, "invoices") {
		return
	}
	replicas, err := strconv.Atoi(os.Args[2])
	check(err)
	topic := kafka.TopicConfig{Topic: "invoices", NumPartitions: 2, ReplicationFactor: replicas}
	created, err := client.CreateTopics(background, &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{topic}})
	check(err)
	check(created.Errors["invoices"])
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
