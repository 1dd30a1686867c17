package programs;

import java.time.Duration;
import leasehold.Client;
import leasehold.Lock;

/** What {@link Redeploys} deploys. It uses each kind of thread that the library has. */
public final class Application implements Runnable {
    private final Client client;

    /** Starts. */
    public Application(String key) throws Exception {
        client = Client.connect();
        client.lockAsync(key).thenCompose(Lock::closeAsync).get();
        client.getAsync(key).get();
        client.observe(key).take();
        var group = client.group(key + "/group", 1);
        group.run(partition -> group.leave());
        // Both deployments hold this at once.
        client.request(key + "/shared").shared().timeout(Duration.ofMinutes(1)).acquire().whenLost();
    }

    /** Stops. */
    @Override
    public void run() {
        client.close();
    }
}
