// The franz-go load of tests/kafka/race: `load ACTION BROKERS TOPIC COUNT`. The client's defaults include acks=all and idempotence.
//
//	produce, consume  prints the seconds that COUNT records took
//	wait              runs the services for COUNT seconds, and prints their records, the seconds, and p50 and p99 in seconds
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	recordBytes = 1024
	eventBytes  = 200
	services    = 64
)

var (
	ctx   = context.Background()
	value = make([]byte, recordBytes)
)

func main() {
	actions := map[string]func(int){"produce": produce, "consume": consume, "wait": wait}
	if len(os.Args) != 5 || actions[os.Args[1]] == nil {
		log.Fatal("usage: load produce|consume|wait BROKERS TOPIC COUNT")
	}
	count, err := strconv.Atoi(os.Args[4])
	check(err)
	rand.Read(value)
	actions[os.Args[1]](count)
}

func produce(count int) {
	client := newClient(kgo.ProducerLinger(5 * time.Millisecond))
	_, _, err := client.ProducerID(ctx)
	check(err)
	start := time.Now()
	for range count {
		client.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(ctx))
	fmt.Println(time.Since(start).Seconds())
}

func consume(count int) {
	start := time.Now()
	client := newClient(kgo.ConsumeTopics(os.Args[3]))
	received := 0
	for received < count {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		received += fetches.NumRecords()
	}
	if received != count {
		log.Fatalf("received %d records instead of %d", received, count)
	}
	fmt.Println(time.Since(start).Seconds())
}

// Each service has its own client, and sends a record when the one before is acknowledged. Its first record is not timed.
func wait(seconds int) {
	var group sync.WaitGroup
	var clients [services]*kgo.Client
	for service := range clients {
		clients[service] = newClient(kgo.ProducerLinger(0))
		group.Go(func() { sendEvent(clients[service]) })
	}
	group.Wait()
	var latencies [services][]time.Duration
	start := time.Now()
	for service, client := range clients {
		group.Go(func() {
			for time.Since(start).Seconds() < float64(seconds) {
				latencies[service] = append(latencies[service], sendEvent(client))
			}
		})
	}
	group.Wait()
	elapsed := time.Since(start)
	all := slices.Concat(latencies[:]...)
	slices.Sort(all)
	fmt.Println(len(all), elapsed.Seconds(), all[len(all)/2].Seconds(), all[len(all)*99/100].Seconds())
}

// The keys spread the records over the partitions.
func sendEvent(client *kgo.Client) time.Duration {
	start := time.Now()
	record := kgo.Record{Key: strconv.AppendInt(nil, start.UnixNano(), 10), Value: value[:eventBytes]}
	check(client.ProduceSync(ctx, &record).FirstErr())
	return time.Since(start)
}

func newClient(option kgo.Opt) *kgo.Client {
	brokers := kgo.SeedBrokers(strings.Split(os.Args[2], ",")...)
	client, err := kgo.NewClient(brokers, kgo.DefaultProduceTopic(os.Args[3]), kgo.ProducerBatchCompression(kgo.NoCompression()), option)
	check(err)
	return client
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
