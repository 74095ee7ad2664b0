import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * The workers of the race `jobs`. The arguments are their number, and the consumers' settings as key=value. The topic has the group's name.
 * A record's value is "crash", or its job's duration in milliseconds. Each run prints the time of its end and its record.
 */
public class Jobs {
    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var config = new HashMap<String, Object>(Map.of("share.acknowledgement.mode", "explicit", "max.poll.records", 1));
        Stream.of(arguments).skip(1).map(word -> word.split("=")).forEach(pair -> config.put(pair[0], pair[1]));
        Stream.generate(() -> new Thread(() -> work(config))).limit(Integer.parseInt(arguments[0])).forEach(Thread::start);
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    private static void work(Map<String, Object> config) {
        var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of((String) config.get("group.id")));
        while (true) {
            // With either broker, short polls can leave a second fetch behind, and very long ones stall the group after a crash.
            var records = consumer.poll(Duration.ofSeconds(3));
            for (var record : records) {
                boolean crashes = record.value().equals("crash");
                sleep(crashes ? 0 : Long.parseLong(record.value()));
                // One write for each line, because several processes append to the same file.
                System.out.print(System.nanoTime() + " " + record.partition() + "-" + record.offset() + "\n");
                if (crashes) {
                    Runtime.getRuntime().halt(9);
                }
                consumer.acknowledge(record);
            }
            if (!records.isEmpty()) {
                consumer.commitSync();
            }
        }
    }

    private static void sleep(long ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }
}
