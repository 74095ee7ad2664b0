// The driver for franz-go.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	. "drivers/driver"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var background = context.Background()

func main() {
	Serve(func(job *Job) any {
		switch job.Do {
		case "produce", "transact":
			produce(job)
		case "consume":
			level := map[bool]kgo.IsolationLevel{false: kgo.ReadUncommitted(), true: kgo.ReadCommitted()}[job.Committed]
			client := connect(job, kgo.ConsumeTopics(job.Topic), kgo.FetchIsolationLevel(level))
			defer client.Close()
			read(job, client, func() {})
		case "join":
			join(job)
		default:
			return administer(job)
		}
		return nil
	})
}

func connect(job *Job, options ...kgo.Opt) *kgo.Client {
	return Must(kgo.NewClient(withCommon(job, options)...))
}

func withCommon(job *Job, options []kgo.Opt) []kgo.Opt {
	options = append(options, kgo.SeedBrokers(job.Addresses()...), kgo.ClientID(job.Topic),
		kgo.MetadataMinAge(200*time.Millisecond), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)))
	if config := job.Access.TLS(); config != nil {
		options = append(options, kgo.DialTLSConfig(config))
	}
	login := scram.Auth{User: job.Access.User, Pass: job.Access.Password}
	switch job.Access.Mechanism {
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: login.User, Pass: login.Pass}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(login.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(login.AsSha512Mechanism()))
	}
	return options
}

// givenOrByKey uses the default choice for records without a partition.
func givenOrByKey(topic string) func(*kgo.Record, int) int {
	byKey := kgo.StickyKeyPartitioner(nil).ForTopic(topic)
	return func(record *kgo.Record, partitions int) int {
		if record.Partition < 0 {
			return byKey.Partition(record, partitions)
		}
		return int(record.Partition)
	}
}

func produce(job *Job) {
	acks := map[int16]kgo.Acks{0: kgo.NoAck(), 1: kgo.LeaderAck(), -1: kgo.AllISRAcks()}
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
	options := []kgo.Opt{kgo.RequiredAcks(acks[job.Acks]), kgo.ProducerBatchCompression(codecs[job.Codec]),
		kgo.AllowAutoTopicCreation(), kgo.RecordPartitioner(kgo.BasicConsistentPartitioner(givenOrByKey))}
	if !job.Idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	var session *kgo.GroupTransactSession
	var client *kgo.Client
	if job.Do == "transact" {
		options = append(options, kgo.TransactionalID(job.Topic))
	}
	if job.Source == "" {
		client = connect(job, options...)
	} else {
		options = append(options, kgo.ConsumerGroup(job.Source), kgo.ConsumeTopics(job.Source),
			kgo.HeartbeatInterval(300*time.Millisecond), kgo.FetchMaxWait(500*time.Millisecond))
		session = Must(kgo.NewGroupTransactSession(withCommon(job, options)...))
		client = session.Client()
	}
	defer client.Close()
	if job.Do == "transact" {
		_, _, err := client.ProducerID(background)
		Check(err)
		job.Emit("stepped", nil)
	}
	count := 0
	for given := range job.Input {
		if given.Step != "" {
			step(client, session, given)
			job.Emit("stepped", nil)
			continue
		}
		record := &kgo.Record{Topic: job.Topic, Key: Bytes(given.Key), Value: Bytes(given.Value),
			Timestamp: given.Time(), Partition: -1}
		if given.Partition != nil {
			record.Partition = *given.Partition
		}
		for _, header := range given.Headers {
			record.Headers = append(record.Headers, kgo.RecordHeader{Key: header[0], Value: Bytes(&header[1])})
		}
		number := count
		count++
		client.Produce(background, record, func(record *kgo.Record, err error) {
			if err != nil {
				job.Emit("failed", err.Error())
			} else {
				job.Emit("acknowledged", []any{number, record.Partition, record.Offset})
			}
		})
	}
}

// step needs a session for offsets: franz-go commits only those that a member of the group has reached.
func step(client *kgo.Client, session *kgo.GroupTransactSession, given Record) {
	commit := given.Step == "commit"
	switch {
	case given.Step == "begin" && session == nil:
		Check(client.BeginTransaction())
	case given.Step == "begin":
		Check(session.Begin())
	case given.Step == "offset":
		for reached := int64(0); reached < given.Offset; {
			fetches := session.PollRecords(background, 1)
			Check(fetches.Err())
			fetches.EachRecord(func(record *kgo.Record) { reached = record.Offset + 1 })
		}
	case session == nil:
		Check(client.EndTransaction(background, kgo.TransactionEndTry(commit)))
	case Must(session.End(background, kgo.TransactionEndTry(commit))) != commit:
		panic("the session aborted the transaction")
	}
}

func read(job *Job, client *kgo.Client, commit func()) {
	for {
		fetches := client.PollFetches(job.Running)
		if job.Running.Err() != nil {
			return
		}
		fetches.EachError(func(_ string, _ int32, err error) {
			// Version 1.17 reports a coordinator that it cannot reach, and then joins again by itself.
			if !errors.As(err, new(*kgo.ErrGroupSession)) || !errors.Is(err, syscall.ECONNREFUSED) {
				Check(err)
			}
		})
		for _, record := range fetches.Records() {
			headers := [][2]string{}
			for _, header := range record.Headers {
				headers = append(headers, [2]string{header.Key, *Hex(header.Value)})
			}
			job.Emit("record", Record{Key: Hex(record.Key), Value: Hex(record.Value), Headers: headers,
				Timestamp: record.Timestamp.UnixMilli(), Partition: &record.Partition, Offset: record.Offset})
		}
		commit()
	}
}

func join(job *Job) {
	report := func(event string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) { job.Emit(event, topics[job.Topic]) }
	}
	// Like the other drivers' auto.offset.reset=earliest. By default, an offset beyond the end resumes at the end.
	options := []kgo.Opt{kgo.ConsumerGroup(job.Topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.HeartbeatInterval(300 * time.Millisecond), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.OnPartitionsAssigned(report("assigned")), kgo.OnPartitionsRevoked(report("revoked"))}
	if job.Pattern != "" {
		options = append(options, kgo.ConsumeTopics(job.Pattern), kgo.ConsumeRegex(), kgo.MetadataMaxAge(time.Second))
	} else {
		options = append(options, kgo.ConsumeTopics(job.Topic))
	}
	if job.Commits == "automatic" && (job.Protocol == "consumer" || job.CommitRevoked) {
		// A callback replaces the default one, which commits.
		revoked := func(ctx context.Context, client *kgo.Client, topics map[string][]int32) {
			if err := client.CommitUncommittedOffsets(ctx); err != nil && ctx.Err() == nil {
				job.Emit("failed", err.Error())
			}
			report("revoked")(ctx, client, topics)
		}
		options = append(options, kgo.OnPartitionsRevoked(revoked))
	}
	if job.Protocol == "consumer" {
		options = append(options, consumerProtocol())
	} else if !job.Cooperative {
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	}
	if job.Instance != "" {
		options = append(options, kgo.InstanceID(job.Instance))
	}
	if job.Commits == "transactional" {
		readInTransactions(job, options)
		return
	}
	if job.Commit != nil || job.Commits == "manual" {
		options = append(options, kgo.DisableAutoCommit())
	}
	if job.Commits == "manual" {
		options = append(options, kgo.BlockRebalanceOnPoll())
	}
	client := connect(job, options...)
	defer client.CloseAllowingRebalance()
	read(job, client, func() {
		if job.Commits == "manual" {
			Check(client.CommitUncommittedOffsets(background))
			client.AllowRebalance()
		}
	})
	if job.Commit != nil {
		Check(client.CommitRecords(background, &kgo.Record{Topic: job.Topic, Offset: *job.Commit - 1, LeaderEpoch: -1}))
	} else {
		Check(client.CommitUncommittedOffsets(background))
	}
}

func readInTransactions(job *Job, options []kgo.Opt) {
	options = append(options, kgo.TransactionalID(fmt.Sprint(job.Topic, "-", job.ID)), kgo.RequireStableFetchOffsets())
	session := Must(kgo.NewGroupTransactSession(withCommon(job, options)...))
	defer session.Close()
	read(job, session.Client(), func() {
		Check(session.Begin())
		Must(session.End(background, kgo.TryCommit))
	})
}

func administer(job *Job) any {
	admin, name := kadm.NewClient(connect(job)), job.Topic
	defer admin.Close()
	switch job.Do {
	case "offset_at":
		return Must(admin.ListOffsetsAfterMilli(background, job.Time, name))[name][0].Offset
	case "create_topic":
		Must(admin.CreateTopic(background, job.Partitions, job.Replicas, job.Settings, name))
	case "grow_topic":
		Check(Must(admin.UpdatePartitions(background, int(job.Partitions), name)).Error())
	case "delete_topic":
		Must(admin.DeleteTopic(background, name))
	case "settings":
		settings := map[string]*string{}
		for _, setting := range Must(admin.DescribeTopicConfigs(background, name))[0].Configs {
			settings[setting.Key] = setting.Value
		}
		return settings
	case "set_settings":
		var changes []kadm.AlterConfig
		for key, value := range job.Settings {
			changes = append(changes, kadm.AlterConfig{Op: kadm.SetConfig, Name: key, Value: value})
		}
		Check(Must(admin.AlterTopicConfigs(background, changes, name))[0].Err)
	case "topics":
		return Must(admin.ListTopics(background)).Names()
	case "groups":
		return Must(admin.ListGroups(background)).Groups()
	case "members":
		return len(Must(admin.DescribeGroups(background, name))[name].Members)
	case "delete_group":
		Must(admin.DeleteGroup(background, name))
	}
	return nil
}
