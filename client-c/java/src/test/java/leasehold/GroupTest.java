package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.Collections;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/** Partition groups. */
@Execution(ExecutionMode.CONCURRENT)
final class GroupTest extends Fixture {
    @Test
    void handsPartitionsOver() throws Exception {
        var owners = new ConcurrentHashMap<Integer, String>();
        Function<String, Work<Partition, Exception>> work = name -> partition -> {
            assertTrue(owners.put(partition.number(), name) == null);
            assertTrue(partition.awaitStopping(PATIENCE) && partition.remainingNanos() > 0);
            owners.remove(partition.number());
        };
        var first = start(client.group(key, 4), work.apply("first"));
        eventually(() -> owners.size() == 4);
        var group = other.group(key, 4);
        var second = start(group, work.apply("second"));
        eventually(() -> Collections.frequency(owners.values(), "second") == 2);
        first.thread().interrupt();
        assertThrows(InterruptedException.class, first::get);
        assertFalse(owners.containsValue("first"));
        eventually(() -> owners.size() == 4);
        group.close();
        assertEquals(Map.of(), owners);
        second.get();
        assertThrows(IllegalStateException.class, () -> group.run(partition -> {}));
    }

    @Test
    void reportsARefusedJoin() throws Exception {
        var working = new CountDownLatch(1);
        start(other.group(key, 1), partition -> {
            working.countDown();
            partition.awaitStopping(PATIENCE);
        });
        working.await();
        var refusal = assertThrows(LeaseholdException.class,
                () -> client.group(key, 2).run(partition -> {}));
        assertEquals(ErrorCode.LIMIT_MISMATCH, refusal.code());
        assertEquals(Optional.of(key), refusal.key());
    }

    @Test
    void leavesWhenWorkFails() {
        var cause = new IOException();
        var group = client.group(key, 2);
        var failure = assertThrows(ExecutionException.class, () -> group.run(partition -> {
            throw cause;
        }));
        assertEquals(cause, failure.getCause());
    }

    @Test
    void leavesTheLockDelayToTheClusterAfterAnError() throws Exception {
        var failed = new CompletableFuture<String>();
        var group = client.group(key, 1).lockDelay(Duration.ofMinutes(1)).onError((partition, e) -> {});
        assertThrows(ExecutionException.class, () -> group.run(partition -> {
            failed.complete(partition.key());
            throw new StackOverflowError();
        }));
        assertEquals(1, other.get(failed.get()).delays());
    }

    @Test
    void restartsFailedWorkWithGrowingPauses() throws Exception {
        var failures = new LinkedBlockingQueue<Long>();
        var group = client.group(key, 1).onError((partition, e) -> failures.add(System.nanoTime()));
        start(group, partition -> {
            throw new IOException();
        });
        failures.take();
        long second = failures.take();
        assertTrue(failures.take() - second > TimeUnit.MILLISECONDS.toNanos(1900));
    }

    @Test
    void interruptsWorkAfterItsGracePeriod() throws Exception {
        var interrupted = new CompletableFuture<Partition>();
        var group = client.group(key, 1).grace(Duration.ofMillis(200));
        group.run(partition -> {
            group.leave();
            try {
                new CountDownLatch(1).await();
            } finally {
                interrupted.complete(partition);
            }
        });
        assertThrows(LockLostException.class, interrupted.get()::check);
    }
}
