import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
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
 * counts from when its record was due until a consumer has it. A warm-up is acknowledged first.
 */
final class Latency {
    /** The shortest sleep, as in Quire's pacer. Records that are due within it are sent together. */
    private static final long SLEEP_NS_MIN = 50_000;
    private static final long SLEEP_NS_MIN_WITH_LINGER = 1_000_000;
    private static final long SECOND_NS = 1_000_000_000;

    private final Properties config = new Properties();
    private final String topic;
    private final int rate;
    private final int count;
    private final byte[] payload;
    private final int producerCount;
    private final int readerCount;
    private final int keys;
    private final int warmUp;
    private final long sleepNsMin;

    private Latency(Properties common, String[] words) {
        topic = words[0];
        rate = Integer.parseInt(words[1]);
        count = rate * Integer.parseInt(words[2]);
        payload = new byte[Integer.parseInt(words[3])];
        producerCount = Integer.parseInt(words[4]);
        readerCount = Integer.parseInt(words[5]);
        keys = Integer.parseInt(words[6]);
        config.putAll(common);
        config.put("linger.ms", words[7]);
        sleepNsMin = words[7].equals("0") ? SLEEP_NS_MIN : SLEEP_NS_MIN_WITH_LINGER;
        warmUp = rate * Integer.parseInt(words[8]);

        new Random(1).nextBytes(payload);
        if (keys > 0) {
            // The producer reserves a whole batch for each partition, so large ones would exhaust its memory.
            config.remove("batch.size");
        }
    }

    /** Takes an empty topic, records a second, seconds, and the fields of `Schedule` in rows.py. Prints p50 and p99 in nanoseconds. */
    static void measure(Properties config, String[] words) throws Exception {
        long[] latencies = new Latency(config, words).run();
        Arrays.sort(latencies);
        System.out.println(latencies[latencies.length / 2] + " " + latencies[(int) (latencies.length * 0.99)]);
    }

    private long[] run() throws Exception {
        var readers = new ArrayList<FutureTask<long[]>>();
        for (int number = 0; number < readerCount; number++) {
            readers.add(new FutureTask<>(this::receive));
            new Thread(readers.get(number)).start();
        }
        var producers = new ArrayList<KafkaProducer<byte[], byte[]>>();
        for (int number = 0; number < producerCount; number++) {
            producers.add(new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer()));
        }

        removeTimerSlack();
        send(producers, warmUp, false);
        send(producers, count, true);

        var latencies = new long[count * readerCount];
        for (int number = 0; number < readerCount; number++) {
            System.arraycopy(readers.get(number).get(90, TimeUnit.SECONDS), 0, latencies, number * count, count);
        }
        producers.forEach(KafkaProducer::close);
        return latencies;
    }

    /** Linux wakes a thread up to 50 microseconds late by default. Quire's pacer turns that off too. */
    private static void removeTimerSlack() throws IOException {
        var thread = Files.readSymbolicLink(Path.of("/proc/thread-self")).getFileName();
        Files.writeString(Path.of("/proc").resolve(thread).resolve("timerslack_ns"), "1");
    }

    /** A timed record starts with the moment that it was due, and any other with zeros. */
    private void send(List<KafkaProducer<byte[], byte[]>> producers, int records, boolean isTimed) {
        long start = System.nanoTime();
        for (int number = 0; number < records; number++) {
            long due = start + number * SECOND_NS / rate;
            for (long wait; (wait = due - System.nanoTime()) > 0; ) {
                LockSupport.parkNanos(Math.max(wait, sleepNsMin));
            }
            // The producer copies the value before it returns.
            ByteBuffer.wrap(payload).putLong(isTimed ? due : 0);
            byte[] key = keys == 0 ? null : ByteBuffer.allocate(4).putInt(number % keys).array();
            producers.get(number % producers.size()).send(new ProducerRecord<>(topic, key, payload));
        }
        producers.forEach(KafkaProducer::flush);
    }

    /** Returns the latencies of the timed records. It does not return if one is missing. */
    private long[] receive() {
        var latencies = new long[count];
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(consumer.partitionsFor(topic).stream().map(one -> new TopicPartition(topic, one.partition())).toList());
            consumer.assignment().forEach(partition -> consumer.seek(partition, 0));
            for (int received = 0; received < count; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    long due = ByteBuffer.wrap(record.value()).getLong();
                    if (due != 0) {
                        latencies[received++] = System.nanoTime() - due;
                    }
                }
            }
        }
        return latencies;
    }
}
