package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import leasehold.ClientBuilder;
import leasehold.ClosedException;
import leasehold.ErrorCode;
import leasehold.LeaseholdException;
import leasehold.UnavailableException;
import leasehold.shedlock.LeaseholdLockProvider;
import leasehold.spring.LeaseholdLeaderInitiator;
import leasehold.spring.LeaseholdLockRegistry;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.dao.CannotAcquireLockException;

/** An application starts while the cluster is down, but not with wrong settings. */
class StartTest extends Fixture {
    private ConfiguredNode late;

    @BeforeEach
    void reserveAddress(@TempDir Path directory) throws IOException {
        late = new ConfiguredNode(directory);
    }

    @AfterEach
    void stopNode() {
        late.close();
    }

    private ClientBuilder impatient() {
        return late.settings().connectTimeout(Duration.ZERO);
    }

    /** Returns once the call waits. */
    private static <T> Future<T> waiting(Callable<T> call) throws Exception {
        var task = new FutureTask<>(call);
        var thread = new Thread(task);
        thread.start();
        eventually(() -> thread.getState().name().endsWith("WAITING"));
        return task;
    }

    private static Throwable whyNotLocked(Future<?> call) {
        Throwable thrown = assertThrows(ExecutionException.class, call::get).getCause();
        return assertInstanceOf(CannotAcquireLockException.class, thrown).getCause();
    }

    @Test
    void jobsAreSkippedUntilTheClusterIsUp() throws Exception {
        var job = new LockConfiguration(Instant.now(), "a", LONG, Duration.ZERO);
        try (var provider = new LeaseholdLockProvider(impatient(), prefix)) {
            var thrown = assertThrows(LockException.class, () -> provider.lock(job));
            assertInstanceOf(UnavailableException.class, thrown.getCause());
            late.start("late");
            provider.lock(job).orElseThrow().unlock();
        }
    }

    @Test
    void locksAndCandidatesWaitUntilTheClusterIsUp() throws Exception {
        ClientBuilder settings = impatient();
        try (var registry = new LeaseholdLockRegistry(settings, prefix)) {
            settings.cluster("a later use of the builder");
            var initiator = new LeaseholdLeaderInitiator(registry);
            initiator.start();
            var thrown = assertThrows(CannotAcquireLockException.class,
                    () -> registry.obtain("a").tryLock(100, TimeUnit.MILLISECONDS));
            assertInstanceOf(UnavailableException.class, thrown.getCause());
            var work = waiting(() -> registry.executeLocked("a", () -> true));
            late.start("late");
            assertTrue(work.get());
            eventually(initiator.getContext()::isLeader);
            initiator.stop();
        }
    }

    @Test
    void aFutureFailsUntilTheClientIsConnected() throws Exception {
        try (var client = impatient().connectOrKeepTrying()) {
            var request = client.request("a");
            var thrown = assertThrows(ExecutionException.class, request.acquireAsync()::get);
            assertInstanceOf(UnavailableException.class, thrown.getCause());
            late.start("late");
            eventually(() -> client.failure().isEmpty());
            assertTrue(request.acquireAsync().get().isHeld());
        }
    }

    @Test
    void locksWaitUntilTheNodeHasRoomForAConnection() throws Exception {
        late.start("late", "--client-connections-max=1");
        var other = late.settings().connect();
        ClientBuilder settings = late.settings().connectTimeout(Duration.ofMillis(500));
        try (var registry = new LeaseholdLockRegistry(settings, prefix)) {
            var work = waiting(() -> registry.executeLocked("a", () -> true));
            other.close();
            assertTrue(work.get());
        }
    }

    @Test
    void closingEndsTheWaitForTheCluster() throws Exception {
        var registry = new LeaseholdLockRegistry(impatient(), prefix);
        var work = waiting(() -> registry.executeLocked("a", () -> true));
        registry.close();
        assertInstanceOf(ClosedException.class, whyNotLocked(work));
        assertThrows(CannotAcquireLockException.class, registry.obtain("a")::lock);
    }

    @Test
    void aLateRefusalEndsTheWaitButIsNotFinal() throws Exception {
        try (var registry = new LeaseholdLockRegistry(impatient().cluster("other"), prefix)) {
            var work = waiting(() -> registry.executeLocked("a", () -> true));
            late.start("late");
            var refusal = assertInstanceOf(LeaseholdException.class, whyNotLocked(work));
            assertEquals(ErrorCode.WRONG_CLUSTER, refusal.code());

            late.close();
            late.start("other");
            eventually(() -> {
                try {
                    return registry.executeLocked("a", () -> true);
                } catch (CannotAcquireLockException stillRefused) {
                    return false;
                }
            });
        }
    }

    @Test
    void wrongSettingsStopTheStart(@TempDir Path empty) throws Exception {
        for (var wrong : List.of(impatient().address("host:port"), impatient().ttl(Duration.ZERO),
                impatient().ttl(Duration.ofHours(1)), impatient().label("x".repeat(129)),
                impatient().ca(empty.resolve("missing")))) {
            assertThrows(IllegalArgumentException.class, () -> new LeaseholdLockProvider(wrong, ""));
            assertThrows(IllegalArgumentException.class, () -> new LeaseholdLockRegistry(wrong, ""));
        }
        var refusal = assertThrows(LeaseholdException.class,
                () -> new LeaseholdLockProvider(settings(node).cluster("other"), prefix));
        assertEquals(ErrorCode.WRONG_CLUSTER, refusal.code());
        try (var registry = new LeaseholdLockRegistry(impatient(), prefix)) {
            assertThrows(IllegalArgumentException.class, () -> registry.obtain("\0"));
        }
    }
}
