package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Three processes of a Spring Boot application. */
class ApplicationTest extends Fixture {
    private static final List<String> ROLES = List.of("ours", "springs");

    private record Line(Process instance, String text) {}

    private final List<Process> instances = new CopyOnWriteArrayList<>();
    private final List<Line> lines = new CopyOnWriteArrayList<>();

    @AfterEach
    void killInstances() {
        instances.forEach(Process::destroyForcibly);
    }

    @Test
    void aJobRunsOnceForEachTickAndALeaderWithoutItsLockIsRevoked() throws Exception {
        // The third is a second late, like a machine whose clock is behind.
        for (int lateness : new int[] {0, 0, 1}) {
            start(lateness);
        }
        eventually(() -> observer.get(Application.PREFIX + "ours").waitersTotal() == 2);
        long firstTick = currentTick() + 1;

        for (String role : ROLES) {
            Process leader = awaitLeader(role);
            long revocations = count(leader, role + " revoked");
            node.lose(Application.PREFIX + role);
            eventually(() -> count(leader, role + " revoked") > revocations);
            awaitLeader(role);
        }
        // A starved instance can be later than lockAtLeastFor, so a bad tick only delays this.
        eventually(() -> LongStream.range(firstTick, currentTick() - 2).anyMatch(
                tick -> runs(tick) == 1 && runs(tick + 1) == 1 && runs(tick + 2) == 1));

        Process leader = awaitLeader("ours");
        leader.toHandle().destroy(); // Unlike Process.destroy, this leaves its output open.
        assertEquals(143, leader.waitFor());
        eventually(() -> !leads(leader, "ours"));
        awaitLeader("ours");
    }

    private void start(int lateness) throws IOException {
        var command = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java"));
        command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        command.addAll(List.of("-cp", System.getProperty("java.class.path")));
        command.addAll(List.of(Application.class.getName(), "--lateness=" + lateness));
        command.addAll(List.of("--logging.level.root=warn", "--spring.main.banner-mode=off"));
        var builder = new ProcessBuilder(command).redirectErrorStream(true);
        builder.environment().put("LEASEHOLD_ENDPOINTS", node.address());
        Process instance = builder.start();
        instances.add(instance);
        new Thread(() -> instance.inputReader().lines().forEach(text -> {
            System.out.println(instance.pid() + " " + text);
            lines.add(new Line(instance, text));
        })).start();
    }

    /** Waits until exactly one instance says that it leads. */
    private Process awaitLeader(String role) throws InterruptedException {
        while (true) {
            List<Process> leaders = instances.stream().filter(it -> leads(it, role)).toList();
            if (leaders.size() == 1) {
                return leaders.get(0);
            }
            Thread.sleep(20);
        }
    }

    private boolean leads(Process instance, String role) {
        return count(instance, role + " granted") > count(instance, role + " revoked");
    }

    private long count(Process instance, String event) {
        return printed(event).filter(line -> line.instance() == instance).count();
    }

    private long runs(long tick) {
        return printed("tick " + tick).count();
    }

    private Stream<Line> printed(String event) {
        return lines.stream().filter(line -> line.text().equals("> " + event));
    }

    private static long currentTick() {
        return System.currentTimeMillis() / 1000 / Application.TICK_SECONDS;
    }
}
