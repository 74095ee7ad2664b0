import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Measures as `quire bench end-to-end --rate` does. Records are due at even intervals whatever the brokers do, and a latency
 * counts from when its record was due until the consumer has it. A warm-up of one second is acknowledged first.
 */
final class Latency {
    /** The shortest sleep, as in Quire's pacer. Records that are due within it are sent together. */
    private static final long SLEEP_NS_MIN = 50_000;
    private static final long SECOND_NS = 1_000_000_000;

    private Latency() {}

    /** Takes a topic with one empty partition, records a second, seconds and a record's bytes. Prints p50 and p99 in nanoseconds. */
    static void measure(Properties config, String[] words) throws Exception {
        var partition = new TopicPartition(words[0], 0);
        int rate = Integer.parseInt(words[1]);
        int count = rate * Integer.parseInt(words[2]);
        var payload = new byte[Integer.parseInt(words[3])];
        new Random(1).nextBytes(payload);
        var receiving = new FutureTask<>(() -> receive(config, partition, rate, count));
        new Thread(receiving).start();
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            removeTimerSlack();
            send(producer, partition.topic(), payload, rate, rate);
            send(producer, partition.topic(), payload, rate, count);
        }
        long[] latencies = receiving.get(90, TimeUnit.SECONDS);
        Arrays.sort(latencies);
        System.out.println(latencies[(int) Math.ceil(count * 0.5) - 1] + " " + latencies[(int) Math.ceil(count * 0.99) - 1]);
    }

    /** Linux wakes a thread up to 50 microseconds late by default. Quire's pacer turns that off too. */
    private static void removeTimerSlack() throws IOException {
        var thread = Files.readSymbolicLink(Path.of("/proc/thread-self")).getFileName();
        Files.writeString(Path.of("/proc").resolve(thread).resolve("timerslack_ns"), "1");
    }

    private static void send(KafkaProducer<byte[], byte[]> producer, String topic, byte[] payload, int rate, int count) {
        long start = System.nanoTime();
        for (int number = 0; number < count; number++) {
            long due = start + number * SECOND_NS / rate;
            for (long wait; (wait = due - System.nanoTime()) > 0; ) {
                LockSupport.parkNanos(Math.max(wait, SLEEP_NS_MIN));
            }
            // The producer copies the value before it returns.
            ByteBuffer.wrap(payload).putLong(due);
            producer.send(new ProducerRecord<>(topic, payload));
        }
        producer.flush();
    }

    /** Returns the latencies of the `count` records behind the warm-up. It does not return if a record is missing. */
    private static long[] receive(Properties config, TopicPartition partition, int warmUp, int count) {
        var latencies = new long[count];
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            for (int received = -warmUp; received < count; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    if (received >= 0) {
                        latencies[received] = System.nanoTime() - ByteBuffer.wrap(record.value()).getLong();
                    }
                    received++;
                }
            }
        }
        return latencies;
    }
}
