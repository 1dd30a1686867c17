package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;

/** The rules for the end of work, and the correct programs that they must not hit. */
final class EndingTest extends Fixture {
    private final CountDownLatch begun = new CountDownLatch(1);
    private final CountDownLatch mayEnd = new CountDownLatch(1);

    private Lock delayed(String name) throws InterruptedException {
        return client.request(name).lockDelay(Duration.ofMinutes(1)).acquire();
    }

    private void assertKept(String name) {
        assertThrows(TimedOutException.class, () -> other.request(name).timeout(Duration.ofMillis(500)).acquire());
    }

    private void assertFreed(String name) throws InterruptedException {
        other.request(name).timeout(Duration.ofSeconds(30)).acquire().release();
    }

    /** Ignores interrupts. */
    private void step() {
        begun.countDown();
        Threads.awaitUninterruptibly(mayEnd, Long.MAX_VALUE);
    }

    @Test
    void onlyASuccessSkipsTheLockDelay() throws Exception {
        delayed(key).run(lock -> {});
        assertFreed(key);
        try (Lock lock = delayed(key)) {
            lock.release();
        }
        assertFreed(key);
        delayed(key).call(lock -> CompletableFuture.runAsync(() -> {}, CompletableFuture.delayedExecutor(
                50, TimeUnit.MILLISECONDS))).get();
        assertFreed(key);

        assertThrows(IOException.class, () -> delayed(key).run(lock -> {
            throw new IOException();
        }));
        assertKept(key);
        delayed(key + "/failed").call(lock -> CompletableFuture.failedFuture(new IOException()));
        assertKept(key + "/failed");
        delayed(key + "/closed").close();
        assertKept(key + "/closed");
    }

    @Test
    void aFailureKeepsTheKeyUntilAPoolsTaskHasEnded() throws Exception {
        try (var pool = Executors.newFixedThreadPool(2)) {
            assertThrows(IOException.class, () -> client.request(key).acquire().run(lock -> {
                pool.execute(() -> {
                    lock.check();
                    step();
                });
                begun.await();
                throw new IOException();
            }));
            assertKept(key);
            mayEnd.countDown();
            assertFreed(key);
        }
    }

    @Test
    void aCallbackThreadThatAwaitsTasksKeepsNoKeyAfterAFailure() throws Exception {
        assertFreedBesideACallbackThread(Thread.State.WAITING);
    }

    @Test
    void aSpareCallbackThreadKeepsNoKeyAfterAFailure() throws Exception {
        assertFreedBesideACallbackThread(Thread.State.TIMED_WAITING);
    }

    /** Reads the token in a stage of the future, and fails once the stage's thread is idle in this state. */
    private void assertFreedBesideACallbackThread(Thread.State idle) throws Exception {
        Lock rival = other.lock(key);
        var ran = new CompletableFuture<Thread>();
        CompletableFuture<Lock> granted = client.lockAsync(key).thenApply(lock -> {
            lock.token();
            ran.complete(Thread.currentThread());
            return lock;
        });
        rival.release();
        // A thread that waits for `granted` could run the stage itself.
        Thread thread = ran.get();
        while (awaitRest(thread) != idle && thread.isAlive()) {
            // During a task, another thread takes over the wait for tasks.
            CompletableFuture.runAsync(() -> LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(20)),
                    task -> client.dispatcher.callbacks.submit(new Tasks.Task(task))).get();
        }
        // `run` would forget the stage's check.
        assertThrows(IOException.class, () -> {
            try (Lock _ = granted.get()) {
                throw new IOException();
            }
        });
        // A spare thread ends within seconds, which would also free the key.
        other.request(key).timeout(Duration.ZERO).acquire().release();
    }

    private static Thread.State awaitRest(Thread thread) throws Exception {
        eventually(() -> !List.of(Thread.State.RUNNABLE, Thread.State.BLOCKED).contains(thread.getState()));
        return thread.getState();
    }

    /** Starts a thread that checks the lock, and then looks busy until the step may end. */
    private void beginStep(Lock lock) throws InterruptedException {
        var checked = new CountDownLatch(1);
        Threads.daemon("worker", () -> {
            lock.check();
            checked.countDown();
            step();
        }).start();
        checked.await();
    }

    private record Wrapper(Lock lock) implements AutoCloseable {
        @Override
        public void close() {
            lock.close();
        }
    }

    @Test
    void anExceptionThatClosesTheLockKeepsTheKeyUnderAThread() throws Exception {
        assertThrows(IOException.class, () -> {
            try (Lock lock = client.lock(key + "/resource")) {
                beginStep(lock);
                throw new IOException();
            }
        });
        assertThrows(IOException.class, () -> {
            try (var wrapper = new Wrapper(client.lock(key + "/wrapper"))) {
                beginStep(wrapper.lock());
                throw new IOException();
            }
        });
        assertThrows(IOException.class, () -> {
            Lock lock = client.lock(key + "/finally");
            try {
                beginStep(lock);
                throw new IOException();
            } finally {
                lock.close();
            }
        });
        var names = List.of(key + "/resource", key + "/wrapper", key + "/finally");
        names.forEach(this::assertKept);
        mayEnd.countDown();
        for (String name : names) {
            assertFreed(name);
        }
    }

    @Test
    void aBlockThatSucceedsFreesTheKeyBesideABusyThread() throws Exception {
        for (int round = 0; round < 2; round++) {
            try (Lock lock = client.lock(key)) {
                beginStep(lock);
            }
            other.request(key).timeout(Duration.ZERO).acquire().release();
        }
        try {
            throw new IOException();
        } catch (IOException e) {
            try (var wrapper = new Wrapper(client.lock(key))) {
                beginStep(wrapper.lock());
            }
        }
        other.request(key).timeout(Duration.ZERO).acquire().release();
        assertThrows(IOException.class, () -> {
            try (Lock lock = client.lock(key)) {
                beginStep(lock);
            }
            throw new IOException();
        });
        other.request(key).timeout(Duration.ZERO).acquire().release();
        mayEnd.countDown();
    }

    @Test
    void aFailureFreesTheKeyIfAllOfManyThreadsHaveEnded() throws Exception {
        assertThrows(IOException.class, () -> client.lock(key).run(lock -> {
            var checked = new CountDownLatch(200);
            try (var threads = Executors.newVirtualThreadPerTaskExecutor()) {
                for (int count = 0; count < 200; count++) {
                    threads.submit(() -> {
                        lock.check();
                        checked.countDown();
                        checked.await();
                        return null;
                    });
                }
            }
            throw new IOException();
        }));
        assertFreed(key);
    }

    @Test
    void workThatAnotherThreadHasAcquiredFreesTheKeyWhenItFails() throws Exception {
        Lock lock = client.request(key).acquire();
        lock.check();
        Future<?> work = lock.call(it -> CompletableFuture.supplyAsync(() -> {
            it.check();
            step();
            throw new IllegalStateException();
        }));
        mayEnd.countDown();
        assertThrows(ExecutionException.class, work::get);
        assertFreed(key);
    }

    @Test
    void aFutureThatIsEndedFromOutsideKeepsTheKeyForTheTtl() throws Exception {
        try (Client brief = connect(3); var pool = Executors.newFixedThreadPool(2)) {
            Future<?> task = brief.request(key).acquire().call(lock -> pool.submit(this::step));
            begun.await();
            task.cancel(true);
            assertKept(key);

            Future<?> stage = client.request(key + "/stage").acquire()
                    .call(lock -> CompletableFuture.runAsync(this::step, pool).orTimeout(200, TimeUnit.MILLISECONDS));
            assertThrows(ExecutionException.class, stage::get);
            assertKept(key + "/stage");
            assertFreed(key);
            mayEnd.countDown();
        }
    }

    @Test
    void aCloseJustAfterATasksFutureHasSucceededFreesTheKey() throws Exception {
        try (var pool = Executors.newSingleThreadExecutor()) {
            for (int round = 0; round < 100; round++) {
                var go = new CountDownLatch(1);
                try (Client own = connect(600)) {
                    Future<Long> task = own.request(key).acquire().call(lock -> pool.submit(() -> {
                        go.await();
                        return lock.token();
                    }));
                    go.countDown();
                    task.get();
                }
                assertEquals(0, other.get(key).holders().size());
            }
        }
    }
}
