package leasehold;

import java.io.IOException;
import java.time.Duration;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** Partition groups. */
final class GroupTest extends Suite {
    public void handsPartitionsOver() throws Exception {
        var owners = new ConcurrentHashMap<Integer, String>();
        Function<String, Work<Partition, Exception>> work = name -> partition -> {
            check(owners.put(partition.number(), name) == null);
            check(partition.awaitStopping(PATIENCE) && partition.remaining().isPositive());
            owners.remove(partition.number());
        };
        var first = start(client.group(key, 4), work.apply("first"));
        eventually(() -> owners.size() == 4);
        var group = other.group(key, 4);
        var second = start(group, work.apply("second"));
        eventually(() -> Collections.frequency(owners.values(), "second") == 2);
        first.thread().interrupt();
        fails(InterruptedException.class, first::get);
        check(!owners.containsValue("first"));
        eventually(() -> owners.size() == 4);
        group.close();
        equal(Map.of(), owners);
        second.get();
        fails(IllegalStateException.class, () -> group.run(_ -> {}));
    }

    public void leavesWhenWorkFails() {
        var cause = new IOException();
        equal(cause, fails(ExecutionException.class, () -> client.group(key, 2).run(_ -> {
            throw cause;
        })).getCause());
    }

    public void waitsOutTheLockDelayAfterAnError() throws Exception {
        var failedAt = new CompletableFuture<Long>();
        var group = client.group(key, 1).lockDelay(Duration.ofSeconds(1)).onError((_, _) -> {});
        fails(ExecutionException.class, () -> group.run(_ -> {
            failedAt.complete(System.nanoTime());
            throw new StackOverflowError();
        }));
        check(System.nanoTime() - await(failedAt) > TimeUnit.MILLISECONDS.toNanos(900));
    }

    public void restartsFailedWorkWithGrowingPauses() throws Exception {
        var failures = new LinkedBlockingQueue<Long>();
        start(client.group(key, 1).onError((_, _) -> failures.add(System.nanoTime())), _ -> {
            throw new IOException();
        });
        failures.take();
        long second = failures.take();
        check(failures.take() - second > TimeUnit.MILLISECONDS.toNanos(1900));
    }

    public void interruptsWorkAfterItsGracePeriod() throws Exception {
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
        fails(LockLostException.class, await(interrupted)::check);
    }
}
