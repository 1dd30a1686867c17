package leasehold;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import leasehold.testing.TestNode;

/**
 * The base of all tests, and their runner: {@code Suite CLASS[.METHOD]...}. Each public method of a
 * subclass is a test, and gets two new clients. {@code client-c/tests/library/java.rs} starts it.
 */
abstract class Suite {
    /** After this time, something hangs. */
    static final Duration PATIENCE = Duration.ofSeconds(Long.getLong("patience", 120));

    static TestNode node;

    Client client;
    Client other;
    /** A key and prefix that no other test uses. */
    String key;

    interface Action {
        void run() throws Exception;
    }

    /** A call on another thread. */
    record Task<T>(Thread thread, FutureTask<T> future) {
        T get() throws Exception {
            try {
                return await(future);
            } catch (ExecutionException e) {
                throw e.getCause() instanceof Exception cause ? cause : e;
            }
        }
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((_, e) -> {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        try (var started = TestNode.start()) {
            node = started;
            for (String argument : args) {
                String[] name = argument.split("\\.");
                var tests = Stream.of(Class.forName("leasehold." + name[0]).getDeclaredMethods())
                        .filter(method -> method.getModifiers() == Modifier.PUBLIC)
                        .filter(method -> name.length == 1 || method.getName().equals(name[1]))
                        .sorted(Comparator.comparing(Method::getName)).toList();
                check(!tests.isEmpty());
                for (Method test : tests) {
                    run(test);
                }
            }
        }
    }

    private static void run(Method test) throws Exception {
        long start = System.nanoTime();
        var suite = (Suite) test.getDeclaringClass().getDeclaredConstructor().newInstance();
        try (var client = connect(600); var other = connect(600)) {
            suite.client = client;
            suite.other = other;
            suite.key = test.getName();
            var task = start(Thread.ofPlatform().daemon(), () -> test.invoke(suite));
            try {
                task.get();
            } catch (TimeoutException e) {
                e.setStackTrace(task.thread().getStackTrace());
                throw e;
            }
        }
        System.out.println(suite.key + ": " + (System.nanoTime() - start) / 1_000_000 + " ms");
    }

    static Client connect(int ttlSeconds) throws InterruptedException {
        return Client.builder().address(node.address()).ttl(Duration.ofSeconds(ttlSeconds))
                .connectTimeout(PATIENCE).label("tester").connect();
    }

    static List<Thread.Builder> threadKinds() {
        return List.of(Thread.ofPlatform().daemon(), Thread.ofVirtual());
    }

    static <T> Task<T> start(Thread.Builder kind, Callable<T> call) {
        var future = new FutureTask<>(call);
        return new Task<>(kind.start(future), future);
    }

    static <T> Task<T> start(Callable<T> call) {
        return start(Thread.ofVirtual(), call);
    }

    static Task<?> start(Group group, Work<Partition, Exception> work) {
        return start(() -> {
            group.run(work);
            return null;
        });
    }

    static <T> T await(Future<T> future) throws Exception {
        return future.get(PATIENCE.toSeconds(), TimeUnit.SECONDS);
    }

    static void awaitParked(Task<?> task) throws Exception {
        eventually(() -> task.thread().getState() == Thread.State.WAITING);
    }

    static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(5);
        }
    }

    void awaitWaiters(int count) throws Exception {
        eventually(() -> other.get(key).waitersTotal() == count);
    }

    static void check(boolean condition) {
        equal(true, condition);
    }

    static void equal(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    static <X extends Throwable> X fails(Class<X> expected, Action action) {
        try {
            action.run();
        } catch (Throwable e) {
            if (expected.isInstance(e)) {
                return expected.cast(e);
            }
            throw new AssertionError("expected " + expected, e);
        }
        throw new AssertionError("expected " + expected);
    }
}
