// Transactional producers of Kafka's protocol 2, which librdkafka lacks. They record their operations as clients.py does.
// Arguments: PROCESS PROCESS SEED BROKERS FOLDER.
import java.io.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringSerializer;

public class Transactions extends Thread {
    static final Map<String, Integer> PARTITIONS = Map.of("outcomes", 3, "compacted", 2, "expiring", 1);
    static final List<String> TOPICS = List.of("outcomes", "compacted", "compacted", "expiring");
    static volatile boolean running = true;
    final String name, bootstrap;
    final Random random;
    final PrintStream file;
    final int process;
    int next;

    Transactions(String name, String process, String[] args) throws IOException {
        this.name = name;
        this.process = Integer.parseInt(process);
        random = new Random((args[2] + name).hashCode());
        bootstrap = args[3];
        file = new PrintStream(new FileOutputStream(args[4] + "/" + name + ".operations"), true);
    }

    void log(String operation) {
        file.print(System.nanoTime() / 1000 + " " + process + " " + operation + "\n");
    }

    /** As `place` in ../operations.py. */
    static String place(String topic, int partition) {
        return HexFormat.of().formatHex(Arrays.copyOf(topic.getBytes(), 16)) + "-" + partition;
    }

    void send(Producer<String, String> producer, String topic, String txn) {
        int key = random.nextInt(400), partition = key % PARTITIONS.get(topic);
        boolean tombstone = topic.equals("compacted") && random.nextDouble() < 0.3;
        String id = process + ":" + next++;
        var record = new ProducerRecord<>(topic, partition, "k" + key, tombstone ? null : id + ".".repeat(random.nextInt(900)));
        record.headers().add("id", id.getBytes());

        String send = "send " + place(topic, partition) + " " + id;
        log("invoke " + send + " in-order in " + txn + " key " + key + (tombstone ? " tombstone" : ""));
        producer.send(record, (where, error) -> {
            if (error == null) {
                log("ok " + send + (where.hasOffset() ? " at " + where.offset() : ""));
            } else {
                log("info " + send);
                log("info note error " + error.getClass().getSimpleName());
            }
        });
    }

    /** Returns whether the producer may go on. A call that timed out is repeated; a commit that failed is aborted. */
    boolean end(Producer<String, String> producer, String txn, boolean commit) {
        if (commit) log("invoke commit " + txn);
        for (int attempt = 0; attempt < 6; attempt++) {
            try {
                if (commit) producer.commitTransaction(); else producer.abortTransaction();
                log(commit ? "ok end " + txn + " committed" : "fail end " + txn + " aborted");
                return true;
            } catch (RuntimeException error) {
                log("info note error java " + (commit ? "commit " : "abort ") + error.getClass().getSimpleName());
                if (error instanceof TimeoutException) continue;
                if (!commit) return false;
                commit = false;
            }
        }
        return false;
    }

    @Override
    public void run() {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", name, "transaction.timeout.ms", 10000,
            "request.timeout.ms", 1500, "delivery.timeout.ms", 9000, "max.block.ms", 10000, "linger.ms", 1,
            "socket.connection.setup.timeout.ms", 2000, "socket.connection.setup.timeout.max.ms", 3000);

        while (running) {
            var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            try {
                producer.initTransactions();
                while (running) {
                    String txn = process + ":" + next++;
                    double choice = random.nextDouble();
                    producer.beginTransaction();
                    send(producer, "outcomes", txn);
                    for (int more = random.nextInt(6); more >= 0; more--) send(producer, TOPICS.get(random.nextInt(TOPICS.size())), txn);

                    // Most transactions commit, some abort, and a few are abandoned.
                    if (choice < 0.15) producer.flush();
                    if (choice < 0.005 || !end(producer, txn, choice > 0.3)) break;
                    sleep(random.nextInt(100));
                }
            } catch (RuntimeException | InterruptedException error) {
                log("info note error java " + error.getClass().getSimpleName());
            } finally {
                producer.close(Duration.ZERO);
            }
        }
    }

    public static void main(String[] args) throws Exception {
        var threads = List.of(new Transactions("java1", args[0], args), new Transactions("java2", args[1], args));
        threads.forEach(Thread::start);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            running = false;
            try { for (var thread : threads) thread.join(); } catch (InterruptedException stopped) { }
        }));
    }
}
