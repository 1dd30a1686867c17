import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadLocalRandom;
import leasehold.*;

/** Calls the Java library as its input says. See tests/library/languages/driver.rs. */
final class Driver {
    private static final Map<Integer, String> CODES =
            Map.of(112, "identity_refused", 113, "permission_denied");
    private static final Map<Class<?>, String> CLASSES = Map.of(
            LockLostException.class, "lost", ClosedException.class, "closed",
            TimedOutException.class, "taken", UnavailableException.class, "away");
    private static final ThreadFactory VIRTUAL = Thread.ofVirtual().factory();

    private record Request(String id, String verb, String target, Map<String, String> options) {
        static Request parse(String line) {
            String[] words = line.split(" +");
            var options = new HashMap<String, String>();
            for (int i = 3; i < words.length; i++) {
                String[] option = words[i].split("=", 2);
                options.put(option[0], option[1]);
            }
            return new Request(words[0], words[1], words[2], options);
        }

        Optional<Duration> duration(String name) {
            var millis = Optional.ofNullable(options.get(name)).map(Long::valueOf);
            return millis.map(Duration::ofMillis);
        }
    }

    /** A lock or a partition, and how to release it. */
    private record Held(Hold hold, Runnable release) {}

    // By the id of the request that created them.
    private final Map<String, Client> clients = new ConcurrentHashMap<>();
    private final Map<String, Held> holds = new ConcurrentHashMap<>();
    private final Map<String, BlockingQueue<Held>> groups = new ConcurrentHashMap<>();
    private final Map<String, Runnable> cancels = new ConcurrentHashMap<>();

    public static void main(String[] arguments) {
        var input = new BufferedReader(new InputStreamReader(System.in));
        input.lines().map(Request::parse).forEach(new Driver()::start);
        System.exit(0);
    }

    private void start(Request request) {
        // The library may wait differently on the two kinds of threads.
        ThreadFactory factory = ThreadLocalRandom.current().nextBoolean() ? VIRTUAL : Thread::new;
        Thread thread = factory.newThread(() -> {
            System.out.println(request.id + " " + reply(request));
            cancels.remove(request.id);
        });
        cancels.put(request.id, thread::interrupt);
        thread.start();
    }

    private Object reply(Request request) {
        try {
            return perform(request);
        } catch (InterruptedException e) {
            return "cancelled";
        } catch (LeaseholdException e) {
            return CODES.getOrDefault(e.code(), CLASSES.getOrDefault(e.getClass(), e.toString()));
        } catch (ExecutionException | RuntimeException | Error e) {
            return e;
        }
    }

    private Object perform(Request request) throws ExecutionException, InterruptedException {
        Client client = clients.get(request.target);
        Held held = holds.get(request.target);
        switch (request.verb) {
            case "connect" -> clients.put(request.id, connect(request));
            case "lock" -> {
                Lock lock = lock(client, request);
                holds.put(request.id, new Held(lock, lock::close));
                return lock.token();
            }
            case "get" -> {
                var holders = client.get(request.options.get("key")).holders();
                return holders.isEmpty() ? 0 : holders.get(0).token();
            }
            case "observe" -> {
                return observe(client, request);
            }
            case "join" -> join(client, request);
            case "next" -> {
                Held next = partitionsOf(request.target).take();
                holds.put(request.id, next);
                return next.hold.token() + " " + ((Partition) next.hold).number();
            }
            case "check" -> {
                long remaining = held.hold.remainingNanos();
                held.hold.check();
                return remaining;
            }
            case "progress" -> held.hold.progress();
            case "work" -> {
                return work(held.hold);
            }
            case "release" -> holds.remove(request.target).release.run();
            case "cancel" -> cancels.getOrDefault(request.target, () -> {}).run();
            case "close" -> client.close();
            default -> throw new IllegalArgumentException("unknown request");
        }
        return "ok";
    }

    private static Client connect(Request request) throws InterruptedException {
        var builder = Client.builder().address(request.target).ttl(request.duration("ttl").get());
        if (request.options.containsKey("ca")) {
            builder = builder.ca(Path.of(request.options.get("ca")))
                    .accessTokenFile(Path.of(request.options.get("access-token-file")));
        }
        return builder.connect();
    }

    private static Lock lock(Client client, Request request) throws InterruptedException {
        LockRequest lock = client.request(request.options.get("key"));
        lock = request.duration("wait").map(lock::timeout).orElse(lock);
        lock = request.duration("progress").map(lock::progressTimeout).orElse(lock);
        return (request.options.containsKey("shared") ? lock.shared() : lock).acquire();
    }

    private static long observe(Client client, Request request) throws InterruptedException {
        long after = Long.parseLong(request.options.get("after"));
        try (var watch = client.observe(request.options.get("key"))) {
            while (true) {
                if (watch.take() instanceof Leadership.Leader leader && leader.token() > after) {
                    return leader.token();
                }
            }
        }
    }

    private void join(Client client, Request request)
            throws ExecutionException, InterruptedException {
        int count = Integer.parseInt(request.options.get("partitions"));
        Group group = client.group(request.options.get("key"), count);
        request.duration("progress").ifPresent(group::progressTimeout);
        if (request.options.containsKey("independent")) {
            group.independent();
        }
        cancels.put(request.id, group::close);
        group.run(partition -> {
            var released = new CountDownLatch(1);
            partitionsOf(request.id).add(new Held(partition, released::countDown));
            released.await();
        });
    }

    private BlockingQueue<Held> partitionsOf(String group) {
        return groups.computeIfAbsent(group, id -> new LinkedBlockingQueue<>());
    }

    private static String work(Hold hold) throws InterruptedException {
        if (hold instanceof Partition partition) {
            partition.awaitStopping(Duration.ofHours(1));
            return "stopping";
        }
        ((Lock) hold).interruptOnLoss();
        try {
            Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException e) {
            hold.check();
        }
        return "interrupted without a loss";
    }
}
