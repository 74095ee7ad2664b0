import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Phaser;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Runs the loads of the race `share` for both sides in one JVM. Each line of input is a command with settings, as key=value. */
public class ShareLoad {
    private final AtomicLong accepted = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();
    private final Phaser joined = new Phaser(1);
    private volatile boolean isOver;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; System.out.println("done")) {
            var config = new HashMap<String, Object>();
            Stream.of(line.split(" ")).skip(1).map(word -> word.split("=")).forEach(pair -> config.put(pair[0], pair[1]));
            var topic = (String) config.remove("topic");
            if (line.startsWith("fill")) {
                fill(config, topic, take(config, "records"), take(config, "bytes"));
            } else {
                new ShareLoad().measure(config, topic, take(config, "records"), take(config, "workers"), take(config, "ms"));
            }
        }
    }

    private static int take(Map<String, Object> config, String key) {
        return Integer.parseInt((String) config.remove(key));
    }

    private static void fill(Map<String, Object> config, String topic, int records, int bytes) {
        var value = new byte[bytes];
        new Random(1).nextBytes(value);
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (int number = 0; number < records; number++) {
                producer.send(new ProducerRecord<>(topic, value));
            }
        }
    }

    /** Prints the totals when all workers have joined, and again when the time is over or the topic is nearly read. */
    private void measure(Map<String, Object> config, String topic, int records, int workers, int ms) throws Exception {
        joined.bulkRegister(workers);
        var threads = Stream.generate(() -> new Thread(() -> work(config, topic))).limit(workers).toList();
        threads.forEach(Thread::start);
        joined.arriveAndAwaitAdvance();
        printTotals();
        for (long end = System.nanoTime() + ms * 1_000_000L; System.nanoTime() < end && accepted.get() < records * 0.95; ) {
            Thread.sleep(10);
        }
        printTotals();
        isOver = true;
        for (var thread : threads) {
            thread.join();
        }
    }

    private void printTotals() {
        System.out.println(System.nanoTime() + " " + accepted + " " + failed);
    }

    /** Each poll accepts the records of the previous one. A record counts when the broker has confirmed that. */
    private void work(Map<String, Object> config, String topic) {
        try (var consumer = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.setAcknowledgementCommitCallback((offsets, error) ->
                offsets.values().forEach(some -> (error == null ? accepted : failed).addAndGet(some.size())));
            consumer.subscribe(List.of(topic));
            // One long poll, because several short ones can leave a second fetch behind, whose locks would stop the others.
            if (consumer.poll(Duration.ofSeconds(90)).isEmpty()) {
                throw new IllegalStateException("a worker received no record");
            }
            consumer.commitSync();
            joined.arriveAndAwaitAdvance();
            while (!isOver) {
                consumer.poll(Duration.ofMillis(200));
            }
        }
    }
}
