package leasehold;

import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** 10,000 virtual threads that wait at once. */
final class CrowdTest extends Suite {
    private static final int THREADS = 10_000;
    /** How many take their turn at one key. A debug build would need too long to serve all. */
    private static final int TURNS = Integer.getInteger("turns", 100);

    public void waitsForOneKey() throws Exception {
        takeTurns(other.lock(key), client.request(key), 1);
    }

    public void waitsForASemaphore() throws Exception {
        takeTurns(other.request(key).permits(8, 8).acquire(), client.request(key).permits(1, 8), 8);
    }

    public void waitsForManyKeysOfOneShard() throws Exception {
        var keys = IntStream.range(0, THREADS).mapToObj(i -> "{crowd}/" + i).toList();
        for (var held : keys.stream().map(other::lockAsync).toList()) {
            await(held);
        }
        var waiters = keys.stream().map(it -> start(() -> client.lock(it))).toList();
        awaitAllParked(waiters);
        other.close();
        for (var waiter : waiters) {
            waiter.get().check();
        }
    }

    private void takeTurns(Lock blocker, LockRequest request, int capacity) throws Exception {
        var inside = new AtomicInteger();
        var turns = new CountDownLatch(TURNS);
        var waiters = Stream.generate(() -> start(() -> {
            try (var _ = request.acquire()) {
                check(inside.incrementAndGet() <= capacity);
                Thread.yield();
                inside.decrementAndGet();
                turns.countDown();
            } catch (InterruptedException _) {
                equal(0L, turns.getCount());
            }
            return true;
        })).limit(THREADS).toList();
        awaitAllParked(waiters);
        blocker.close();
        turns.await();
        waiters.reversed().forEach(waiter -> waiter.thread().interrupt());
        for (var waiter : waiters) {
            waiter.get();
        }
        eventually(() -> other.list(key).isEmpty());
    }

    private static void awaitAllParked(List<? extends Task<?>> waiters) throws Exception {
        for (var waiter : waiters) {
            awaitParked(waiter);
        }
        check(ManagementFactory.getThreadMXBean().getThreadCount() < 200);
    }
}
