package leasehold;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.stream.Stream;

/** Interrupts, cancellation, and the threads that run user code. */
final class ThreadTest extends Suite {
    public void withdrawsCancelledWaits() throws Exception {
        other.lock(key);
        for (var kind : threadKinds()) {
            var waiter = start(kind, () -> client.lock(key));
            awaitWaiters(1);
            waiter.thread().interrupt();
            fails(InterruptedException.class, waiter::get);
            awaitWaiters(0);
        }
        for (var cancel : List.<Consumer<CompletableFuture<Lock>>>of(
                it -> it.cancel(false),
                it -> it.orTimeout(1, TimeUnit.MILLISECONDS),
                it -> it.thenAccept(Lock::close).orTimeout(1, TimeUnit.MILLISECONDS))) {
            var future = client.lockAsync(key);
            awaitWaiters(1);
            cancel.accept(future);
            awaitWaiters(0);
        }
    }

    public void leaksNoGrantWhileAStageHandlesItsCancellation() throws Exception {
        Lock blocker = other.lock(key);
        var future = client.lockAsync(key);
        var stage = future.thenAccept(Lock::close);
        awaitWaiters(1);
        var handled = stage.handle((_, _) -> {
            blocker.close();
            return other.lockAsync(key).join();
        });
        check(stage.cancel(true) && future.isCancelled() && await(handled).isHeld());
    }

    public void leaksNoGrantThatRacesWithCancellation() throws Exception {
        for (int round = 0; round < 100; round++) {
            var request = round % 3 == 0 ? client.request(key).shared() : client.request(key);
            var future = request.acquireAsync();
            LockSupport.parkNanos(round * 20_000L);
            if (!future.cancel(true)) {
                future.join().close();
            }
            var waiter = start(threadKinds().get(round % 2), request::acquire);
            LockSupport.parkNanos(round * 20_000L);
            waiter.thread().interrupt();
            try {
                waiter.get().close();
            } catch (InterruptedException _) {
                // The library has released the lock, or the next line hangs.
            }
            other.lock(key).close();
        }
    }

    public void releasesAGrantThatWasCancelledBeforeDelivery() throws Exception {
        withBusyCarriers(() -> {
            var future = client.lockAsync(key);
            eventually(() -> other.get(key).holdersTotal() == 1);
            client.lock(key + "/later").close();
            check(future.cancel(true));
        });
        other.lock(key);
    }

    public void releasesOnAnInterruptedThread() throws Exception {
        for (var kind : threadKinds()) {
            check(start(kind, () -> {
                try (var _ = client.lock(key).interruptOnLoss()) {
                    Thread.currentThread().interrupt();
                }
                return Thread.interrupted();
            }).get());
            other.lock(key).close();
        }
    }

    public void reportsALossWhileAllCarriersAreBusy() throws Exception {
        fails(IllegalStateException.class, () -> node.lose(key));
        Lock lock = node.client().lock(key);
        var thread = new CompletableFuture<String>();
        lock.whenLost().thenRun(() -> thread.complete(Thread.currentThread().getName()));
        withBusyCarriers(() -> {
            var lost = fails(LockLostException.class, () -> lock.run(_ -> {
                node.lose(key);
                Thread.sleep(PATIENCE);
            }));
            equal(InterruptedException.class, lost.getSuppressed()[0].getClass());
            equal("leasehold-callback", await(thread));
        });
    }

    public void neverInterruptsAfterClose() throws Exception {
        for (int round = 0; round < 30; round++) {
            var doomed = connect(600);
            Lock lock = doomed.lock(key).interruptOnLoss();
            doomed.dispatcher.stop(Failure.closed("client"));
            while (round % 2 == 0 && !Thread.currentThread().isInterrupted()) {
                Thread.yield();
            }
            fails(LockLostException.class, lock::close);
            doomed.close();
            check(!Thread.interrupted());
        }
    }

    public void interruptsWorkWhoseLostLockAnotherThreadCloses() throws Exception {
        for (int round = 0; round < 20; round++) {
            Lock lock = client.lock(key + round);
            var worker = start(() -> fails(LockLostException.class,
                    () -> lock.run(_ -> new CountDownLatch(1).await())));
            awaitParked(worker);
            lock.end(Failure.of(Failure.EXPIRED));
            lock.abandon();
            worker.get();
        }
    }

    public void servesOthersWhileUserCodeBlocks() throws Exception {
        var blocked = new CountDownLatch(2);
        var gate = new CompletableFuture<Void>();
        Runnable block = () -> {
            blocked.countDown();
            gate.join();
        };
        Lock lock = client.lock(key);
        lock.whenWanted().thenRun(block);
        client.lockAsync(key).thenRun(block);
        eventually(() -> blocked.getCount() == 1);
        lock.close();
        blocked.await();
        await(client.lockAsync(key + "/next"));
        gate.complete(null);
    }

    public void keepsCarriersAndReleasesMovingInAnOutage() throws Exception {
        var locks = new ArrayList<Lock>();
        for (int i = 0; i < 100; i++) {
            locks.add(client.lock(key + i));
        }
        Lock expiring = node.client().lock(key);
        CompletableFuture<Lock> waiter;
        signalNode("STOP");
        try {
            waiter = node.client().lockAsync(key);
            eventually(() -> expiring.remaining().toMillis() < 1000);
            var reads = Stream.generate(() -> start(() -> client.get(key))).limit(200).toList();
            for (var read : reads) {
                awaitParked(read);
            }
            locks.forEach(Lock::closeAsync);
            eventually(() -> locks.stream().allMatch(it -> Native.token(it.handle) == 0));
            // No read has given up yet, so the releases did not wait for one.
            reads.forEach(read -> read.thread().interrupt());
            reads.forEach(read -> fails(InterruptedException.class, read::get));
            equal(Failure.EXPIRED, await(expiring.whenLost()).code());
        } finally {
            signalNode("CONT");
        }
        await(waiter).abandon();
        eventually(() -> other.list(key).isEmpty());
    }

    private static void signalNode(String signal) throws Exception {
        for (var process : ProcessHandle.current().descendants().toList()) {
            String kill = "kill -" + signal + " " + process.pid();
            equal(0, new ProcessBuilder("sh", "-c", kill).start().waitFor());
        }
    }

    private static void withBusyCarriers(Action action) throws Exception {
        int carriers = Integer.getInteger("jdk.virtualThreadScheduler.parallelism");
        var spinning = new CountDownLatch(carriers);
        var isDone = new AtomicBoolean();
        for (int i = 0; i < carriers; i++) {
            Thread.startVirtualThread(() -> {
                spinning.countDown();
                while (!isDone.get()) {
                    Thread.onSpinWait();
                }
            });
        }
        try {
            spinning.await();
            action.run();
        } finally {
            isDone.set(true);
        }
    }
}
