import java.time.Duration;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadFactory;
import leasehold.Client;

/**
 * Times a round of calls for each byte of its input. Usage:
 * {@code Speed CLUSTER-ADDRESS check|progress platform|virtual}.
 */
final class Speed {
    private static final int CALLS = 40_000;

    public static void main(String[] args) throws Exception {
        boolean timesProgress = args[1].equals("progress");
        ThreadFactory threads = args[2].equals("virtual") ? Thread.ofVirtual().factory() : Thread::new;
        try (var client = Client.connect(args[0])) {
            while (System.in.read() >= 0) {
                var round = new FutureTask<>(() -> timesProgress ? progress(client, CALLS) : check(client, CALLS));
                threads.newThread(round).start();
                System.out.println(round.get());
            }
        }
    }

    /** Returns the mean time of a validity check, in nanoseconds. */
    private static double check(Client client, int count) throws InterruptedException {
        try (var lock = client.lock("speed/" + ProcessHandle.current().pid())) {
            long before = System.nanoTime();
            for (int n = 0; n < count; n++) {
                lock.check();
            }
            return (double) (System.nanoTime() - before) / count;
        }
    }

    /** Returns the mean time of a report of progress, in nanoseconds. */
    private static double progress(Client client, int count) throws InterruptedException {
        try (var lock = client.request("progress").progressTimeout(Duration.ofMinutes(1)).acquire()) {
            long before = System.nanoTime();
            for (int n = 0; n < count; n++) {
                lock.progress();
            }
            return (double) (System.nanoTime() - before) / count;
        }
    }
}
