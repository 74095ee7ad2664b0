// A member for following.py, with the loop of kafka-go's README. Arguments: brokers, and the name of the topic and the group.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
)

// The reader rejoins during the work on a record, and commits that record in the next generation.
const work = 20 * time.Millisecond

func main() {
	name := os.Args[2]
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: strings.Split(os.Args[1], ","), GroupID: name, Topic: name})
	for {
		message, err := reader.FetchMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("received", message.Partition, message.Offset)
		time.Sleep(work)
		if err := reader.CommitMessages(context.Background(), message); err != nil {
			log.Fatal(err)
		}
	}
}
