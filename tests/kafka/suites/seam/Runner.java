import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.apache.kafka.common.test.junit.RaftClusterInvocationContext;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.commons.util.ReflectionUtils;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** `list CLASS...` prints the tests that ask for a cluster. `run CLASS.METHOD...` runs them for ../apache.py. */
public final class Runner implements TestExecutionListener {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final PrintStream REQUESTS = new PrintStream(System.out, true, StandardCharsets.UTF_8);
    private static final BufferedReader ANSWERS = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));

    /** The running test and the number of its configuration. */
    static volatile String current;

    private final String test;
    private int configurations;

    private Runner(String test) {
        this.test = test;
    }

    public static void main(String[] arguments) throws Exception {
        List<String> names = List.of(arguments).subList(1, arguments.length);
        if (arguments[0].equals("list")) {
            for (String type : names) {
                clusterTests(type).map(Runner::name).forEach(System.out::println);
            }
            return;
        }

        System.setOut(System.err);
        Seam.install();
        for (String name : names) {
            String type = name.substring(0, name.lastIndexOf('.'));
            clusterTests(type).filter(method -> name.endsWith("." + method.getName())).forEach(Runner::run);
        }
        // A failed test may leave threads behind.
        System.exit(0);
    }

    public static Stream<?> oncePerConfiguration(Stream<?> runs) throws NoSuchFieldException {
        var field = RaftClusterInvocationContext.class.getDeclaredField("clusterConfig");
        Set<Object> seen = new HashSet<>();
        return runs.filter(run -> seen.add(ReflectionUtils.tryToReadFieldValue(field, run).getOrThrow(IllegalStateException::new)));
    }

    @Override
    public void executionStarted(TestIdentifier identifier) {
        if (identifier.isTest()) current = test + "/" + ++configurations;
    }

    @Override
    public void executionFinished(TestIdentifier identifier, TestExecutionResult result) {
        var failure = result.getThrowable().map(Utils::stackTrace);
        if (!identifier.isTest()) {
            failure.ifPresent(trace -> ask("finished", test, "FAIL", trace));
        } else if (failure.isPresent()) {
            ask("finished", current, "FAIL", failure.get());
        } else if (!Brokers.hasOnlyQuireResponded(current)) {
            ask("finished", current, "FAIL", "the test did not run against its cluster of Quire");
        } else if (!Brokers.hasResponded) {
            ask("finished", current, "SKIP", "the test passed without a response from a broker");
        } else {
            ask("finished", current, "PASS", "");
        }
    }

    static synchronized JsonNode ask(Object... request) {
        try {
            REQUESTS.println(JSON.writeValueAsString(request));
            return JSON.readTree(ANSWERS.readLine());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static void run(Method method) {
        var request = LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectMethod(method.getDeclaringClass(), method))
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            .configurationParameter("junit.jupiter.execution.timeout.default", "120 s");
        LauncherFactory.create().execute(request.build(), new Runner(name(method)));
    }

    private static Stream<Method> clusterTests(String type) throws ClassNotFoundException {
        Set<String> marks = Set.of("ClusterTest", "ClusterTests", "ClusterTemplate");
        return Arrays.stream(Class.forName(type, false, Runner.class.getClassLoader()).getDeclaredMethods()).filter(method ->
            Arrays.stream(method.getAnnotations()).anyMatch(mark -> marks.contains(mark.annotationType().getSimpleName())));
    }

    private static String name(Method method) {
        return method.getDeclaringClass().getSimpleName() + "." + method.getName();
    }
}
