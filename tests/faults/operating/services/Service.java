// A service with Java's client and its defaults. operating/service.py describes the lines that it reads and prints.
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Service {
    static String brokers;

    public static void main(String[] arguments) throws IOException {
        brokers = arguments[0];
        var senders = new HashMap<String, Sender>();
        var members = new HashMap<String, Member>();

        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "send" -> senders.computeIfAbsent(words[1], topic -> new Sender())
                    .send(new ProducerRecord<>(words[1], words[2], words[3]));
                case "start" -> {
                    var member = new Member(words[1]);
                    members.put(member.name, member);
                    new Thread(() -> member.consume(words[2], words[3], words[4])).start();
                }
                case "handled" -> members.get(words[1]).handled.release();
                case "stop" -> members.get(words[1]).isRunning = false;
                default -> throw new IllegalArgumentException(line);
            }
        }
        System.exit(0);
    }

    static void print(String format, Object... values) {
        System.out.println(String.format(format, values).replace('\n', ' '));
    }

    static class Sender {
        final KafkaProducer<String, String> producer =
            new KafkaProducer<>(Map.of("bootstrap.servers", brokers), new StringSerializer(), new StringSerializer());
        // The producer's `send` blocks while the topic is unknown.
        final ExecutorService thread = Executors.newSingleThreadExecutor();

        void send(ProducerRecord<String, String> record) {
            thread.execute(() -> producer.send(record, (written, error) -> {
                if (error == null) print("acknowledged %s %s %s", record.value(), written.partition(), written.offset());
                else print("failed %s %s", record.value(), error);
            }));
        }
    }

    static class Member {
        final String name;
        final Semaphore handled = new Semaphore(0);
        volatile boolean isRunning = true;

        Member(String name) {
            this.name = name;
        }

        void consume(String group, String topic, String protocol) {
            Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "group.id", group, "group.protocol", protocol);
            String failure = "";
            try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of(topic));
                while (isRunning) {
                    for (var record : consumer.poll(Duration.ofMillis(500))) {
                        print("received %s %s %s %s", name, record.value(), record.partition(), record.offset());
                        handled.acquireUninterruptibly();
                    }
                }
            } catch (RuntimeException error) {
                failure = error.toString();
            }
            print("ended %s %s", name, failure);
        }
    }
}
