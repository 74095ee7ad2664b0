import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.Message;

/** Shifts the broker ids in requests and responses: the tests count brokers from 0, and Quire counts them from 1. */
public final class BrokerIds {
    private static final Set<String> FIELDS = Set.of(
        "addingReplicas", "brokerId", "brokerIds", "controllerId", "eligibleLeaderReplicas", "isrNodes", "lastKnownElr", "leaderId",
        "nodeId", "offlineReplicas", "preferredReadReplica", "removingReplicas", "replicaNodes", "replicas");
    /** Matches in a single id, and in a list of `partition:id`. */
    private static final Pattern ID_IN_TEXT = Pattern.compile("\\d+(?=,|$)");

    private BrokerIds() {}

    /** Returns a copy, because a client may send the request again. */
    public static Message toQuire(Message request) throws IllegalAccessException {
        Message copy = request.duplicate();
        shift(copy, 1);
        return copy;
    }

    static void fromQuire(Message response) throws IllegalAccessException {
        shift(response, -1);
    }

    private static void shift(Message message, int step) throws IllegalAccessException {
        // Settings have ids in their texts. An earlier field of the same structure says what the text means.
        boolean isBrokerResource = false;
        boolean isReplicaList = false;
        for (Field field : message.getClass().getDeclaredFields()) {
            if (Modifier.isStatic(field.getModifiers())) continue;
            field.setAccessible(true);
            String name = field.getName();
            Object value = field.get(message);

            if (FIELDS.contains(name) || isBrokerResource && name.equals("resourceName") || isReplicaList && name.equals("value")) {
                field.set(message, shifted(value, step));
            } else if (name.equals("resourceType") && message.getClass().getName().contains("Configs")) {
                isBrokerResource = value.equals(ConfigResource.Type.BROKER.id());
            } else if (name.equals("name") && value instanceof String setting) {
                isReplicaList = setting.endsWith(".throttled.replicas");
            } else if (value instanceof Message inner) {
                shift(inner, step);
            } else if (value instanceof Collection<?> elements) {
                shiftAll(elements, step);
            }
        }
    }

    /** Inserts the elements again, because some collections are hashed by a broker id. */
    private static <T> void shiftAll(Collection<T> collection, int step) throws IllegalAccessException {
        List<T> elements = new ArrayList<>(collection);
        boolean isHashed = !(collection instanceof List);
        if (isHashed) elements.forEach(collection::remove);
        for (T element : elements) {
            if (element instanceof Message message) shift(message, step);
        }
        if (isHashed) collection.addAll(elements);
    }

    /** A negative id means that there is no broker. */
    private static Object shifted(Object value, int step) {
        if (value instanceof List<?> ids) return new ArrayList<>(ids.stream().map(id -> shifted(id, step)).toList());
        if (value instanceof String text) {
            return ID_IN_TEXT.matcher(text).replaceAll(id -> String.valueOf(Integer.parseInt(id.group()) + step));
        }
        return value instanceof Integer id && id >= 0 ? id + step : value;
    }
}
