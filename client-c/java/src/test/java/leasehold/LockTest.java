package leasehold;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.HexFormat;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Locks, their options, and their arguments. */
final class LockTest extends Fixture {
    @Test
    void excludesOthersUntilClosed() throws Exception {
        Lock first = client.lock(key);
        assertTrue(first.isHeld() && first.remainingNanos() > 0);
        assertEquals(first.token(), first.floor());
        var refusal = assertThrows(TimedOutException.class, () -> other.lock(key, Duration.ZERO));
        assertEquals(ErrorCode.HELD, refusal.code());
        assertEquals(LeaseholdException.Applied.NO, refusal.applied());
        assertTrue(start(client.request(key)::tryAcquire).get().isEmpty());
        var lost = first.whenLost();
        first.closeAsync().get();
        first.close();
        assertThrows(LockLostException.class, first::check);
        assertThrows(CancellationException.class, () -> lost.get());
        assertTrue(other.request(key).tryAcquire().orElseThrow().token() > first.token());
    }

    @Test
    void sharesLocksAndPermitsWithinOneClient() throws Exception {
        var request = client.request(key);
        request.shared().acquire();
        request.shared().acquire();
        assertTrue(request.tryAcquire().isEmpty());
        assertTrue(other.get(key).holders().get(1).shared());

        var two = client.request(key + "/pool").permits(2, 4);
        var slots = new HashSet<>(two.acquire().slots());
        slots.addAll(start(two.acquire()::slots).get());
        assertEquals(Set.of(0, 1, 2, 3), slots);
        assertTrue(two.tryAcquire().isEmpty());
        assertEquals(4, other.get(key + "/pool").capacity());
    }

    @Test
    void readsKeysAndValues() throws Exception {
        Lock lock = client.lead(key + "/🔒", "é");
        client.lock(key + "/a");
        Claim claim = other.getAsync(lock.key()).get().holders().get(0);
        assertEquals(List.of("tester", lock.token(), "é"),
                List.of(claim.label(), claim.token(), claim.value()));
        assertTrue(claim.since().isPresent() && claim.remaining().isPresent());
        assertEquals(2, other.list(key).size());
        assertEquals(lock.key(), other.listAsync(key).get().get(1).key());
    }

    @Test
    void keepsTheBytesOfValues() throws Exception {
        var observed = other.observe(key);
        assertEquals(new Leadership.Vacant(), observed.take());
        byte[] value = HexFormat.of().parseHex("0aff8000");
        Lock lock = client.request(key).value(value).acquire();
        var leader = (Leadership.Leader) observed.take();
        Claim claim = other.list(key).get(0).holders().get(0);
        Change change = WatchTest.nextOfAKey(other.watch(key));
        for (byte[] read : List.of(leader.valueBytes(), claim.valueBytes(), change.valueBytes())) {
            assertArrayEquals(value, read);
        }
        for (String read : List.of(leader.value(), claim.value(), change.value())) {
            assertEquals("\n\ufffd\ufffd\0", read);
        }

        lock.setValue("🔒");
        leader = (Leadership.Leader) observed.take();
        assertEquals(new Leadership.Leader("🔒", lock.token(), "tester"), leader);
        assertArrayEquals(HexFormat.of().parseHex("f09f9492"), leader.valueBytes());
        for (byte[] next : List.of(new byte[4096], new byte[0])) {
            lock.setValue(next);
            assertArrayEquals(next, other.get(key).holders().get(0).valueBytes());
        }
        lock.setValueAsync("first");
        lock.setValueAsync(new byte[] {2}).join();
        assertArrayEquals(new byte[] {2}, other.get(key).holders().get(0).valueBytes());
        var tooLong = lock.setValueAsync(new byte[4097]);
        assertInstanceOf(IllegalArgumentException.class,
                assertThrows(CompletionException.class, tooLong::join).getCause());
        lock.close();
        assertThrows(LockLostException.class, () -> lock.setValue("late"));
        var late = lock.setValueAsync("late");
        assertInstanceOf(LockLostException.class, assertThrows(CompletionException.class, late::join).getCause());
    }

    @Test
    void countsTheUtf8BytesOfKeys() throws Exception {
        String longest = "🔒".repeat(128);
        client.lock(longest);
        assertEquals(longest, other.list("🔒").get(0).key());
        assertThrows(IllegalArgumentException.class, () -> client.lock(longest + "a"));
    }

    @Test
    void namesTheKeyInExceptions() throws Exception {
        Lock lock = client.lock(key);
        var failures = new ArrayList<LeaseholdException>();
        failures.add(assertThrows(TimedOutException.class, () -> other.lock(key, Duration.ZERO)));
        var late = other.request(key).timeout(Duration.ofMillis(50)).acquireAsync();
        failures.add((TimedOutException) late.handle((result, e) -> e).get());
        client.close();
        failures.add(lock.whenLost().get());
        failures.add(assertThrows(LockLostException.class, lock::check));
        for (var failure : failures) {
            assertEquals(Optional.of(key), failure.key());
            assertTrue(failure.getMessage().matches("[a-z_]+: .*" + key + ".*"), failure::getMessage);
        }
    }

    @Test
    void returnsTheResultOfACallUnlessTheLockWasLost() throws Exception {
        Lock lock = client.lock(key);
        assertEquals(lock.token(), lock.call(Lock::token));
        assertThrows(LockLostException.class, () -> other.lock(key).call(held -> {
            other.close();
            return "stale";
        }));
    }

    @Test
    void reportsWaiters() throws Exception {
        Lock lock = client.lock(key);
        var wanted = lock.whenWanted();
        assertThrows(TimeoutException.class, () -> wanted.get(20, TimeUnit.MILLISECONDS));
        var waiter = other.lockAsync(key);
        assertTrue(wanted.get().isWanted());
        lock.close();
        assertTrue(waiter.get().isHeld());
    }

    @Test
    void tellsAReleaseRequestFromAWaiter() throws Exception {
        Lock lock = client.request(key).releaseRequests().acquire();
        var waiter = other.lockAsync(key);
        assertTrue(!lock.whenWanted().get().isReleaseRequested());
        Process request = new ProcessBuilder(System.getProperty("cli"), "request-release", key,
                "--endpoints", node.address(), "--reason", "maintenance", "--wait").start();
        assertTrue(lock.whenReleaseRequested().get().isReleaseRequested());
        lock.close();
        assertEquals(0, request.waitFor());
        assertTrue(waiter.get().isHeld());
    }

    @Test
    void delaysTheKeyAfterAnErrorOrAWrappedInterrupt() throws Exception {
        var delayed = client.request(key).shared().lockDelay(Duration.ofMinutes(1));
        Lock first = delayed.acquire();
        Lock second = delayed.acquire();
        assertThrows(StackOverflowError.class, () -> first.run(held -> {
            throw new StackOverflowError();
        }));
        assertThrows(IOException.class, () -> second.run(held -> {
            throw new IOException(new IllegalStateException(new InterruptedException()));
        }));
        client.close();
        assertEquals(2, other.get(key).delays());
    }

    @Test
    void delaysTheKeyIfACloseInterruptsTheWork() throws Exception {
        Lock lock = client.request(key).lockDelay(Duration.ofMinutes(1)).acquire();
        assertThrows(LockLostException.class, () -> lock.run(held -> client.close()));
        assertEquals(1, other.get(key).delays());
    }

    @Test
    void keepsTheKeyAfterInterruptedWorkOrMinimumHold() throws Exception {
        var delayed = client.request(key).lockDelay(Duration.ofMinutes(1));
        delayed.acquire().run(held -> {});
        assertThrows(InterruptedException.class, () -> delayed.tryAcquire().orElseThrow().run(held -> {
            throw new InterruptedException();
        }));
        client.request(key + "/once").minHold(Duration.ofMinutes(5)).acquire().close();
        client.close();
        assertEquals(1, other.get(key).delays());
        assertTrue(other.request(key + "/once").tryAcquire().isEmpty());
    }

    @Test
    void rejectsBadArguments() throws Exception {
        for (String bad : List.of("", "a\0b", "a\ud800", "\udc00a", "é".repeat(257))) {
            assertThrows(IllegalArgumentException.class, () -> client.lock(bad));
            assertThrows(IllegalArgumentException.class, () -> client.get(bad));
        }
        Duration huge = Duration.ofSeconds(Long.MAX_VALUE, 999_999_999);
        var request = client.request(key);
        List.<Executable>of(
                () -> request.timeout(Duration.ofMillis(-1)),
                () -> request.lockDelay(huge).acquire(),
                () -> request.minHold(Duration.ofNanos(1)).acquire(),
                () -> request.progressTimeout(Duration.ofMillis(99)).acquire(),
                () -> request.permits(0, 0),
                () -> request.permits(1, 65_537).acquire(),
                () -> request.permits(1, 2).shared().acquire(),
                () -> client.lead(key, "x".repeat(4097)),
                () -> client.lock(key + "/value").setValue(new byte[4097]),
                () -> client.watch(key, "nonsense"),
                () -> client.watch(key, "0123"),
                () -> client.group(key, 1025).run(held -> {}),
                () -> Client.connect(""),
                () -> connect(601))
                .forEach(call -> assertThrows(IllegalArgumentException.class, call));
        assertThrows(NullPointerException.class, () -> client.lock(null));

        Lock lock = client.lock(key, huge);
        var waiter = other.request(key).timeout(huge).acquireAsync();
        assertTrue(lock.whenWanted().get().isHeld());
        var late = assertThrows(TimedOutException.class, () -> client.lock(key, Duration.ofNanos(1)));
        assertEquals(ErrorCode.TIMED_OUT, late.code());
        lock.close();
        waiter.get();
    }

    @Test
    void throwsAfterTheClientIsClosed() throws Exception {
        Lock lock = client.lock(key);
        var watch = client.observe(key);
        var waiters = THREAD_KINDS.stream().map(it -> start(it, () -> client.lock(key))).toList();
        for (var waiter : waiters) {
            awaitParked(waiter);
        }
        start(() -> {
            client.close();
            return null;
        }).get();
        waiters.forEach(waiter -> assertThrows(ClosedException.class, waiter::get));
        assertEquals(ErrorCode.SESSION_CLOSED, lock.whenLost().get().code());
        assertThrows(LockLostException.class, lock::slots);
        assertThrows(LockLostException.class, lock::close);
        assertThrows(ClosedException.class, watch::take);
        assertThrows(ClosedException.class, () -> client.lock(key));
        assertThrows(ClosedException.class, () -> client.get(key));
        assertThrows(ClosedException.class, () -> client.watch(key));
        assertThrows(ClosedException.class, () -> client.group(key, 1).run(held -> {}));
        for (var future : List.of(client.lockAsync(key), client.getAsync(key))) {
            assertInstanceOf(ClosedException.class, future.handle((result, e) -> e).get());
        }
        other.lock(key);
    }

    @Test
    void checksValidityAndReportsProgressWithoutAllocating() throws Exception {
        var threads = (com.sun.management.ThreadMXBean) ManagementFactory.getThreadMXBean();
        Lock lock = client.lock(key);
        long least = Long.MAX_VALUE;
        // Linking allocates during the first calls.
        for (int round = 0; round < 10; round++) {
            long before = threads.getCurrentThreadAllocatedBytes();
            for (int i = 0; i < 1000; i++) {
                lock.check();
                lock.progress();
                assertTrue(lock.isHeld() && lock.remainingNanos() > 0 && !lock.isWanted());
                assertFalse(lock.isAtRisk());
            }
            least = Math.min(least, threads.getCurrentThreadAllocatedBytes() - before);
        }
        assertEquals(0L, least);
    }
}
