// Package driver is the driver's side of the protocol in card/driver.py.
package driver

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"
)

// Record has its bytes in hexadecimal.
type Record struct {
	Key       *string     `json:"key"`
	Value     *string     `json:"value"`
	Headers   [][2]string `json:"headers"`
	Timestamp int64       `json:"timestamp"`
	Partition *int32      `json:"partition"`
	Offset    int64       `json:"offset"`
	Step      string      `json:"step,omitempty"`
}

// Time is zero if the client chooses it.
func (r Record) Time() time.Time {
	if r.Timestamp == 0 {
		return time.Time{}
	}
	return time.UnixMilli(r.Timestamp)
}

// Job has the arguments of every kind of job.
type Job struct {
	ID                                  int
	Do, Brokers, Topic, Codec, Instance string
	Acks, Replicas                      int16
	Partitions                          int32
	Idempotent, Cooperative, Committed  bool
	Unconfigured                        bool
	Pattern, Protocol, Source, Commits  string
	CommitRevoked                       bool `json:"commit_revoked"`
	Time                                int64
	Commit                              *int64
	Settings                            map[string]*string
	Access                              Access

	Input   chan Record
	Running context.Context // done when the input ends
	end     func()
}

func (j *Job) Addresses() []string { return strings.Split(j.Brokers, ",") }

func (j *Job) Emit(event string, data any) {
	Check(json.NewEncoder(os.Stdout).Encode(map[string]any{"id": j.ID, "event": event, "data": data}))
}

func (j *Job) run(perform func(*Job) any) {
	defer func() {
		if failure := recover(); failure != nil {
			j.Emit("failed", fmt.Sprint(failure))
		}
	}()
	j.Emit("done", perform(j))
}

// Serve runs jobs until standard input ends.
func Serve(perform func(*Job) any) {
	jobs := map[int]*Job{}
	for lines := json.NewDecoder(os.Stdin); lines.More(); {
		var message struct {
			Job
			Record *Record
		}
		Check(lines.Decode(&message))
		switch job := jobs[message.ID]; {
		case message.Do != "":
			job = &message.Job
			job.Input = make(chan Record, 1024)
			job.Running, job.end = context.WithCancel(context.Background())
			jobs[job.ID] = job
			go job.run(perform)
		case message.Record != nil:
			job.Input <- *message.Record
		default:
			close(job.Input)
			job.end()
		}
	}
}

// Check fails the job on an error.
func Check(err error) {
	if err != nil {
		panic(err)
	}
}

// Must is Check for calls with a result.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

func Bytes(text *string) []byte {
	if text == nil {
		return nil
	}
	return Must(hex.DecodeString(*text))
}

func Hex(data []byte) *string {
	if data == nil {
		return nil
	}
	text := hex.EncodeToString(data)
	return &text
}
