import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import leasehold.Client;

/** See tests/library/languages/handovers.rs. */
final class Ending {
    private Ending() {}

    public static void main(String[] arguments) throws InterruptedException, IOException {
        Duration ttl = Duration.ofMillis(Long.parseLong(arguments[2]));
        Duration delay = Duration.ofMillis(Long.parseLong(arguments[3]));
        String ending = arguments[4];
        Client client = Client.builder().address(arguments[0]).ttl(ttl).connect();
        var begun = new CountDownLatch(1);
        if (ending.equals("Timeout")) {
            try (var pool = Executors.newSingleThreadExecutor();
                    var lock = client.request(arguments[1]).lockDelay(delay).acquire()) {
                var step = pool.submit(() -> {
                    lock.check();
                    begun.countDown();
                    System.out.println("working");
                    return System.in.read();
                });
                begun.await();
                step.get(1, TimeUnit.MILLISECONDS);
            } catch (Exception e) {
                // The test looks at the lock.
            }
            System.in.read();
            return;
        }
        var worker = new Thread(() -> {
            try {
                client.request(arguments[1]).lockDelay(delay).acquire().run(lock -> {
                    begun.countDown();
                    System.out.println("working");
                    System.in.read();
                    if (ending.equals("Error")) {
                        throw new IOException();
                    }
                    if (ending.equals("Cancellation")) {
                        throw new InterruptedException();
                    }
                });
            } catch (IOException | InterruptedException | RuntimeException e) {
                // The test looks at the lock.
            }
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            client.close();
            try {
                worker.join();
            } catch (InterruptedException e) {
                throw new AssertionError(e);
            }
        }));
        worker.start();
        begun.await();
        if (ending.equals("Close")) {
            client.close();
        }
    }
}
