import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Measures the time from the crash of a leader to its standby's first committed record. */
final class PauseBenchmark {
    private record Setup(String name, List<String> wrapper, String mainClass, String settings) {}

    private static final int ROUNDS = Integer.getInteger("rounds", 5);
    private static final String SESSION = "session.timeout.ms=%d\nheartbeat.interval.ms=%d";
    private static final List<Setup> SETUPS = List.of(
            new Setup("Leasehold with guard", Worker.GUARD, "Relay", ""),
            new Setup("Leasehold without guard", List.of(), "Relay", ""),
            new Setup("group, defaults", List.of(), "GroupRelay", ""),
            new Setup("group, 6 s", List.of(), "GroupRelay", SESSION.formatted(6000, 500)),
            new Setup("group, 1 s", List.of(), "GroupRelay", SESSION.formatted(1000, 100)));

    @TempDir Path directory;
    @AutoClose Node node;
    @AutoClose Broker broker;

    @Test
    void measure() throws Exception {
        node = new Node(directory);
        broker = new Broker(directory);
        var pauses = new LinkedHashMap<Setup, List<Long>>();
        for (int round = 0; round < ROUNDS; round++) {
            for (Setup setup : SETUPS) {
                long millis = pauseMillis(setup, "run-" + round + "-" + SETUPS.indexOf(setup));
                pauses.computeIfAbsent(setup, it -> new ArrayList<>()).add(millis);
                String load = Files.readString(Path.of("/proc/loadavg")).split(" ")[0];
                System.out.println("== " + setup.name() + ": " + millis + " ms, load " + load);
            }
        }
        pauses.forEach((setup, millis) -> {
            millis.sort(null);
            System.out.printf("| %s | %,d (%,d-%,d) |%n", setup.name(), millis.get(ROUNDS / 2),
                    millis.get(0), millis.get(ROUNDS - 1));
        });
    }

    private long pauseMillis(Setup setup, String key) throws Exception {
        try (var pipeline = new Pipeline(broker, key, 1, 10);
                var leader = start(setup, "a", key, pipeline)) {
            pipeline.awaitTokenAbove(0);
            // A group leaves its only partition with the member whose name comes first.
            try (var standby = start(setup, "b", key, pipeline)) {
                pipeline.await("a standby", () -> standby.stoodByAfter(0));
                // The crash comes at any time between two heartbeats or renewals.
                Thread.sleep(ThreadLocalRandom.current().nextLong(2000, 5000));
                long token = leader.token();
                long crash = leader.kill();
                long pauseNanos = pipeline.awaitTokenAbove(token) - crash;
                assertTrue(pauseNanos > 0, "the standby had taken over before the crash");
                pipeline.finish(0);
                return pauseNanos / 1_000_000;
            }
        }
    }

    private Worker start(Setup setup, String name, String key, Pipeline pipeline) throws Exception {
        String settings = "bootstrap.servers=%s\nclient.id=%s\n%s"
                .formatted(broker.address, name, setup.settings());
        return new Worker(directory, node, setup.wrapper(), settings,
                setup.mainClass(), key, pipeline.input, pipeline.output);
    }
}
