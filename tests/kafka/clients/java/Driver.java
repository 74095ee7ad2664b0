import com.fasterxml.jackson.databind.JsonNode;
import java.io.StringReader;
import java.time.Duration;
import java.util.*;
import java.util.regex.Pattern;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** The driver for Apache's Java client. */
public class Driver {
    public static void main(String[] arguments) throws Exception {
        Job.serve(job -> switch (job.get("do").asText()) {
            case "produce", "transact" -> produce(job);
            case "consume" -> consume(job);
            case "join" -> join(job);
            case "offset_at" -> offsetAt(job);
            default -> administer(job);
        });
    }

    static Properties common(Job job) throws Exception {
        var config = new Properties();
        config.putAll(Map.of("bootstrap.servers", job.get("brokers").asText(), "metric.reporters", ""));
        config.load(new StringReader(job.arguments().path("access").asText()));
        return config;
    }

    static boolean isUnconfigured(Job job) {
        return job.arguments().path("unconfigured").asBoolean();
    }

    static Void produce(Job job) throws Exception {
        var config = common(job);
        if (!isUnconfigured(job)) {
            config.put("client.id", job.topic());
            config.put("acks", job.get("acks").asText());
            config.put("compression.type", job.get("codec").asText());
            config.put("enable.idempotence", job.get("idempotent").asBoolean());
        }
        boolean isTransactional = job.get("do").asText().equals("transact");
        if (isTransactional) config.put("transactional.id", job.topic());
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            if (isTransactional) step(job, producer, "init", 0);
            int count = 0;
            for (JsonNode given; (given = job.nextRecord()) != null; ) {
                if (given.has("step")) {
                    step(job, producer, given.get("step").asText(), given.path("offset").asLong());
                    continue;
                }
                int number = count++;
                producer.send(record(job, given), (place, error) -> {
                    if (error != null) job.emit("failed", error.toString());
                    else job.emit("acknowledged", List.of(number, place.partition(), place.offset()));
                });
            }
        }
        return null;
    }

    static void step(Job job, Producer<byte[], byte[]> producer, String step, long offset) throws Exception {
        switch (step) {
            case "init" -> producer.initTransactions();
            case "begin" -> producer.beginTransaction();
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            default -> {
                var config = common(job);
                var source = job.get("source").asText();
                config.put("group.id", source);
                try (var consumer = consumer(config)) {
                    var offsets = Map.of(new TopicPartition(source, 0), new OffsetAndMetadata(offset));
                    producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                }
            }
        }
        job.emit("stepped", null);
    }

    static ProducerRecord<byte[], byte[]> record(Job job, JsonNode given) {
        Integer partition = given.hasNonNull("partition") ? given.get("partition").asInt() : null;
        Long time = given.hasNonNull("timestamp") ? given.get("timestamp").asLong() : null;
        var record = new ProducerRecord<>(job.topic(), partition, time, bytes(given.get("key")), bytes(given.get("value")));
        given.get("headers").forEach(header -> record.headers().add(header.get(0).asText(), bytes(header.get(1))));
        return record;
    }

    static Consumer<byte[], byte[]> consumer(Properties config) {
        config.put("auto.offset.reset", "earliest");
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    static void read(Job job, Consumer<byte[], byte[]> consumer, Committer committer) throws Exception {
        while (!job.hasEnded()) {
            var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                offsets.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
                var shown = Job.JSON.createObjectNode().put("key", hex(record.key())).put("value", hex(record.value()));
                shown.put("partition", record.partition()).put("offset", record.offset()).put("timestamp", record.timestamp());
                var headers = shown.putArray("headers");
                record.headers().forEach(header -> headers.addArray().add(header.key()).add(hex(header.value())));
                job.emit("record", shown);
            }
            if (!offsets.isEmpty()) committer.commit(offsets);
        }
    }

    interface Committer {
        void commit(Map<TopicPartition, OffsetAndMetadata> offsets);
    }

    static Committer committer(Job job, Consumer<byte[], byte[]> consumer) throws Exception {
        var mode = job.get("commits").asText();
        if (mode.equals("automatic")) return offsets -> {};
        if (mode.equals("manual")) return consumer::commitSync;
        var config = common(job);
        config.put("transactional.id", job.topic() + "-" + job.get("id").asText());
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return offsets -> {
            producer.beginTransaction();
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
        };
    }

    static Void consume(Job job) throws Exception {
        var config = common(job);
        if (job.arguments().path("committed").asBoolean()) config.put("isolation.level", "read_committed");
        try (var consumer = consumer(config)) {
            var partitions = IntStream.range(0, job.get("partitions").asInt());
            consumer.assign(partitions.mapToObj(partition -> new TopicPartition(job.topic(), partition)).toList());
            read(job, consumer, offsets -> {});
        }
        return null;
    }

    static Void joinUnconfigured(Job job) throws Exception {
        var config = common(job);
        config.put("group.id", job.topic());
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(job.topic()));
            read(job, consumer, offsets -> {});
        }
        return null;
    }

    static Void join(Job job) throws Exception {
        if (isUnconfigured(job)) return joinUnconfigured(job);
        var config = common(job);
        boolean isClassic = job.get("protocol").asText().equals("classic");
        config.putAll(Map.of("group.id", job.topic(), "auto.commit.interval.ms", 1000));
        config.putAll(isClassic ? Map.of("heartbeat.interval.ms", 300) : Map.of("group.protocol", "consumer"));
        config.put("enable.auto.commit", job.get("commit").isNull() && job.get("commits").asText().equals("automatic"));
        if (job.get("instance").isTextual()) config.put("group.instance.id", job.get("instance").textValue());
        if (job.get("cooperative").asBoolean()) {
            config.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        }
        var pattern = job.get("pattern").textValue();
        if (pattern != null) config.put("metadata.max.age.ms", 1000);
        try (var consumer = consumer(config)) {
            var listener = new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    job.emit("assigned", partitions.stream().map(TopicPartition::partition).toList());
                }

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    try {
                        if (job.arguments().path("commit_revoked").asBoolean()) consumer.commitSync();
                    } catch (org.apache.kafka.common.errors.RebalanceInProgressException error) {
                        // The consumer closes during a rebalance. The check notices records that are then read again.
                    }
                    job.emit("revoked", partitions.stream().map(TopicPartition::partition).toList());
                }
            };
            if (pattern == null) consumer.subscribe(List.of(job.topic()), listener);
            else if (isClassic) consumer.subscribe(Pattern.compile(pattern), listener);
            else Version.subscribeOnBroker(consumer, pattern, listener);
            read(job, consumer, committer(job, consumer));
            if (!job.get("commit").isNull()) {
                var offset = new OffsetAndMetadata(job.get("commit").asLong());
                consumer.commitSync(Map.of(new TopicPartition(job.topic(), 0), offset));
            }
        }
        return null;
    }

    static long offsetAt(Job job) throws Exception {
        try (var consumer = consumer(common(job))) {
            var partition = new TopicPartition(job.topic(), 0);
            return consumer.offsetsForTimes(Map.of(partition, job.get("time").asLong())).get(partition).offset();
        }
    }

    static Object administer(Job job) throws Exception {
        var name = job.topic();
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var settings = new HashMap<String, String>();
        job.arguments().path("settings").properties().forEach(one -> settings.put(one.getKey(), one.getValue().asText()));
        int partitions = job.arguments().path("partitions").asInt();
        try (var admin = Admin.create(common(job))) {
            return switch (job.get("do").asText()) {
                case "create_topic" -> {
                    var topic = new NewTopic(name, partitions, job.get("replicas").shortValue()).configs(settings);
                    yield admin.createTopics(List.of(topic)).all().get();
                }
                case "grow_topic" -> admin.createPartitions(Map.of(name, NewPartitions.increaseTo(partitions))).all().get();
                case "delete_topic" -> admin.deleteTopics(List.of(name)).all().get();
                case "settings" -> admin.describeConfigs(List.of(resource)).all().get().get(resource).entries().stream()
                        .collect(Collectors.toMap(ConfigEntry::name, ConfigEntry::value));
                case "set_settings" -> {
                    var changes = settings.keySet().stream()
                            .map(key -> new AlterConfigOp(new ConfigEntry(key, settings.get(key)), AlterConfigOp.OpType.SET));
                    yield admin.incrementalAlterConfigs(Map.of(resource, changes.toList())).all().get();
                }
                case "topics" -> admin.listTopics().names().get();
                case "groups" -> Version.groups(admin);
                case "members" -> admin.describeConsumerGroups(List.of(name)).all().get().get(name).members().size();
                case "delete_group" -> admin.deleteConsumerGroups(List.of(name)).all().get();
                default -> throw new IllegalArgumentException("unknown job");
            };
        }
    }

    static byte[] bytes(JsonNode hex) {
        return hex.isNull() ? null : HexFormat.of().parseHex(hex.asText());
    }

    static String hex(byte[] bytes) {
        return bytes == null ? null : HexFormat.of().formatHex(bytes);
    }
}
