package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.api.parallel.Isolated;

/** Thousands of virtual threads or futures that wait at once. */
@Isolated
final class CrowdTest extends Fixture {
    private static final int THREADS = 10_000;
    /** How many take their turn at one key. A debug build would need too long to serve all. */
    private static final int TURNS = Integer.getInteger("turns", 100);

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void waitsForOneKey() throws Exception {
        takeTurns(other.lock(key), client.request(key), 1);
    }

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void waitsForASemaphore() throws Exception {
        takeTurns(other.request(key).permits(8, 8).acquire(), client.request(key).permits(1, 8), 8);
    }

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void waitsForManyKeysOfOneShard() throws Exception {
        var keys = IntStream.range(0, THREADS).mapToObj(i -> "{crowd}/" + i).toList();
        for (var held : keys.stream().map(other::lockAsync).toList()) {
            held.get().check();
        }
        var waiters = keys.stream().map(it -> start(() -> client.lock(it))).toList();
        awaitAllParked(waiters);
        other.close();
        for (var waiter : waiters) {
            waiter.get().check();
        }
    }

    @Test
    void pendingFuturesTakeNoThreads() throws Exception {
        Lock blocker = other.lock(key);
        int before = ManagementFactory.getThreadMXBean().getThreadCount();
        var futures = Stream.generate(() -> client.lockAsync(key)).limit(1000).toList();
        awaitWaiters(key, 1);
        assertTrue(ManagementFactory.getThreadMXBean().getThreadCount() < before + 10);
        blocker.close();
        for (var future : futures.subList(0, TURNS)) {
            future.get().close();
        }
    }

    private void takeTurns(Lock blocker, LockRequest request, int capacity) throws Exception {
        var inside = new AtomicInteger();
        var turns = new CountDownLatch(TURNS);
        var waiters = Stream.generate(() -> start(() -> {
            try (var lock = request.acquire()) {
                assertTrue(inside.incrementAndGet() <= capacity, lock::toString);
                Thread.yield();
                inside.decrementAndGet();
                turns.countDown();
            } catch (InterruptedException e) {
                assertEquals(0L, turns.getCount());
            }
            return true;
        })).limit(THREADS).toList();
        awaitAllParked(waiters);
        blocker.close();
        turns.await();
        for (int i = THREADS - 1; i >= 0; i--) {
            waiters.get(i).thread().interrupt();
        }
        for (var waiter : waiters) {
            waiter.get();
        }
        eventually(() -> other.list(key).isEmpty());
    }

    private static void awaitAllParked(List<? extends Call<?>> waiters) throws Exception {
        for (var waiter : waiters) {
            awaitParked(waiter);
        }
        assertTrue(ManagementFactory.getThreadMXBean().getThreadCount() < 200);
    }
}
