import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.StringReader;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;

/** The job of exactly_once/streams.py. Each argument is a setting, as NAME=VALUE. */
public class FlightCounter {
    static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] arguments) throws IOException {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("flights")
                .groupBy((aircraft, flight) -> destination(flight), Grouped.as("destinations"))
                .count(Materialized.as("arrivals"))
                .toStream()
                .mapValues(count -> count.toString())
                .to("counts");

        var config = new Properties();
        config.load(new StringReader(String.join("\n", arguments)));
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);

        var streams = new KafkaStreams(builder.build(), config);
        streams.setStateListener((state, before) -> {
            System.out.println("state: " + state);
            if (state == KafkaStreams.State.ERROR) Runtime.getRuntime().halt(1);
        });
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    static String destination(String flight) {
        try {
            return JSON.readTree(flight).get("dest").asText();
        } catch (JsonProcessingException error) {
            throw new IllegalArgumentException(flight, error);
        }
    }
}
