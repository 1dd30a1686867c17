package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** The examples, the JVM's exit, and the process guard. */
@Execution(ExecutionMode.CONCURRENT)
final class ProcessTest extends Fixture {
    @Test
    void keepsLocksDuringAndAfterShutdownHooks() throws Exception {
        try (var child = Child.java("programs.Programs", "hook", key)) {
            child.awaitLine("exiting");
            client.lock(key);
            assertEquals("held true", child.awaitLine("held"));
            assertEquals(0, child.process().waitFor());
            assertEquals(1, client.get(key + "/unclosed").holdersTotal());
        }
    }

    @Test
    void guardFreesALockAfterTheLastChild() throws Exception {
        try (var guard = Child.guardedJava("programs.Programs", "child", key)) {
            var sleeper = ProcessHandle.of(Long.parseLong(guard.awaitLine(""))).orElseThrow();
            eventually(() -> guard.process().descendants()
                    .noneMatch(it -> it.info().command().orElse("").endsWith("/java")));
            assertTrue(client.request(key).timeout(Duration.ofMillis(200)).tryAcquire().isEmpty());
            sleeper.destroy();
            client.lock(key);
        }
    }

    @Test
    void standbyTakesOverAndStandsByAfterALoss() throws Exception {
        Lock leadership = client.lock("gateway/leader");
        try (var standby = Child.guardedJava("HotStandby", "b")) {
            assertTrue(leadership.whenWanted().get().isHeld());
            leadership.close();
            standby.awaitLine("order 0");
            node.lose(leadership.key());
            standby.awaitLine("b no longer leads");
            standby.awaitLine("b stands by");
        }
    }

    @Test
    void consumerLeavesOnSigtermAndResumes(@TempDir Path directory) throws Exception {
        var records = new ArrayList<String>();
        for (int run = 0; run < 2; run++) {
            try (var consumer = Child.java("PartitionConsumer", directory.toString())) {
                records.add(consumer.awaitLine("partition 3"));
                consumer.process().toHandle().destroy();
                consumer.process().inputReader().lines().filter(it -> it.startsWith("partition 3"))
                        .forEach(records::add);
                assertEquals(List.of(), client.list("orders"));
            }
        }
        for (int i = 0; i < records.size(); i++) {
            assertEquals("partition 3 record " + i, records.get(i));
        }
    }
}
