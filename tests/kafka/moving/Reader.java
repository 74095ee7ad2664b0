import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints a line for each record of some topics, at both isolation levels. Arguments: the brokers, then the topics. */
public class Reader {
    public static void main(String[] arguments) {
        for (var isolation : List.of("read_committed", "read_uncommitted")) {
            var config = Map.<String, Object>of(
                    "bootstrap.servers", arguments[0], "isolation.level", isolation,
                    "auto.offset.reset", "none", "fetch.max.wait.ms", 20);
            try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                var partitions = Arrays.stream(arguments)
                        .skip(1)
                        .flatMap(topic -> consumer.partitionsFor(topic).stream())
                        .map(one -> new TopicPartition(one.topic(), one.partition()))
                        .toList();
                consumer.assign(partitions);
                consumer.seekToBeginning(partitions);
                var ends = consumer.endOffsets(partitions);
                while (partitions.stream().anyMatch(one -> consumer.position(one) < ends.get(one))) {
                    consumer.poll(Duration.ofMillis(50)).forEach(record -> System.out.println(isolation + " " + fields(record)));
                }
            }
        }
    }

    private static List<Object> fields(ConsumerRecord<byte[], byte[]> record) {
        return List.of(
                record.topic(), record.partition(), record.offset(), record.timestampType(), record.timestamp(),
                Arrays.hashCode(record.key()), Arrays.hashCode(record.value()), record.headers().hashCode());
    }
}
