import java.util.LinkedHashSet;
import java.util.Set;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.NotFoundException;

/** Lists every change to Kafka's classes. A method that is missing, or a class that is already loaded, fails the run. */
final class Seam {
    private static final String BROKER = "kafka.server.BrokerServer";
    private static final String COMMON = "org.apache.kafka.common.";
    private static final String KIT = COMMON + "test.KafkaClusterTestKit";
    private static final String CLUSTER = COMMON + "test.ClusterInstance";
    private static final String UTILS = "kafka.utils.TestUtils$";
    private static final String GROUP_TESTS = "kafka.server.GroupCoordinatorBaseRequestTest";

    private static final Set<CtClass> changed = new LinkedHashSet<>();

    static void install() throws Exception {
        // Quire's processes replace Kafka's brokers and controllers.
        replace(KIT, "format", "Brokers.create($0);");
        replace(KIT, "waitForReadyBrokers", "Brokers.awaitAgreement();");
        replace("kafka.server.ControllerServer", "startup", "");
        replace(BROKER, "startup", "Brokers.start(config().nodeId());");
        replace(BROKER, "shutdown", "Brokers.stop(config().nodeId());");
        replace(BROKER, "isShutdown", "return !Brokers.isRunning(config().nodeId());");
        replace(BROKER, "brokerState", "return Brokers.state(config().nodeId());");
        replace(BROKER, "socketServer", "return Brokers.socketServer(config().nodeId());");
        replace("kafka.network.SocketServer", "boundPort", "return Brokers.port($0);");
        method(KIT, "close", 0).insertBefore("Brokers.release();");

        // These helpers read the servers' objects. Their replacements send requests.
        replace(BROKER, "metadataCache", "return new RemoteMetadata(config().nodeId());");
        replace("kafka.server.ControllerServer", "clusterId", "return Brokers.clusterId();");
        replace(CLUSTER, "supportedGroupProtocols",
            "return java.util.EnumSet.allOf(org.apache.kafka.clients.consumer.GroupProtocol.class);");
        replace(CLUSTER, "ensureConsistentMetadata", "Brokers.awaitAgreement();");
        replace(CLUSTER, "waitTopicDeletion", "Brokers.awaitDeletion($1);");
        replace(UTILS, "ensureConsistentKRaftMetadata", "Brokers.awaitAgreement();");
        replace(UTILS, "createOffsetsTopicWithAdmin", "Brokers.awaitGroupCoordinator(); return null;");
        replace(GROUP_TESTS, "createTransactionStateTopic", "Brokers.awaitTransactionCoordinator();");
        replace(GROUP_TESTS, "getTopicIds", "return new RemoteMetadata(0).topicNamesToIds();");

        // Every request and response passes through one of these.
        method(COMMON + "protocol.SendBuilder", "buildRequestSend", 2).insertBefore("$2 = BrokerIds.toQuire($2);");
        method(COMMON + "requests.RequestUtils", "serialize", 4).insertBefore("$3 = BrokerIds.toQuire($3);");
        method(COMMON + "requests.AbstractResponse", "parseResponse", 3).insertAfter("Brokers.received($_.data());");

        method(COMMON + "protocol.ApiKeys", "latestVersion", 1).insertAfter("$_ = Brokers.latestVersion(id, $_);");

        // These save time: no test here uses TLS, and both kinds of controllers give the same cluster.
        replace(COMMON + "test.SslManager", "createSslConfig", "return new java.util.HashMap();");
        method(COMMON + "test.junit.ClusterTestExtensions", "provideTestTemplateInvocationContexts", 1)
            .insertAfter("$_ = Runner.oncePerConfiguration($_);");

        for (CtClass type : changed) {
            type.toClass(Seam.class.getClassLoader(), null);
        }
    }

    private static void replace(String type, String name, String body) throws Exception {
        for (CtMethod method : methods(type, name)) {
            method.setBody("{" + body + "}");
        }
    }

    private static CtMethod method(String type, String name, int parameters) throws NotFoundException {
        for (CtMethod method : methods(type, name)) {
            if (method.getParameterTypes().length == parameters) return method;
        }
        throw new NotFoundException(type + "." + name);
    }

    private static CtMethod[] methods(String type, String name) throws NotFoundException {
        CtClass owner = ClassPool.getDefault().get(type);
        changed.add(owner);
        CtMethod[] methods = owner.getDeclaredMethods(name);
        if (methods.length == 0) throw new NotFoundException(type + "." + name);
        return methods;
    }
}
