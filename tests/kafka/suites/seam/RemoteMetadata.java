import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Collectors;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponseTopic;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.server.IntegrationTestUtils;

/** Replaces a broker's metadata cache with Metadata requests to that broker. It has only the methods that the tests call. */
public final class RemoteMetadata extends KRaftMetadataCache {
    private final int port;

    public RemoteMetadata(int id) {
        super(id, null);
        port = Brokers.port(id);
        // An inherited method must fail, and not report an empty cluster.
        setImage(null);
    }

    @Override
    public Optional<Integer> numPartitions(String name) {
        return topic(name).map(topic -> topic.partitions().size());
    }

    @Override
    public Optional<LeaderAndIsr> getLeaderAndIsr(String name, int index) {
        return topic(name).stream().flatMap(topic -> topic.partitions().stream())
            .filter(partition -> partition.partitionIndex() == index)
            .map(partition -> new LeaderAndIsr(partition.leaderId(), partition.isrNodes()))
            .findFirst();
    }

    @Override
    public Map<String, Uuid> topicNamesToIds() {
        return fetch().data().topics().stream()
            .collect(Collectors.toMap(MetadataResponseTopic::name, MetadataResponseTopic::topicId));
    }

    MetadataResponse fetch() {
        try {
            return IntegrationTestUtils.connectAndReceive(MetadataRequest.Builder.allTopics().build((short) 12), port);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private Optional<MetadataResponseTopic> topic(String name) {
        return Optional.ofNullable(fetch().data().topics().find(name));
    }
}
