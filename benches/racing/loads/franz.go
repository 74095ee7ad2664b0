// The franz-go load of benches/racing/run: `load ACTION BROKERS TOPIC COUNT [RATE]`. The client's defaults include acks=all and idempotence.
//
//	produce, consume  prints the seconds that COUNT records took
//	wait              runs the services for COUNT seconds, and prints their records, the seconds, and p50 and p99 in seconds
//	steady            offers RATE keyed records a second for COUNT seconds, and prints the same for their way to three readers
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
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

	steadyBytes     = 500
	steadyProducers = 4
	steadyReaders   = 3
	steadyKeys      = 8000
	// The first writes to a partition take longer.
	steadyWarmUpSeconds = 3
)

var (
	ctx   = context.Background()
	value = make([]byte, recordBytes)
)

func main() {
	actions := map[string]func(int){"produce": produce, "consume": consume, "wait": wait, "steady": steady}
	if len(os.Args) < 5 || actions[os.Args[1]] == nil || (os.Args[1] == "steady") != (len(os.Args) == 6) {
		log.Fatal("usage: load produce|consume|wait BROKERS TOPIC COUNT, or load steady BROKERS TOPIC COUNT RATE")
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
	all := slices.Concat(latencies[:]...)
	report(len(all), all, time.Since(start))
}

// A record's latency counts from the moment that it was due, so a stalled broker cannot slow the schedule down.
func steady(seconds int) {
	rate, err := strconv.Atoi(os.Args[5])
	check(err)
	count := seconds * rate
	var readers sync.WaitGroup
	var latencies [steadyReaders][]time.Duration
	for reader := range latencies {
		readers.Go(func() { latencies[reader] = receive(count) })
	}
	var producers [steadyProducers]*kgo.Client
	for number := range producers {
		producers[number] = newClient(kgo.ProducerLinger(5 * time.Millisecond))
	}

	offer(producers[:], rate, steadyWarmUpSeconds*rate, false)
	start := time.Now()
	offer(producers[:], rate, count, true)
	readers.Wait()
	report(count, slices.Concat(latencies[:]...), time.Since(start))
}

// A timed record starts with the moment that it was due, and any other with zeros.
func offer(producers []*kgo.Client, rate, count int, isTimed bool) {
	start := time.Now()
	for number := range count {
		due := start.Add(time.Second * time.Duration(number) / time.Duration(rate))
		time.Sleep(time.Until(due))
		record := kgo.Record{Key: []byte(strconv.Itoa(number % steadyKeys)), Value: slices.Concat(make([]byte, 8), value[8:steadyBytes])}
		if isTimed {
			binary.BigEndian.PutUint64(record.Value, uint64(due.UnixNano()))
		}
		producers[number%len(producers)].Produce(ctx, &record, func(_ *kgo.Record, err error) { check(err) })
	}
	for _, producer := range producers {
		check(producer.Flush(ctx))
	}
}

func receive(count int) []time.Duration {
	client := newClient(kgo.ConsumeTopics(os.Args[3]))
	latencies := make([]time.Duration, 0, count)
	for len(latencies) < count {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			if due := int64(binary.BigEndian.Uint64(record.Value)); due != 0 {
				latencies = append(latencies, time.Since(time.Unix(0, due)))
			}
		})
	}
	return latencies
}

func report(records int, latencies []time.Duration, elapsed time.Duration) {
	slices.Sort(latencies)
	count := len(latencies)
	fmt.Println(records, elapsed.Seconds(), latencies[count/2].Seconds(), latencies[count*99/100].Seconds())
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
