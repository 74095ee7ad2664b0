import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.tools.ConsumerPerformance;
import org.apache.kafka.tools.ProducerPerformance;

/**
 * Runs all loads of kafka_side.py in one JVM, so that no measurement includes the compilation of the clients.
 * The argument is the file with the clients' properties. Each line of input is a command with tabs between its words.
 * The line "done" follows a command's output.
 */
public class Load {
    private static final int ATTEMPTS_MAX = 600;

    public static void main(String[] arguments) throws Exception {
        // The clients' threads would keep the JVM alive after a failure.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var config = new Properties();
        try (var file = new FileReader(arguments[0])) {
            config.load(file);
        }
        var input = new BufferedReader(new InputStreamReader(System.in));
        try (var admin = Admin.create(config)) {
            for (String line; (line = input.readLine()) != null; System.out.println("done")) {
                var words = line.split("\t");
                var rest = Arrays.copyOfRange(words, 1, words.length);
                switch (words[0]) {
                    case "create" -> create(admin, rest[0], Integer.parseInt(rest[1]), Short.parseShort(rest[2]));
                    case "delete" -> admin.deleteTopics(List.of(rest[0])).all().get();
                    case "produce" -> ProducerPerformance.main(rest);
                    case "consume" -> ConsumerPerformance.main(rest);
                    case "latency" -> Latency.measure(config, rest);
                    default -> throw new IllegalArgumentException("unknown command " + words[0]);
                }
            }
        }
    }

    /** Returns when every partition has a leader that answers. */
    private static void create(Admin admin, String topic, int partitions, short replicas) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, partitions, replicas))).all().get();
        var ends = new HashMap<TopicPartition, OffsetSpec>();
        for (int partition = 0; partition < partitions; partition++) {
            ends.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        for (int attempt = 1; ; attempt++) {
            try {
                admin.listOffsets(ends).all().get();
                return;
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof RetriableException) || attempt == ATTEMPTS_MAX) {
                    throw error;
                }
                Thread.sleep(100);
            }
        }
    }
}
