package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.jdi.Bootstrap;
import com.sun.jdi.VirtualMachine;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A JVM without heap or threads, one that stands still, and an event thread that fails. */
@Execution(ExecutionMode.CONCURRENT)
final class SickJvmTest extends Fixture {
    /** Many times the TTL of the locks that must pass on. */
    private static final Duration TAKEOVER = Duration.ofSeconds(30);

    @ParameterizedTest
    @ValueSource(strings = {"heap", "threads"})
    void reportsGrantsWithout(String resource) throws Exception {
        Lock forThread = other.lock(key + "/thread");
        Lock forFuture = other.lock(key + "/future");
        try (var child = starved(resource, "grant")) {
            awaitWaiters(forThread.key(), 1);
            awaitWaiters(forFuture.key(), 1);
            starve(child);
            forThread.close();
            forFuture.close();
            assertEquals("heard true", child.awaitLine("heard"));
            assertEquals(0, child.process().waitFor());
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"heap", "threads"})
    void reportsALossAndMissesNoChangeWithout(String resource) throws Exception {
        try (var child = starved(resource, "loss")) {
            starve(child);
            other.lock(key + "/watched").close();
            node.lose(key + "/held");
            assertEquals("heard true", child.awaitLine("heard"));
            assertEquals("HELD ENDED", child.awaitLine(""));
            assertEquals("code " + ErrorCode.HOLD_FORCED, child.awaitLine(""));
            assertEquals(0, child.process().waitFor());
        }
    }

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void aVirtualThreadWithoutHeapDelaysNoInterruptAndKeepsNoKey() throws Exception {
        Lock blocker = other.lock(key + "/thread");
        try (var child = starved("heap", "virtual")) {
            awaitWaiters(blocker.key(), 1);
            starve(child);
            blocker.close();
            node.lose(key + "/held");
            assertEquals("heard true", child.awaitLine("heard"));
            other.lock(blocker.key(), TAKEOVER);
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"heap", "threads"})
    void leavesAGroupWithout(String resource) throws Exception {
        var working = new CountDownLatch(2);
        var group = other.group(key, 2);
        start(group, partition -> {
            working.countDown();
            partition.awaitStopping(PATIENCE);
        });
        working.await();
        try (var child = starved(resource, "group")) {
            starve(child);
            group.close();
            assertEquals("heard true", child.awaitLine("heard"));
            assertEquals("0 keys", child.awaitLine("keys"));
        }
    }

    @Test
    void aJvmThatStandsStillLosesItsLock() throws Exception {
        String agent = "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=127.0.0.1:0";
        // The debugger's own agent does not pass the checks.
        try (var child = Child.java(agent, "-XX:-CheckJNICalls", "programs.Programs", "lead", key)) {
            String port = child.awaitLine("Listening").replaceAll(".* ", "");
            child.awaitLine("leading");
            VirtualMachine jvm = attach(port);
            jvm.suspend();
            other.lock(key, TAKEOVER);
            jvm.resume();
            child.awaitLine("interrupted");
        }
    }

    @Test
    void renewalsStopWhileTheEventThreadIsStuck() throws Exception {
        var gate = new CompletableFuture<Void>();
        try (var sick = connect(2)) {
            Lock lock = sick.lock(key);
            onEventThread(sick, () -> gate.join());
            other.lock(key, TAKEOVER);
            assertFalse(lock.isHeld());
            gate.complete(null);
            sick.lock(key + "/later").check();
        }
    }

    @Test
    void renewalsStopWhenTheEventThreadFails() throws Exception {
        try (var sick = connect(2)) {
            Lock lock = sick.lock(key);
            var waiter = sick.lockAsync(key);
            onEventThread(sick, () -> {
                throw new NoClassDefFoundError("planted");
            });
            assertEquals(ErrorCode.LIBRARY_FAULT, lock.whenLost().get().code());
            var failure = assertThrows(Exception.class, waiter::get);
            assertTrue(failure.getMessage().contains("planted"), failure.getMessage());
            other.lock(key, TAKEOVER);
        }
    }

    @Test
    void renewalsGoOnDuringALongBatchOfEvents() throws Exception {
        int events = 100;
        var gate = new CompletableFuture<Void>();
        var delivered = new CountDownLatch(events);
        try (var busy = connect(4)) {
            Lock lock = busy.lock(key);
            // The events pile up behind the first one.
            for (int i = 0; i < events; i++) {
                onEventThread(busy, () -> {
                    gate.join();
                    LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(50));
                    delivered.countDown();
                });
            }
            // Gives the events time to arrive. A slow call of the busy client would wait for its event thread.
            other.lock(key + "/later").close();
            gate.complete(null);
            delivered.await();
            lock.check();
        }
    }

    private Child starved(String resource, String scenario) throws Exception {
        String limit = resource.equals("heap") ? "-Xmx16m" : "-Xss1g";
        return Child.java(limit, "-Xlog:disable", "programs.Starved", resource, scenario, key);
    }

    private static void starve(Child child) throws Exception {
        child.proceed();
        child.awaitLine("starved");
    }

    private static VirtualMachine attach(String port) throws Exception {
        var connector = Bootstrap.virtualMachineManager().attachingConnectors().stream()
                .filter(it -> it.transport().name().equals("dt_socket")).findFirst().orElseThrow();
        var arguments = connector.defaultArguments();
        arguments.get("hostname").setValue("127.0.0.1");
        arguments.get("port").setValue(port);
        return connector.attach(arguments);
    }
}
