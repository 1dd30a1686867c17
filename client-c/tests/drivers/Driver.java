import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import leasehold.Client;
import leasehold.ClosedException;
import leasehold.Leadership;
import leasehold.LeaseholdException;
import leasehold.Lock;
import leasehold.LockLostException;

/** Calls the Java library as its input says. See tests/library/foreign/driver.rs. */
final class Driver {
    private static final Map<Integer, String> REFUSALS =
            Map.of(112, "identity_refused", 113, "permission_denied");

    private final Map<String, Client> clients = new ConcurrentHashMap<>();
    private final Map<String, Lock> locks = new ConcurrentHashMap<>();
    private final Map<String, Thread> requests = new ConcurrentHashMap<>();

    public static void main(String[] arguments) {
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(new Driver()::start);
    }

    private void start(String line) {
        String[] words = line.split(" ");
        // The library waits differently on the two kinds of threads.
        Thread.Builder builder = ThreadLocalRandom.current().nextBoolean()
                ? Thread.ofVirtual() : Thread.ofPlatform().daemon();
        Thread thread = builder.unstarted(() -> {
            System.out.println(words[0] + " " + reply(words));
            requests.remove(words[0]);
        });
        requests.put(words[0], thread);
        thread.start();
    }

    private Object reply(String[] words) {
        try {
            return perform(words);
        } catch (InterruptedException _) {
            return "cancelled";
        } catch (LockLostException _) {
            return "lost";
        } catch (ClosedException _) {
            return "closed";
        } catch (LeaseholdException e) {
            return REFUSALS.getOrDefault(e.code(), e.toString());
        } catch (RuntimeException | Error e) {
            return e;
        }
    }

    private Object perform(String[] words) throws InterruptedException {
        String id = words[0];
        String target = words[2];
        switch (words[1]) {
            case "connect" -> clients.put(id, connect(words));
            case "lock" -> {
                locks.put(id, clients.get(target).lock(words[3]));
                return locks.get(id).token();
            }
            case "observe" -> {
                return observe(clients.get(target), words[3], Long.parseLong(words[4]));
            }
            case "check" -> {
                long remaining = locks.get(target).remainingNanos();
                locks.get(target).check();
                return remaining;
            }
            case "work" -> work(locks.get(target));
            case "release" -> locks.remove(target).close();
            case "cancel" -> {
                if (requests.get(target) instanceof Thread thread) {
                    thread.interrupt();
                }
            }
            case "close" -> clients.get(target).close();
            default -> throw new IllegalArgumentException("unknown request");
        }
        return "ok";
    }

    private static Client connect(String[] words) throws InterruptedException {
        var ttl = Duration.ofMillis(Long.parseLong(words[3]));
        var builder = Client.builder().address(words[2]).ttl(ttl);
        if (words.length > 4) {
            builder = builder.accessTokenFile(Path.of(words[4])).ca(Path.of(words[5]));
        }
        return builder.connect();
    }

    private static long observe(Client client, String key, long after) throws InterruptedException {
        try (var watch = client.observe(key)) {
            while (true) {
                if (watch.take() instanceof Leadership.Leader leader && leader.token() > after) {
                    return leader.token();
                }
            }
        }
    }

    private static void work(Lock lock) {
        lock.interruptOnLoss();
        try {
            Thread.sleep(Duration.ofDays(1));
        } catch (InterruptedException _) {
            lock.check();
        }
    }
}
