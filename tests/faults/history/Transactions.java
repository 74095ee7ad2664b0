// Transactional producers of Kafka's protocol 2, which librdkafka lacks. They write the events of clients.py.
// Arguments: SEED BROKERS FOLDER.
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
    int next;

    Transactions(String name, String[] args) throws IOException {
        this.name = name;
        random = new Random((args[0] + name).hashCode());
        bootstrap = args[1];
        file = new PrintStream(new FileOutputStream(args[2] + "/" + name + ".jsonl"), true);
    }

    void log(String op, String fields, Object... values) {
        String head = String.format(Locale.ROOT, "{'time':%.4f,'by':'%s','op':'%s',", System.nanoTime() / 1e9, name, op);
        file.print((head + String.format(fields, values) + "}\n").replace('\'', '"'));
    }

    void send(Producer<String, String> producer, String topic, String txn) {
        int key = random.nextInt(400), partition = key % PARTITIONS.get(topic);
        boolean tombstone = topic.equals("compacted") && random.nextDouble() < 0.3;
        String id = name + ":" + next++;
        var record = new ProducerRecord<>(topic, partition, "k" + key, tombstone ? null : id + ".".repeat(random.nextInt(900)));
        record.headers().add("id", id.getBytes());

        log("send", "'id':'%s','topic':'%s','partition':%d,'key':'k%d','tombstone':%b,'txn':'%s'",
            id, topic, partition, key, tombstone, txn);
        producer.send(record, (where, error) -> {
            if (error == null) log("ack", "'id':'%s','offset':%d", id, where.offset());
            else log("nack", "'id':'%s','error':'%s'", id, error.getClass().getSimpleName());
        });
    }

    /** Returns whether the producer may go on. A call that timed out is repeated; a commit that failed is aborted. */
    boolean end(Producer<String, String> producer, String txn, boolean commit) {
        log("end", "'txn':'%s','commit':%b", txn, commit);
        for (int attempt = 0; attempt < 6; attempt++) {
            try {
                if (commit) producer.commitTransaction(); else producer.abortTransaction();
                log("ended", "'txn':'%s','outcome':'%s'", txn, commit ? "committed" : "aborted");
                return true;
            } catch (RuntimeException error) {
                log("error", "'txn':'%s','error':'java %s %s'", txn, commit ? "commit" : "abort", error.getClass().getSimpleName());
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
                    String txn = name + ":" + next++;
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
                log("error", "'error':'java %s'", error.getClass().getSimpleName());
            } finally {
                producer.close(Duration.ZERO);
            }
        }
    }

    public static void main(String[] args) throws Exception {
        var threads = List.of(new Transactions("java1", args), new Transactions("java2", args));
        threads.forEach(Thread::start);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            running = false;
            try { for (var thread : threads) thread.join(); } catch (InterruptedException stopped) { }
        }));
    }
}
