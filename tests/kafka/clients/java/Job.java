import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** The driver's side of the protocol in card/driver.py. */
record Job(JsonNode arguments, BlockingQueue<JsonNode> input) {
    static final ObjectMapper JSON = new ObjectMapper();

    interface Performer {
        Object perform(Job job) throws Exception;
    }

    static void serve(Performer performer) throws Exception {
        var jobs = new HashMap<JsonNode, Job>();
        var messages = JSON.readerFor(JsonNode.class).<JsonNode>readValues(System.in);
        messages.forEachRemaining(message -> {
            if (message.has("do")) {
                var job = new Job(message, new LinkedBlockingQueue<>());
                jobs.put(message.get("id"), job);
                new Thread(() -> job.run(performer)).start();
            } else {
                jobs.get(message.get("id")).input.add(message);
            }
        });
        System.exit(0);
    }

    JsonNode get(String name) {
        return arguments.get(name);
    }

    String topic() {
        return get("topic").asText();
    }

    /** Null at the end of the input. */
    JsonNode nextRecord() throws InterruptedException {
        return input.take().get("record");
    }

    /** For jobs that take no records. */
    boolean hasEnded() {
        return !input.isEmpty();
    }

    void emit(String event, Object data) {
        var message = JSON.createObjectNode().putPOJO("id", get("id")).put("event", event).putPOJO("data", data);
        System.out.writeBytes((message + "\n").getBytes(StandardCharsets.UTF_8));
        System.out.flush();
    }

    private void run(Performer performer) {
        try {
            emit("done", performer.perform(this));
        } catch (Throwable error) {
            error.printStackTrace();
            emit("failed", error.toString());
        }
    }
}
