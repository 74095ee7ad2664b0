import static org.apache.kafka.test.TestUtils.waitForCondition;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import kafka.network.SocketServer;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.message.ApiVersionsResponseData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.test.KafkaClusterTestKit;
import org.apache.kafka.metadata.BrokerState;
import org.objenesis.ObjenesisHelper;

/** The running test's cluster of Quire. Broker ids are the test's, which count from 0. */
public final class Brokers {
    private static final Set<Integer> running = ConcurrentHashMap.newKeySet();
    private static final Map<SocketServer, Integer> ports = new ConcurrentHashMap<>();
    private static final Set<String> reportedClusterIds = ConcurrentHashMap.newKeySet();
    private static final Map<Short, Short> offeredVersions = new ConcurrentHashMap<>();
    private static volatile String owner;
    private static volatile String clusterId;
    private static volatile JsonNode brokerPorts;
    static volatile boolean hasResponded;

    private Brokers() {}

    /** Starts all brokers, in order, because Quire numbers them as they join. */
    public static void create(KafkaClusterTestKit kit) throws InterruptedException {
        var settings = new TreeMap<>(kit.brokers()).values().stream().map(broker -> broker.config().originals()).toList();
        var cluster = Runner.ask("create", Runner.current, settings);
        owner = Runner.current;
        clusterId = cluster.get("id").asText();
        brokerPorts = cluster.get("ports");
        reportedClusterIds.clear();
        running.addAll(kit.brokers().keySet());

        awaitAgreement();
        hasResponded = false;
    }

    /** Leaves the brokers to the harness, which kills them after the test. */
    public static void release() {
        running.clear();
        ports.clear();
    }

    public static void start(int id) {
        if (running.add(id)) Runner.ask("start", id + 1);
    }

    public static void stop(int id) {
        if (running.remove(id)) Runner.ask("stop", id + 1);
    }

    public static boolean isRunning(int id) {
        return running.contains(id);
    }

    public static BrokerState state(int id) {
        return isRunning(id) ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;
    }

    public static String clusterId() {
        return clusterId;
    }

    /** Tests only ask this object for its port. Its constructor does not run, so it opens no socket. */
    public static SocketServer socketServer(int id) {
        SocketServer server = ObjenesisHelper.newInstance(SocketServer.class);
        ports.put(server, port(id));
        return server;
    }

    public static int port(SocketServer server) {
        return ports.get(server);
    }

    /** Request tests send every version up to this one, without negotiation. Clients still negotiate ApiVersions itself. */
    public static short latestVersion(short api, short kafkas) {
        return api == ApiKeys.API_VERSIONS.id ? kafkas : (short) Math.min(kafkas, offeredVersions.getOrDefault(api, kafkas));
    }

    public static void received(ApiMessage response) throws IllegalAccessException {
        hasResponded = true;
        if (response instanceof MetadataResponseData metadata && metadata.clusterId() != null) {
            reportedClusterIds.add(metadata.clusterId());
        } else if (response instanceof ApiVersionsResponseData versions) {
            versions.apiKeys().forEach(api -> offeredVersions.put(api.apiKey(), api.maxVersion()));
        }
        BrokerIds.fromQuire(response);
    }

    public static void awaitAgreement() throws InterruptedException {
        waitForCondition(() -> {
            var views = running.stream().map(id -> new RemoteMetadata(id).fetch().data()).toList();
            return views.stream().allMatch(view ->
                view.brokers().size() == views.size() && view.topics().equals(views.get(0).topics()));
        }, "the running brokers report different metadata");
    }

    public static void awaitDeletion(String topic) throws InterruptedException {
        for (int id : running) {
            waitForCondition(() -> new RemoteMetadata(id).numPartitions(topic).isEmpty(), topic + " still exists");
        }
    }

    /** Quire creates an internal topic at its first use. A listing then waits for all of its partitions. */
    public static void awaitGroupCoordinator() throws Exception {
        try (Admin admin = admin()) {
            admin.listConsumerGroupOffsets("first").all().get();
            admin.listGroups().all().get();
        }
    }

    public static void awaitTransactionCoordinator() throws Exception {
        try (Admin admin = admin()) {
            admin.fenceProducers(List.of("first")).all().get();
            admin.listTransactions().all().get();
        }
    }

    /** Whether all Metadata responses of this test had the cluster id that `quire cluster status` prints. */
    static boolean hasOnlyQuireResponded(String test) {
        return test.equals(owner) && reportedClusterIds.equals(Set.of(clusterId));
    }

    static int port(int id) {
        return brokerPorts.get(id).asInt();
    }

    private static Admin admin() {
        return Admin.create(Map.of("bootstrap.servers", "localhost:" + port(0)));
    }
}
