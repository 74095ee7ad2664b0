import java.io.File;
import java.util.HashMap;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** The job of exactly_once/flink.py. Arguments: brokers, then Flink's settings, each as NAME=VALUE. */
public class Copier {
    public static void main(String[] arguments) throws Exception {
        var settings = new HashMap<String, String>();
        for (int index = 1; index < arguments.length; index++) {
            var pair = arguments[index].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, Configuration.fromMap(settings));
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("lines")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        var lines = flink.fromSource(source, WatermarkStrategy.noWatermarks(), "lines");
        // The first branch of a chain is the first to learn of a complete checkpoint.
        lines.map(new Crash()).sinkTo(new DiscardingSink<>());
        lines.sinkTo(sink(arguments[0], "incrementing", TransactionNamingStrategy.INCREMENTING));
        lines.sinkTo(sink(arguments[0], "pooling", TransactionNamingStrategy.POOLING));
        flink.execute();
    }

    static KafkaSink<String> sink(String brokers, String topic, TransactionNamingStrategy naming) {
        var records = KafkaRecordSerializationSchema.<String>builder().setTopic(topic);
        return KafkaSink.<String>builder()
                .setBootstrapServers(brokers)
                .setRecordSerializer(records.setValueSerializationSchema(new SimpleStringSchema()).build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(topic)
                .setTransactionNamingStrategy(naming)
                .build();
    }

    /** If the file `crash` exists, halts the JVM after a checkpoint with records, before the sinks commit them. */
    static class Crash implements MapFunction<String, String>, CheckpointedFunction, CheckpointListener {
        private static final long serialVersionUID = 1;
        private boolean hasRecords;
        private long lastWithRecords = -1;

        public String map(String line) {
            hasRecords = true;
            return line;
        }

        public void initializeState(FunctionInitializationContext context) {}

        public void snapshotState(FunctionSnapshotContext context) {
            if (hasRecords) lastWithRecords = context.getCheckpointId();
            hasRecords = false;
        }

        public void notifyCheckpointComplete(long id) {
            if (id == lastWithRecords && new File("crash").exists()) Runtime.getRuntime().halt(3);
        }
    }
}
