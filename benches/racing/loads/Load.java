import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.Properties;
import org.apache.kafka.tools.ConsumerPerformance;
import org.apache.kafka.tools.ProducerPerformance;

/**
 * Runs all loads of kafka_side.py in one JVM, so that no measurement includes the compilation of the clients.
 * The argument is the file with the clients' properties. Each line of input is a command with tabs between its words.
 * The line "done" follows a command's output.
 */
public class Load {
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
        for (String line; (line = input.readLine()) != null; System.out.println("done")) {
            var words = line.split("\t");
            var rest = Arrays.copyOfRange(words, 1, words.length);
            switch (words[0]) {
                case "produce" -> ProducerPerformance.main(rest);
                case "consume" -> ConsumerPerformance.main(rest);
                case "latency" -> Latency.measure(config, rest);
                default -> throw new IllegalArgumentException("unknown command " + words[0]);
            }
        }
    }
}
