import java.util.Arrays;
import java.util.concurrent.FutureTask;
import leasehold.Client;

/** The twin of {@code speed.c}. Usage: {@code Speed CLUSTER-ADDRESS ACQUIRES platform|virtual}. */
final class Speed {
    private static final int CHECKS_PER_ACQUIRE = 2000;

    public static void main(String[] args) throws Exception {
        int acquires = Integer.parseInt(args[1]);
        Thread.Builder threads = args[2].equals("virtual") ? Thread.ofVirtual() : Thread.ofPlatform();
        try (var client = Client.connect(args[0])) {
            while (System.in.read() >= 0) {
                var round = new FutureTask<>(() ->
                        acquire(client, acquires) + " " + check(client, acquires * CHECKS_PER_ACQUIRE));
                threads.start(round);
                System.out.println(round.get());
            }
        }
    }

    /** Returns the median time of an acquire, in nanoseconds. */
    private static long acquire(Client client, int count) throws InterruptedException {
        var took = new long[count];
        for (int n = -count / 10; n < count; n++) { // The first tenth warms up.
            long before = System.nanoTime();
            try (var _ = client.lock("speed")) {
                if (n >= 0) {
                    took[n] = System.nanoTime() - before;
                }
            }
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
}
