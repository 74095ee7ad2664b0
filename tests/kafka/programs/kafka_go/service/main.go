// A service with kafka-go and its defaults. operating/service.py describes the lines that it reads and prints.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/segmentio/kafka-go"
)

var background = context.Background()

type member struct {
	name    string
	handled chan struct{}
	stop    context.CancelFunc
}

func main() {
	brokers := strings.Split(os.Args[1], ",")
	// By default a writer asks for no acknowledgement, and ignores keys.
	writer := &kafka.Writer{Addr: kafka.TCP(brokers...), RequiredAcks: kafka.RequireAll, Balancer: kafka.Murmur2Balancer{},
		Completion: reportAcknowledged}
	members := map[string]member{}

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch words := strings.Fields(lines.Text()); words[0] {
		case "send":
			go send(writer, kafka.Message{Topic: words[1], Key: []byte(words[2]), Value: []byte(words[3])})
		case "start":
			running, stop := context.WithCancel(background)
			started := member{name: words[1], handled: make(chan struct{}, 1), stop: stop}
			members[started.name] = started
			config := kafka.ReaderConfig{Brokers: brokers, GroupID: words[2], Topic: words[3], ErrorLogger: log.Default()}
			go func() { fmt.Println("ended", started.name, started.consume(running, config)) }()
		case "handled":
			members[words[1]].handled <- struct{}{}
		case "stop":
			members[words[1]].stop()
		}
	}
}

func send(writer *kafka.Writer, message kafka.Message) {
	if err := writer.WriteMessages(background, message); err != nil {
		fmt.Println("failed", string(message.Value), err)
	}
}

func reportAcknowledged(messages []kafka.Message, err error) {
	if err != nil {
		return
	}
	for _, message := range messages {
		fmt.Println("acknowledged", string(message.Value), message.Partition, message.Offset)
	}
}

// consume is the loop of kafka-go's README, which ends at the first error.
func (member member) consume(running context.Context, config kafka.ReaderConfig) error {
	reader := kafka.NewReader(config)
	defer reader.Close()
	for {
		message, err := reader.FetchMessage(running)
		if err != nil {
			return err
		}
		fmt.Println("received", member.name, string(message.Value), message.Partition, message.Offset)
		<-member.handled
		if err := reader.CommitMessages(running, message); err != nil {
			return err
		}
	}
}
