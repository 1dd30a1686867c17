package leasehold;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;

/** Locks, their options, and their arguments. */
final class LockTest extends Suite {
    public void excludesOthersUntilClosed() throws Exception {
        Lock first = client.lock(key);
        check(first.isHeld() && first.remaining().isPositive());
        equal(first.token(), first.floor());
        var refusal = fails(TimedOutException.class, () -> other.lock(key, Duration.ZERO));
        equal(Failure.HELD, refusal.code());
        equal(LeaseholdException.Applied.NO, refusal.applied());
        check(start(client.request(key)::tryAcquire).get().isEmpty());
        var lost = first.whenLost();
        await(first.closeAsync());
        first.close();
        fails(LockLostException.class, first::check);
        fails(CancellationException.class, () -> await(lost));
        check(other.request(key).tryAcquire().orElseThrow().token() > first.token());
    }

    public void sharesLocksAndPermitsWithinOneClient() throws Exception {
        var request = client.request(key);
        request.shared().acquire();
        request.shared().acquire();
        check(request.tryAcquire().isEmpty());
        check(other.get(key).holders().getLast().shared());

        var two = client.request(key + "/pool").permits(2, 4);
        var slots = new HashSet<>(two.acquire().slots());
        slots.addAll(start(two.acquire()::slots).get());
        equal(Set.of(0, 1, 2, 3), slots);
        check(two.tryAcquire().isEmpty());
        equal(4, other.get(key + "/pool").capacity());
    }

    public void readsKeysAndValues() throws Exception {
        Lock lock = client.lead(key + "/🔒", "é");
        client.lock(key + "/a");
        Claim claim = await(other.getAsync(lock.key())).holders().getFirst();
        equal(List.of("tester", lock.token(), "é"),
                List.of(claim.label(), claim.token(), claim.value()));
        check(claim.since().isPresent() && claim.remaining().isPresent());
        equal(2, other.list(key).size());
        equal(lock.key(), await(other.listAsync(key)).getLast().key());
    }

    public void reportsWaiters() throws Exception {
        Lock lock = client.lock(key);
        var wanted = lock.whenWanted();
        fails(TimeoutException.class, () -> wanted.get(20, TimeUnit.MILLISECONDS));
        var waiter = other.lockAsync(key);
        check(await(wanted).isWanted());
        lock.close();
        check(await(waiter).isHeld());
    }

    public void delaysTheKeyAfterAnErrorOrAWrappedInterrupt() throws Exception {
        var delayed = client.request(key).shared().lockDelay(Duration.ofMinutes(1));
        Lock first = delayed.acquire();
        Lock second = delayed.acquire();
        fails(StackOverflowError.class, () -> first.run(_ -> {
            throw new StackOverflowError();
        }));
        fails(IOException.class, () -> second.run(_ -> {
            throw new IOException(new IllegalStateException(new InterruptedException()));
        }));
        client.close();
        equal(2, other.get(key).delays());
    }

    public void keepsTheKeyAfterInterruptedWorkOrMinimumHold() throws Exception {
        var delayed = client.request(key).lockDelay(Duration.ofMinutes(1));
        fails(IOException.class, () -> delayed.acquire().run(_ -> {
            throw new IOException();
        }));
        fails(InterruptedException.class, () -> delayed.tryAcquire().orElseThrow().run(_ -> {
            throw new InterruptedException();
        }));
        client.request(key + "/once").minHold(Duration.ofMinutes(5)).acquire().close();
        client.close();
        equal(1, other.get(key).delays());
        check(other.request(key + "/once").tryAcquire().isEmpty());
    }

    public void rejectsBadArguments() throws Exception {
        for (String bad : List.of("", "a\0b", "a\ud800", "\udc00a", "é".repeat(257))) {
            fails(IllegalArgumentException.class, () -> client.lock(bad));
            fails(IllegalArgumentException.class, () -> client.get(bad));
        }
        Duration huge = Duration.ofSeconds(Long.MAX_VALUE, 999_999_999);
        var request = client.request(key);
        List.<Action>of(
                () -> request.timeout(Duration.ofMillis(-1)),
                () -> request.lockDelay(huge).acquire(),
                () -> request.minHold(Duration.ofNanos(1)).acquire(),
                () -> request.permits(0, 0),
                () -> request.permits(1, 65_537).acquire(),
                () -> request.permits(1, 2).shared().acquire(),
                () -> client.lead(key, "x".repeat(4097)),
                () -> client.watch(key, "nonsense"),
                () -> client.watch(key, "0123"),
                () -> client.group(key, 1025).run(_ -> {}),
                () -> Client.connect(""),
                () -> connect(601))
                .forEach(call -> fails(IllegalArgumentException.class, call));
        fails(NullPointerException.class, () -> client.lock(null));

        Lock lock = client.lock(key, huge);
        var waiter = other.request(key).timeout(huge).acquireAsync();
        check(await(lock.whenWanted()).isHeld());
        var late = fails(TimedOutException.class, () -> client.lock(key, Duration.ofNanos(1)));
        equal(Failure.TIMED_OUT, late.code());
        lock.close();
        await(waiter);
    }

    public void throwsAfterTheClientIsClosed() throws Exception {
        Lock lock = client.lock(key);
        var watch = client.observe(key);
        var waiters = threadKinds().stream().map(it -> start(it, () -> client.lock(key))).toList();
        for (var waiter : waiters) {
            awaitParked(waiter);
        }
        Thread.startVirtualThread(client::close).join();
        waiters.forEach(waiter -> fails(ClosedException.class, waiter::get));
        equal(Failure.SESSION_CLOSED, await(lock.whenLost()).code());
        fails(LockLostException.class, lock::slots);
        fails(LockLostException.class, lock::close);
        fails(ClosedException.class, watch::take);
        fails(ClosedException.class, () -> client.lock(key));
        fails(ClosedException.class, () -> client.get(key));
        fails(ClosedException.class, () -> client.watch(key));
        fails(ClosedException.class, () -> client.group(key, 1).run(_ -> {}));
        check(client.lockAsync(key).exceptionNow() instanceof ClosedException);
        other.lock(key);
    }

    public void checksValidityWithoutAllocating() throws Exception {
        var threads = (com.sun.management.ThreadMXBean) ManagementFactory.getThreadMXBean();
        Lock lock = client.lock(key);
        long least = Long.MAX_VALUE;
        // Linking allocates during the first calls.
        for (int round = 0; round < 10; round++) {
            long before = threads.getCurrentThreadAllocatedBytes();
            for (int i = 0; i < 1000; i++) {
                lock.check();
                check(lock.isHeld() && lock.remainingNanos() > 0 && !lock.isWanted());
            }
            least = Math.min(least, threads.getCurrentThreadAllocatedBytes() - before);
        }
        equal(0L, least);
    }

    public void appliesVariablesOnlyToTheirCluster() {
        var variables = new HashMap<>(Map.of("LEASEHOLD_ENDPOINTS", "a:1", "LEASEHOLD_CA", "ca",
                "LEASEHOLD_CERT_KEY", "key"));
        Function<ClientBuilder, Object> settings = it -> it.resolve(variables);
        equal(Map.of("ca", "ca", "cert-key", "key"), settings.apply(Client.builder()));
        equal(Map.of(), settings.apply(Client.builder().address("b:1")));
        equal(Map.of("cert-key", "key"), settings.apply(Client.builder().ca(Path.of(""))));
        equal(Map.of("ca", "ca", "access-token-file", "t"),
                settings.apply(Client.builder().address("a:1").accessTokenFile(Path.of("t"))));
        variables.put("LEASEHOLD_ENDPOINTS", "a:1?label=x&ca=own");
        equal(Map.of(), settings.apply(Client.builder()));
    }
}
