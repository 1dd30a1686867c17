import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadFactory;
import leasehold.Client;

/**
 * The twin of {@code speed.c}. Usage: {@code Speed CLUSTER-ADDRESS ACQUIRES platform|virtual [progress]}.
 * With {@code progress}, it times reports of progress instead of validity checks.
 */
final class Speed {
    private static final int CHECKS_PER_ACQUIRE = 2000;

    public static void main(String[] args) throws Exception {
        int acquires = Integer.parseInt(args[1]);
        ThreadFactory threads = args[2].equals("virtual") ? virtualThreads() : Thread::new;
        boolean timesProgress = args.length > 3;
        int calls = acquires * CHECKS_PER_ACQUIRE;
        try (var client = Client.connect(args[0])) {
            while (System.in.read() >= 0) {
                var round = new FutureTask<>(() -> acquire(client, acquires) + " "
                        + (timesProgress ? progress(client, calls) : check(client, calls)));
                threads.newThread(round).start();
                System.out.println(round.get());
            }
        }
    }

    /** Returns the median time of an acquire, in nanoseconds. */
    private static long acquire(Client client, int count) throws InterruptedException {
        var took = new long[count];
        for (int n = -count / 10; n < count; n++) { // The first tenth warms up.
            long before = System.nanoTime();
            var lock = client.lock("speed");
            if (n >= 0) {
                took[n] = System.nanoTime() - before;
            }
            lock.close();
        }
        Arrays.sort(took);
        return took[count / 2];
    }

    /** Returns the mean time of a validity check, in nanoseconds. */
    private static double check(Client client, int count) throws InterruptedException {
        try (var lock = client.lock("speed")) {
            long before = System.nanoTime();
            for (int n = 0; n < count; n++) {
                lock.check();
            }
            return (double) (System.nanoTime() - before) / count;
        }
    }

    /** Returns the mean time of a report of progress, in nanoseconds. */
    private static double progress(Client client, int count) throws InterruptedException {
        try (var lock = client.request("speed").progressTimeout(Duration.ofMinutes(1)).acquire()) {
            long before = System.nanoTime();
            for (int n = 0; n < count; n++) {
                lock.progress();
            }
            return (double) (System.nanoTime() - before) / count;
        }
    }

    /** Needs Java 21, but compiles for Java 17. */
    private static ThreadFactory virtualThreads() throws ReflectiveOperationException {
        Object builder = Thread.class.getMethod("ofVirtual").invoke(null);
        return (ThreadFactory) Class.forName("java.lang.Thread$Builder").getMethod("factory")
                .invoke(builder);
    }
}
