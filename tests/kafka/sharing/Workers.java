import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Members of a share group, each with a thread and a consumer. The first word of a record tells its worker what to do.
 * The arguments are the brokers, the name of both the group and its topic, the number of workers, and the acknowledgement
 * or "crash" for poison. After a byte of input, the workers keep their next records. workers.py reads the output.
 */
public class Workers {
    private static final long WORK_MS = 10;
    private static volatile boolean isHolding;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        for (int index = 0; index < Integer.parseInt(arguments[2]); index++) {
            int number = index;
            new Thread(() -> work(arguments[0], arguments[1], number, arguments[3]), ProcessHandle.current().pid() + "-" + number).start();
        }
        while (System.in.read() >= 0) {
            isHolding = true;
        }
        Runtime.getRuntime().halt(0);
    }

    /** The workers differ in how they acquire, and in whether their acknowledgements travel alone or with the next fetch. */
    private static void work(String brokers, String name, int number, String onPoison) {
        var config = new HashMap<String, Object>(Map.of("bootstrap.servers", brokers, "group.id", name, "max.poll.records", 5));
        config.put("client.id", Thread.currentThread().getName());
        config.put("metric.reporters", "");
        config.put("share.acknowledgement.mode", "explicit");
        config.put("share.acquire.mode", number % 4 < 2 ? "batch_optimized" : "record_limit");
        var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.setAcknowledgementCommitCallback((offsets, error) -> offsets.values().forEach(some -> some.forEach(offset ->
            print(error == null ? "confirmed" : "failed", System.nanoTime(), offset, 0, error == null ? "" : error.getClass().getName()))));
        consumer.subscribe(List.of(name));
        // Records can wait in the client until their locks are lost. They arrived after the start of the last empty poll.
        long emptyAt = System.nanoTime();
        for (boolean wasEmpty = true; ; ) {
            long now = System.nanoTime();
            var records = consumer.poll(Duration.ofMillis(wasEmpty ? 100 : 0));
            wasEmpty = records.isEmpty();
            if (wasEmpty) {
                emptyAt = now;
                continue;
            }
            for (var record : records) {
                print("delivered", emptyAt, record);
            }
            for (var record : records) {
                consumer.acknowledge(record, process(record, onPoison));
            }
            records.forEach(record -> print("sent", System.nanoTime(), record));
            if (number % 2 == 0) {
                consumer.commitSync();
            }
        }
    }

    private static AcknowledgeType process(ConsumerRecord<String, String> record, String onPoison) {
        try {
            if (isHolding) {
                print("held", System.nanoTime(), record);
                Thread.sleep(Long.MAX_VALUE);
            }
            Thread.sleep(WORK_MS);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
        var action = record.value().split(" ")[0].replace("poison", onPoison);
        if (action.equals("crash")) {
            Runtime.getRuntime().halt(9);
        }
        return Map.of("accept", AcknowledgeType.ACCEPT, "release", AcknowledgeType.RELEASE, "reject", AcknowledgeType.REJECT).get(action);
    }

    private static void print(String event, long time, ConsumerRecord<String, String> record) {
        print(event, time, record.offset(), record.deliveryCount().orElseThrow(), record.value());
    }

    /** One write for each line, because several processes append to the same file. On Linux they also share nanoTime's clock. */
    private static void print(String event, long time, long offset, int count, String text) {
        System.out.print(event + "\t" + Thread.currentThread().getName() + "\t" + time + "\t" + offset + "\t" + count + "\t" + text + "\n");
    }
}
