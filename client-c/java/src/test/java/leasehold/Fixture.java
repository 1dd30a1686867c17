package leasehold;

import static org.junit.jupiter.api.Assertions.assertNull;

import java.time.Duration;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicInteger;
import leasehold.testing.TestNode;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInfo;

/** Gives each test two new clients of a shared node. A wait that hangs ends with JUnit's timeout. */
abstract class Fixture {
    /** Longer than anything takes. */
    static final Duration PATIENCE = Duration.ofMinutes(2);
    static final ThreadFactory PLATFORM = task -> Threads.daemon("test", task);
    static final ThreadFactory VIRTUAL = Thread.ofVirtual().factory();
    static final List<ThreadFactory> THREAD_KINDS = List.of(PLATFORM, VIRTUAL);

    private static final Queue<Throwable> UNCAUGHT = new ConcurrentLinkedQueue<>();
    private static final AtomicInteger TESTS = new AtomicInteger();

    /** Stops with the JVM. */
    static TestNode node;

    Client client;
    Client other;
    /** A key and prefix that no other test uses. */
    String key;

    /** A call on another thread. */
    record Call<T>(Thread thread, FutureTask<T> future) {
        T get() throws Exception {
            try {
                return future.get();
            } catch (ExecutionException e) {
                throw e.getCause() instanceof Exception cause ? cause : e;
            }
        }
    }

    @BeforeAll
    static synchronized void startNode() throws Exception {
        if (node == null) {
            Thread.setDefaultUncaughtExceptionHandler((thread, e) -> UNCAUGHT.add(e));
            node = TestNode.start();
        }
    }

    @BeforeEach
    void connectClients(TestInfo test) throws InterruptedException {
        client = connect(600);
        other = connect(600);
        key = TESTS.incrementAndGet() + "-" + test.getTestMethod().orElseThrow().getName();
    }

    @AfterEach
    void closeClients() {
        client.close();
        other.close();
        assertNull(UNCAUGHT.poll());
    }

    static Client connect(int ttlSeconds) throws InterruptedException {
        return Client.builder().address(node.address()).ttl(Duration.ofSeconds(ttlSeconds))
                .connectTimeout(PATIENCE).label("tester").connect();
    }

    static <T> Call<T> start(ThreadFactory kind, Callable<T> call) {
        var future = new FutureTask<>(call);
        Thread thread = kind.newThread(future);
        thread.start();
        return new Call<>(thread, future);
    }

    static <T> Call<T> start(Callable<T> call) {
        return start(VIRTUAL, call);
    }

    static Call<?> start(Group group, Work<Partition, Exception> work) {
        return start(() -> {
            group.run(work);
            return null;
        });
    }

    static void awaitParked(Call<?> call) throws Exception {
        eventually(() -> call.thread().getState() == Thread.State.WAITING);
    }

    static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(5);
        }
    }

    void awaitWaiters(String of, int count) throws Exception {
        eventually(() -> other.get(of).waitersTotal() == count);
    }

    /** Runs an action once on a client's event thread, soon. */
    void onEventThread(Client of, Runnable action) {
        Id id = of.dispatcher.newId();
        of.dispatcher.add(id, event -> {
            of.dispatcher.remove(id);
            action.run();
        });
        Native.observe(of.handle, Text.encode(key), id.value);
    }
}
