package leasehold;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** Progress timeouts, and the risk that comes before their loss. */
@Execution(ExecutionMode.CONCURRENT)
final class ProgressTest extends Fixture {
    private static final Duration TIMEOUT = Duration.ofMillis(500);

    @Test
    void stuckWorkLosesOnlyItsOwnLock() throws Exception {
        try (var holder = connect(3)) {
            Lock healthy = holder.lock(key + "/healthy");
            Lock stuck = holder.request(key).progressTimeout(TIMEOUT).acquire();
            var lost = assertThrows(LockLostException.class,
                    () -> stuck.run(lock -> new CountDownLatch(1).await()));
            assertTrue(lost.getMessage().contains("no progress"), lost.getMessage());
            other.lock(key);
            healthy.check();
        }
    }

    @Test
    void aLockAtRiskIsSafeAgainAfterProgress() throws Exception {
        try (var holder = connect(6)) {
            Lock lock = holder.request(key).progressTimeout(TIMEOUT).acquire();
            assertFalse(lock.isAtRisk());
            assertSame(lock, lock.whenAtRisk().get());
            assertTrue(lock.isAtRisk());
            eventually(() -> {
                lock.progress();
                return !lock.isAtRisk();
            });
            var next = lock.whenAtRisk();
            lock.close();
            assertThrows(CancellationException.class, next::get);
        }
    }

    @Test
    void aStuckPartitionIsLost() throws Exception {
        var interrupted = new CompletableFuture<Partition>();
        try (var worker = connect(2)) {
            start(worker.group(key, 1).progressTimeout(TIMEOUT), partition -> {
                try {
                    new CountDownLatch(1).await();
                } finally {
                    interrupted.complete(partition);
                }
            });
            assertThrows(LockLostException.class, interrupted.get()::check);
        }
    }
}
