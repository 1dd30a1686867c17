package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.parallel.Isolated;

/** Interrupts, cancellation, and the threads that run user code. */
@Isolated
final class ThreadTest extends Fixture {
    @Test
    void doesNotPassTheCallersSchedulingPolicyOnToItsThreads() throws Exception {
        Path self = Path.of("/proc/thread-self");
        var policies = start(() -> {
            String thread = self.toRealPath().getFileName().toString();
            assertEquals(0, new ProcessBuilder("chrt", "-b", "-p", "0", thread).start().waitFor());
            try (Client own = connect(60)) {
                Lock blocker = other.lock(key);
                var stage = own.lockAsync(key).thenApply(lock -> policyOf(self));
                blocker.close();
                // Waiting for the stage could run it on this thread.
                eventually(stage::isDone);
                return List.of(policyOf(self), stage.get());
            }
        });
        assertEquals(List.of("3", "0"), policies.get(), "SCHED_BATCH and SCHED_OTHER");
    }

    @Test
    void releasesForARealTimeThreadThatSpinsEvenAfterAnInterrupt() throws Exception {
        assumeTrue(Runtime.getRuntime().availableProcessors() > 1);
        Lock lock = client.lock(key);
        assertTrue(start(() -> {
            String thread = Path.of("/proc/thread-self").toRealPath().getFileName().toString();
            String pin = "taskset -pc $(taskset -pc $0 | grep -o '[0-9]*$') $0 && chrt -f -p 10 $0";
            assumeTrue(new ProcessBuilder("sh", "-c", pin, thread).start().waitFor() == 0);
            Thread.currentThread().interrupt();
            var closed = lock.closeAsync();
            long start = System.nanoTime();
            while (!closed.isDone() && System.nanoTime() - start < TimeUnit.SECONDS.toNanos(30)) {
                Thread.onSpinWait();
            }
            return closed.isDone() && Thread.interrupted();
        }).get());
        assertEquals(0, other.get(key).holdersTotal());
    }

    private static String policyOf(Path thread) {
        try {
            String status = Files.readString(thread.resolve("stat"));
            return status.substring(status.lastIndexOf(')') + 2).split(" ")[38];
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    @Test
    void withdrawsCancelledWaits() throws Exception {
        other.lock(key);
        for (var kind : THREAD_KINDS) {
            var waiter = start(kind, () -> client.lock(key));
            awaitWaiters(key, 1);
            waiter.thread().interrupt();
            assertThrows(InterruptedException.class, waiter::get);
            awaitWaiters(key, 0);
        }
        for (var cancel : List.<Consumer<CompletableFuture<Lock>>>of(
                it -> it.cancel(false),
                it -> it.orTimeout(1, TimeUnit.MILLISECONDS),
                it -> it.thenAccept(Lock::close).orTimeout(1, TimeUnit.MILLISECONDS))) {
            var future = client.lockAsync(key);
            awaitWaiters(key, 1);
            cancel.accept(future);
            awaitWaiters(key, 0);
        }
    }

    @Test
    void leaksNoGrantWhileAStageHandlesItsCancellation() throws Exception {
        Lock blocker = other.lock(key);
        var future = client.lockAsync(key);
        var stage = future.thenAccept(Lock::close);
        awaitWaiters(key, 1);
        var handled = stage.handle((result, e) -> {
            blocker.close();
            return other.lockAsync(key).join();
        });
        assertTrue(stage.cancel(true) && future.isCancelled() && handled.get().isHeld());
    }

    @Test
    void leaksNoGrantThatRacesWithCancellation() throws Exception {
        for (int round = 0; round < 100; round++) {
            var request = round % 3 == 0 ? client.request(key).shared() : client.request(key);
            var future = request.acquireAsync();
            LockSupport.parkNanos(round * 20_000L);
            if (!future.cancel(true)) {
                future.join().close();
            }
            var waiter = start(THREAD_KINDS.get(round % 2), request::acquire);
            LockSupport.parkNanos(round * 20_000L);
            waiter.thread().interrupt();
            try {
                waiter.get().close();
            } catch (InterruptedException e) {
                // The library has released the lock, or the next line hangs.
            }
            other.lock(key).close();
        }
    }

    @Test
    void releasesAGrantThatWasCancelledBeforeDelivery() throws Exception {
        var gate = new CompletableFuture<Void>();
        var isBlocked = new CountDownLatch(1);
        onEventThread(client, () -> {
            isBlocked.countDown();
            gate.join();
        });
        isBlocked.await();
        var future = client.lockAsync(key);
        eventually(() -> other.get(key).holdersTotal() == 1);
        assertTrue(future.cancel(true));
        gate.complete(null);
        other.lock(key);
    }

    @Test
    void releasesOnAnInterruptedThread() throws Exception {
        for (var kind : THREAD_KINDS) {
            assertTrue(start(kind, () -> {
                try (var lock = client.lock(key)) {
                    lock.interruptOnLoss();
                    Thread.currentThread().interrupt();
                }
                return Thread.interrupted();
            }).get());
            other.lock(key).close();
        }
    }

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void reportsALossWhileAllCarriersAreBusy() throws Throwable {
        assertThrows(IllegalStateException.class, () -> node.lose(key));
        Lock lock = node.client().lock(key);
        var thread = new CompletableFuture<String>();
        lock.whenLost().thenRun(() -> thread.complete(Thread.currentThread().getName()));
        withBusyCarriers(() -> {
            var lost = assertThrows(LockLostException.class, () -> lock.run(held -> {
                node.lose(key);
                Thread.sleep(PATIENCE.toMillis());
            }));
            assertEquals(InterruptedException.class, lost.getSuppressed()[0].getClass());
            assertEquals("leasehold-callback", thread.get());
        });
    }

    @Test
    void neverInterruptsAfterClose() throws Exception {
        for (int round = 0; round < 30; round++) {
            var doomed = connect(600);
            Lock lock = doomed.lock(key).interruptOnLoss();
            doomed.dispatcher.close();
            while (round % 2 == 0 && !Thread.currentThread().isInterrupted()) {
                Thread.yield();
            }
            assertThrows(LockLostException.class, lock::close);
            doomed.close();
            assertFalse(Thread.interrupted());
        }
    }

    @Test
    void keepsTheLockUntilTheFutureOfItsWorkCompletes() throws Exception {
        client.lock(key).call(lock -> CompletableFuture.completedStage("done"));
        var work = new CompletableFuture<String>();
        client.lock(key).call(lock -> work).cancel(true);
        assertTrue(other.request(key).tryAcquire().isEmpty());
        work.complete("done");

        var task = new FutureTask<>(() -> "done");
        assertSame(task, client.lock(key).call(lock -> task));
        assertTrue(other.request(key).tryAcquire().isEmpty());
        task.run();

        var last = new CompletableFuture<String>();
        var outcome = client.lock(key).call(lock -> last.minimalCompletionStage());
        last.complete("done");
        assertEquals("done", outcome.toCompletableFuture().get());
        other.request(key).tryAcquire().orElseThrow().close();
    }

    @Test
    void aCloseFreesTheLockOfAThreadThatHasEnded() throws Exception {
        var work = new FutureTask<>(() -> {
            client.lock(key).interruptOnLoss();
            return true;
        });
        var worker = new Thread(work);
        worker.start();
        worker.join();
        assertTrue(work.get());
        client.close();
        other.request(key).tryAcquire().orElseThrow().close();
    }

    @Test
    void failsTheFutureOfWorkThatLosesItsLock() throws Exception {
        Lock lock = client.lock(key);
        var work = new CompletableFuture<String>();
        var outcome = lock.call(held -> work);
        lock.end(ErrorCode.EXPIRED);
        assertInstanceOf(LockLostException.class, outcome.handle((value, e) -> e).get());
        assertFalse(Thread.interrupted());
        other.lock(key).close();
        assertTrue(work.isCancelled());
    }

    @Test
    void interruptsWorkWhoseLostLockAnotherThreadCloses() throws Exception {
        for (int round = 0; round < 20; round++) {
            Lock lock = client.lock(key + round);
            var worker = start(() -> assertThrows(LockLostException.class,
                    () -> lock.run(held -> new CountDownLatch(1).await())));
            awaitParked(worker);
            lock.end(ErrorCode.EXPIRED);
            lock.abandon();
            worker.get();
        }
    }

    @Test
    void servesOthersWhileUserCodeBlocks() throws Exception {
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
        client.lockAsync(key + "/next").get();
        gate.complete(null);
    }

    @Test
    void servesOthersWhileManyStagesBlock() throws Exception {
        int stages = 100;
        var blocked = new CountDownLatch(stages);
        var gate = new CompletableFuture<Void>();
        Lock lock = client.lock(key);
        for (int i = 0; i < stages; i++) {
            lock.whenWanted().thenRun(() -> {
                blocked.countDown();
                gate.join();
            });
        }
        other.lockAsync(key);
        blocked.await();
        client.lockAsync(key + "/next").get().check();
        gate.complete(null);
    }

    @Test
    void keepsCarriersAndReleasesMovingInAnOutage() throws Exception {
        var locks = new ArrayList<Lock>();
        for (int i = 0; i < 100; i++) {
            locks.add(client.lock(key + i));
        }
        Lock expiring = node.client().lock(key);
        CompletableFuture<Lock> waiter;
        node.pause();
        try {
            waiter = node.client().lockAsync(key);
            expiring.whenAtRisk().get();
            var reads = Stream.generate(() -> start(() -> client.get(key))).limit(200).toList();
            for (var read : reads) {
                awaitParked(read);
            }
            locks.forEach(Lock::closeAsync);
            eventually(() -> locks.stream().allMatch(it -> Native.token(it.handle) == 0));
            // No read has given up yet, so the releases did not wait for one.
            reads.forEach(read -> read.thread().interrupt());
            reads.forEach(read -> assertThrows(InterruptedException.class, read::get));
            assertEquals(ErrorCode.EXPIRED, expiring.whenLost().get().code());
        } finally {
            node.resume();
        }
        waiter.get().abandon();
        eventually(() -> other.list(key).isEmpty());
    }

    @Test
    void everyReleaseWaitsForItsConfirmationWithoutAThread() throws Exception {
        var locks = new ArrayList<Lock>();
        for (int i = 0; i < 200; i++) {
            locks.add(client.lock(key + i));
        }
        int threads = Thread.getAllStackTraces().size();
        List<CompletableFuture<Void>> releases;
        node.pause();
        try {
            releases = locks.stream().map(Lock::closeAsync).toList();
            assertTrue(Thread.getAllStackTraces().size() < threads + 10);
            assertTrue(releases.stream().noneMatch(CompletableFuture::isDone));
        } finally {
            node.resume();
        }
        releases.forEach(CompletableFuture::join);
        assertEquals(List.of(), other.list(key));
    }

    private static void withBusyCarriers(Executable action) throws Throwable {
        int carriers = Integer.getInteger("jdk.virtualThreadScheduler.parallelism");
        var spinning = new CountDownLatch(carriers);
        var isDone = new AtomicBoolean();
        for (int i = 0; i < carriers; i++) {
            VIRTUAL.newThread(() -> {
                spinning.countDown();
                while (!isDone.get()) {
                    Thread.onSpinWait();
                }
            }).start();
        }
        try {
            spinning.await();
            action.execute();
        } finally {
            isDone.set(true);
        }
    }
}
