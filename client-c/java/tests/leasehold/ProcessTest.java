package leasehold;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/** The examples, the JVM's exit, and the process guard. */
final class ProcessTest extends Suite {
    private static final List<String> GUARD = List.of(System.getProperty("cli"), "guard", "--");

    /** A JVM, or its process guard. */
    private record Child(Process process) implements AutoCloseable {
        String awaitLine(String part) {
            return process.inputReader().lines().filter(line -> line.contains(part)).findFirst()
                    .orElseThrow();
        }

        @Override
        public void close() {
            process.descendants().forEach(ProcessHandle::destroyForcibly);
            process.destroyForcibly();
        }
    }

    public void keepsLocksDuringAndAfterShutdownHooks() throws Exception {
        try (var child = java(List.of(), "leasehold.Programs", "hook", key)) {
            child.awaitLine("exiting");
            client.lock(key);
            equal("held true", child.awaitLine("held"));
            equal(0, child.process.waitFor());
            equal(1, client.get(key + "/unclosed").holdersTotal());
        }
    }

    public void guardFreesALockAfterTheLastChild() throws Exception {
        try (var guard = java(GUARD, "leasehold.Programs", "child", key)) {
            var sleeper = ProcessHandle.of(Long.parseLong(guard.awaitLine(""))).orElseThrow();
            eventually(() -> guard.process.descendants()
                    .noneMatch(it -> it.info().command().orElse("").endsWith("/java")));
            check(client.request(key).timeout(Duration.ofMillis(200)).tryAcquire().isEmpty());
            sleeper.destroy();
            client.lock(key);
        }
    }

    public void standbyTakesOverAndStandsByAfterALoss() throws Exception {
        Lock leadership = client.lock("gateway/leader");
        try (var standby = java(GUARD, "HotStandby", "b")) {
            check(await(leadership.whenWanted()).isHeld());
            leadership.close();
            standby.awaitLine("order 0");
            node.lose(leadership.key());
            standby.awaitLine("b no longer leads");
            standby.awaitLine("b stands by");
        }
    }

    public void consumerLeavesOnSigtermAndResumes() throws Exception {
        String directory = Files.createTempDirectory("orders").toString();
        var records = new ArrayList<String>();
        for (int run = 0; run < 2; run++) {
            try (var consumer = java(List.of(), "PartitionConsumer", directory)) {
                records.add(consumer.awaitLine("partition 3"));
                consumer.process.toHandle().destroy();
                consumer.process.inputReader().lines().filter(it -> it.startsWith("partition 3"))
                        .forEach(records::add);
                equal(List.of(), client.list("orders"));
            }
        }
        for (int i = 0; i < records.size(); i++) {
            equal("partition 3 record " + i, records.get(i));
        }
    }

    private static Child java(List<String> wrapper, String... arguments) throws IOException {
        var command = new ArrayList<>(wrapper);
        command.add(System.getProperty("java.home") + "/bin/java");
        command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        command.addAll(List.of("-cp", System.getProperty("java.class.path")));
        command.addAll(List.of(arguments));
        var builder = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT);
        builder.environment().put("LEASEHOLD_ENDPOINTS", node.address());
        return new Child(builder.start());
    }
}
