import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;

/** The job of counting.py in Kafka Streams. Arguments: brokers, replicas, the folder for state. */
public class Counter {
    public static void main(String[] arguments) {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("views")
                .groupBy((visitor, view) -> view.strip(), Grouped.as("pages"))
                .count()
                .toStream()
                .mapValues(count -> count.toString())
                .to("counts");

        var config = new Properties();
        config.putAll(Map.of("bootstrap.servers", arguments[0], "replication.factor", arguments[1], "state.dir", arguments[2]));
        config.put("application.id", "counter");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("commit.interval.ms", 500);
        config.put("repartition.purge.interval.ms", 500);
        config.put("topic.segment.bytes", 1 << 20);
        // Streams does not leave its group. A static member replaces its predecessor without waiting for the session to end.
        config.put("group.instance.id", "counter");

        var streams = new KafkaStreams(builder.build(), config);
        streams.setStateListener((state, before) -> {
            if (state == KafkaStreams.State.ERROR) Runtime.getRuntime().halt(1);
        });
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
