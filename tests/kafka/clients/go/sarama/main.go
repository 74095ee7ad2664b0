// The driver for sarama, at its default protocol version unless a job needs a later one.
package main

import (
	"log"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	. "drivers/driver"

	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

func main() {
	sarama.Logger = log.New(os.Stderr, "", log.Lmicroseconds)
	Serve(func(job *Job) any {
		config := sarama.NewConfig()
		if job.Unconfigured {
			map[string]func(*Job, *sarama.Config){"produce": send, "join": stayInGroup}[job.Do](job, config)
			return nil
		}
		config.ClientID = job.Topic
		config.Metadata.Full = false
		secure(config, job.Access)
		// By default sarama gives up within a second, sooner than any cluster replaces a leader.
		config.Metadata.Retry.Max, config.Producer.Retry.Max, config.Consumer.Group.Rebalance.Retry.Max = 200, 200, 200
		switch job.Do {
		case "produce", "transact":
			produce(job, config)
		case "consume":
			consume(job, config)
		case "join":
			join(job, config)
		default:
			return administer(job, config)
		}
		return nil
	})
}

type scramClient struct {
	*scram.ClientConversation
	hash scram.HashGeneratorFcn
}

func (c *scramClient) Begin(user, password, authorization string) error {
	c.ClientConversation = Must(c.hash.NewClient(user, password, authorization)).NewConversation()
	return nil
}

func secure(config *sarama.Config, access Access) {
	config.Net.TLS.Enable, config.Net.TLS.Config = access.Authority != "", access.TLS()
	sasl := &config.Net.SASL
	sasl.Enable, sasl.User, sasl.Password = access.User != "", access.User, access.Password
	sasl.Mechanism = sarama.SASLMechanism(access.Mechanism)
	hashes := map[string]scram.HashGeneratorFcn{"SCRAM-SHA-256": scram.SHA256, "SCRAM-SHA-512": scram.SHA512}
	sasl.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{hash: hashes[access.Mechanism]} }
}

func atLeast(config *sarama.Config, version sarama.KafkaVersion) {
	if !config.Version.IsAtLeast(version) {
		config.Version = version
	}
}

type givenOrByKey struct{ sarama.Partitioner }

func (p givenOrByKey) Partition(message *sarama.ProducerMessage, partitions int32) (int32, error) {
	if message.Partition < 0 {
		return p.Partitioner.Partition(message, partitions)
	}
	return message.Partition, nil
}

func produce(job *Job, config *sarama.Config) {
	config.Producer.RequiredAcks = sarama.RequiredAcks(job.Acks)
	config.Producer.Partitioner = func(topic string) sarama.Partitioner { return givenOrByKey{byKey(topic)} }
	Check(config.Producer.Compression.UnmarshalText([]byte(job.Codec)))
	if job.Codec == "zstd" {
		atLeast(config, sarama.V2_1_0_0)
	}
	if job.Idempotent {
		config.Producer.Idempotent, config.Net.MaxOpenRequests = true, 1
	}
	if job.Do == "transact" {
		config.Producer.Transaction.ID = job.Topic
	}
	send(job, config)
}

func send(job *Job, config *sarama.Config) {
	config.Producer.Return.Successes = true // a SyncProducer requires it
	producer := Must(sarama.NewSyncProducer(job.Addresses(), config))
	defer producer.Close()
	if job.Do == "transact" {
		job.Emit("stepped", nil)
	}
	number := 0
	for given := range job.Input {
		if given.Step != "" {
			Check(step(job, producer, given))
			job.Emit("stepped", nil)
			continue
		}
		message := &sarama.ProducerMessage{Topic: job.Topic, Timestamp: given.Time(), Partition: -1,
			Key: sarama.ByteEncoder(Bytes(given.Key)), Value: sarama.ByteEncoder(Bytes(given.Value))}
		if given.Partition != nil {
			message.Partition = *given.Partition
		}
		for _, header := range given.Headers {
			message.Headers = append(message.Headers, sarama.RecordHeader{Key: []byte(header[0]), Value: Bytes(&header[1])})
		}
		partition, offset, err := producer.SendMessage(message)
		Check(err)
		job.Emit("acknowledged", []any{number, partition, offset})
		number++
	}
}

func step(job *Job, producer sarama.SyncProducer, given Record) error {
	switch given.Step {
	case "begin":
		return producer.BeginTxn()
	case "commit":
		return producer.CommitTxn()
	case "abort":
		return producer.AbortTxn()
	}
	return producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{job.Source: {{Offset: given.Offset}}}, job.Source)
}

func emit(job *Job, message *sarama.ConsumerMessage) {
	headers := [][2]string{}
	for _, header := range message.Headers {
		headers = append(headers, [2]string{string(header.Key), *Hex(header.Value)})
	}
	job.Emit("record", Record{Key: Hex(message.Key), Value: Hex(message.Value), Headers: headers,
		Timestamp: message.Timestamp.UnixMilli(), Partition: &message.Partition, Offset: message.Offset})
}

func consume(job *Job, config *sarama.Config) {
	atLeast(config, sarama.V2_1_0_0) // for zstd
	if job.Committed {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	consumer := Must(sarama.NewConsumer(job.Addresses(), config))
	defer consumer.Close()
	for partition := range job.Partitions {
		reader := Must(consumer.ConsumePartition(job.Topic, partition, sarama.OffsetOldest))
		defer reader.Close()
		go func() {
			for message := range reader.Messages() {
				emit(job, message)
			}
		}()
	}
	<-job.Running.Done()
}

// mark sets the offset to commit. MarkOffset only raises it, and ResetOffset only lowers it.
func mark(session sarama.ConsumerGroupSession, topic string, partition int32, offset int64) {
	session.MarkOffset(topic, partition, offset, "")
	session.ResetOffset(topic, partition, offset, "")
}

var committing sync.Mutex

// commit sends one request at a time, because an older offset could otherwise overtake that of another partition's goroutine.
func commit(session sarama.ConsumerGroupSession) {
	committing.Lock()
	defer committing.Unlock()
	session.Commit()
}

type member struct{ *Job }

func (member) Setup(sarama.ConsumerGroupSession) error { return nil }

func (m member) Cleanup(session sarama.ConsumerGroupSession) error {
	if m.Commit != nil {
		mark(session, m.Topic, 0, *m.Commit)
	}
	return nil
}

func (m member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	m.Emit("assigned", []int32{claim.Partition()})
	for message := range claim.Messages() {
		mark(session, message.Topic, message.Partition, message.Offset+1)
		emit(m.Job, message)
		// A commit can wait behind a fetch on the same connection, so one for each record would take minutes.
		if m.Commits == "manual" && len(claim.Messages()) == 0 {
			commit(session)
		}
	}
	m.Emit("revoked", []int32{claim.Partition()})
	return nil
}

func join(job *Job, config *sarama.Config) {
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = job.Commits != "manual"
	config.Consumer.Group.Heartbeat.Interval = 300 * time.Millisecond
	config.Consumer.Group.Session.Timeout = 30 * time.Second
	if job.Instance != "" {
		atLeast(config, sarama.V2_3_0_0)
		config.Consumer.Group.InstanceId = job.Instance
	}
	if job.Cooperative {
		config.Consumer.Group.Rebalance.GroupStrategies = cooperative
	}
	stayInGroup(job, config)
}

func stayInGroup(job *Job, config *sarama.Config) {
	group := Must(sarama.NewConsumerGroup(job.Addresses(), job.Topic, config))
	defer group.Close()
	for job.Running.Err() == nil {
		// sarama leaves it to its caller to join again after a lost connection.
		if err := group.Consume(job.Running, []string{job.Topic}, member{job}); err != nil {
			log.Println(job.Topic, err)
			time.Sleep(300 * time.Millisecond)
		}
	}
}

func administer(job *Job, config *sarama.Config) any {
	atLeast(config, sarama.V1_1_0_0) // for DeleteGroups
	config.Metadata.Full, config.Admin.Timeout = true, 20*time.Second
	client := Must(sarama.NewClient(job.Addresses(), config))
	admin, name := Must(sarama.NewClusterAdminFromClient(client)), job.Topic
	defer admin.Close()
	switch job.Do {
	case "offset_at":
		return Must(client.GetOffset(name, 0, job.Time))
	case "create_topic":
		topic := sarama.TopicDetail{NumPartitions: job.Partitions, ReplicationFactor: job.Replicas, ConfigEntries: job.Settings}
		Check(admin.CreateTopic(name, &topic, false))
	case "grow_topic":
		Check(admin.CreatePartitions(name, job.Partitions, nil, false))
	case "delete_topic":
		Check(admin.DeleteTopic(name))
	case "settings":
		settings := map[string]string{}
		for _, entry := range Must(admin.DescribeConfig(sarama.ConfigResource{Type: sarama.TopicResource, Name: name})) {
			settings[entry.Name] = entry.Value
		}
		return settings
	case "set_settings":
		Check(admin.AlterConfig(sarama.TopicResource, name, job.Settings, false))
	case "topics":
		return slices.Collect(maps.Keys(Must(admin.ListTopics())))
	case "groups":
		return slices.Collect(maps.Keys(Must(admin.ListConsumerGroups())))
	case "members":
		return len(Must(admin.DescribeConsumerGroups([]string{name}))[0].Members)
	case "delete_group":
		Check(admin.DeleteConsumerGroup(name))
	}
	return nil
}
