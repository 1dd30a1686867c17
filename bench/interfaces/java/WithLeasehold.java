import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import leasehold.Change;
import leasehold.Client;
import leasehold.Lock;
import leasehold.LockRequest;

/** The jobs through the Java library. The argument is {@code threads} or {@code futures}. */
record WithLeasehold(Client client) {
    public static void main(String[] args) throws Exception {
        try (var client = Client.builder().ttl(Duration.ofSeconds(Jobs.TTL_SECONDS)).connect()) {
            var it = new WithLeasehold(client);
            if (args[0].equals("threads")) {
                var features = Set.of("lock", "queue", "get", "list", "value", "min-hold", "watch");
                Jobs.serve(features, Jobs.onThreads(it::task));
            } else {
                Jobs.serve(Set.of("lock", "queue", "get", "list", "value", "min-hold"), it::taskAsync);
            }
        }
    }

    private LockRequest request(Jobs.Job job, String key, int step) {
        return switch (job.feature()) {
            case "min-hold" ->
                    client.request(key + "/" + step).minHold(Duration.ofSeconds(Jobs.MIN_HOLD_SECONDS));
            case "watch" -> client.request(key + "/" + step);
            default -> client.request(key);
        };
    }

    private int task(Jobs.Job job, String key) throws InterruptedException {
        int items = 0;
        try (var held = job.feature().equals("value") ? client.lock(key) : null;
                var watch = job.feature().equals("watch") ? client.watch(key + "/") : null) {
            for (int step = 0; step < job.steps(); step++) {
                items += switch (job.feature()) {
                    case "get" -> client.get(key).holders().size();
                    case "list" -> client.list(key).size();
                    case "value" -> {
                        held.setValue(job.value());
                        yield 1;
                    }
                    default -> {
                        Lock lock = request(job, key, step).acquire();
                        while (watch != null && watch.take().kind() != Change.Kind.HELD) {
                            lock.check();
                        }
                        lock.close();
                        yield 1;
                    }
                };
            }
        }
        return items;
    }

    private CompletableFuture<Integer> taskAsync(Jobs.Job job, String key) {
        if (!job.feature().equals("value")) {
            return Jobs.chain(job, step -> stepAsync(job, key, step));
        }
        return client.lockAsync(key).thenCompose(held ->
                Jobs.chain(job, step -> held.setValueAsync(job.value()).thenApply(done -> 1))
                        .thenCompose(items -> held.closeAsync().thenApply(done -> items)));
    }

    private CompletableFuture<Integer> stepAsync(Jobs.Job job, String key, int step) {
        return switch (job.feature()) {
            case "get" -> client.getAsync(key).thenApply(read -> read.holders().size());
            case "list" -> client.listAsync(key).thenApply(keys -> keys.size());
            default -> request(job, key, step).acquireAsync().thenCompose(Lock::closeAsync).thenApply(it -> 1);
        };
    }
}
