// The franz-go load of tests/kafka/race: `load ACTION BROKERS TOPIC COUNT`. The client's defaults include acks=all and idempotence.
//
//	produce, consume  prints the seconds that COUNT records took
//	wait              runs the services for COUNT seconds, and prints their records, the seconds, and p50 and p99 in seconds
//	steady            offers keyed records on a schedule for COUNT seconds, and prints the same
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

	steadyRate      = 5000
	steadyBytes     = 500
	steadyProducers = 4
	// So many keys reach nearly all of some hundred partitions.
	openingKeys = 2000
)

var (
	ctx   = context.Background()
	value = make([]byte, recordBytes)
)

func main() {
	actions := map[string]func(int){"produce": produce, "consume": consume, "wait": wait, "steady": steady}
	if len(os.Args) != 5 || actions[os.Args[1]] == nil {
		log.Fatal("usage: load produce|consume|wait|steady BROKERS TOPIC COUNT")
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
	report(slices.Concat(latencies[:]...), time.Since(start))
}

// A record's latency counts from the moment that it was due, so a stalled broker cannot slow the schedule down.
func steady(seconds int) {
	var clients [steadyProducers]*kgo.Client
	send := func(number, key int, done func()) {
		record := kgo.Record{Key: []byte(strconv.Itoa(key)), Value: value[:steadyBytes]}
		clients[number%steadyProducers].Produce(ctx, &record, func(_ *kgo.Record, err error) { check(err); done() })
	}
	flush := func() {
		for _, client := range clients {
			check(client.Flush(ctx))
		}
	}
	for number := range clients {
		clients[number] = newClient(kgo.ProducerLinger(5 * time.Millisecond))
		for key := range openingKeys {
			send(number, key, func() {})
		}
	}
	flush()
	latencies := make([]time.Duration, seconds*steadyRate)
	start := time.Now()
	for number := range latencies {
		due := start.Add(time.Second * time.Duration(number) / steadyRate)
		time.Sleep(time.Until(due))
		send(number, number, func() { latencies[number] = time.Since(due) })
	}
	flush()
	report(latencies, time.Since(start))
}

func report(latencies []time.Duration, elapsed time.Duration) {
	slices.Sort(latencies)
	count := len(latencies)
	fmt.Println(count, elapsed.Seconds(), latencies[count/2].Seconds(), latencies[count*99/100].Seconds())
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
