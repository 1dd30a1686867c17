import java.time.Duration;
import leasehold.Client;
import leasehold.Lock;
import leasehold.LockLostException;

/**
 * A service with a hot standby. Start it twice, and stop or kill the process that leads:
 *
 * <pre>
 * leasehold guard -- java --enable-native-access=ALL-UNNAMED -cp leasehold.jar HotStandby.java NAME
 * </pre>
 *
 * The process guard passes the leadership on as soon as the JVM has exited, however it exits.
 */
final class HotStandby {
    public static void main(String[] args) throws InterruptedException {
        String name = args.length > 0 ? args[0] : "unnamed";
        try (var client = Client.builder().ttl(Duration.ofSeconds(5)).connect()) {
            // A leader that is deadlocked stops reporting progress, and the standby takes over.
            var candidate = client.request("gateway/leader").value(name)
                    .progressTimeout(Duration.ofSeconds(5));
            while (true) {
                System.out.println(name + " stands by");
                try {
                    candidate.acquire().run(HotStandby::serve);
                } catch (LockLostException e) {
                    System.out.println(name + " no longer leads: " + e.getMessage());
                }
            }
        }
    }

    /** Runs until the leadership is lost, which interrupts it. */
    private static void serve(Lock leadership) throws InterruptedException {
        for (long order = 0; ; order++) {
            leadership.check();
            // Send the fencing token along, so that the receiver can refuse a former leader.
            System.out.println("order " + order + " with fencing token " + leadership.token());
            leadership.progress();
            Thread.sleep(1000);
        }
    }
}
