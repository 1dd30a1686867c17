import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;

/** The jobs through jetcd. The argument is {@code threads} or {@code futures}. */
record WithEtcd(Client client, KV kv, long lease) {
    private static final int DAY_SECONDS = 86_400;

    public static void main(String[] args) throws Exception {
        var client = Client.builder().endpoints("https://" + System.getenv("ETCD")).authority("127.0.0.1")
                .maxInboundMessageSize(Integer.MAX_VALUE)
                .sslContext(tls -> tls.trustManager(file("CA")).keyManager(file("CERT"), file("CERT_KEY")))
                .build();
        var it = new WithEtcd(client, client.getKVClient(), client.getLeaseClient().grant(DAY_SECONDS).get().getID());
        var features = Set.of("lock", "queue", "get", "list", "value", "min-hold", "watch");
        if (args[0].equals("threads")) {
            Jobs.serve(features, Jobs.onThreads(it::task));
        } else {
            Jobs.serve(Set.of("lock", "queue", "get", "list", "value", "min-hold"), it::taskAsync);
        }
        System.exit(0);
    }

    private static File file(String name) {
        return new File(System.getenv("LEASEHOLD_" + name));
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    /** A queue has one place for each lease. */
    private CompletableFuture<WithEtcd> forTask(Jobs.Job job) {
        return job.feature().equals("queue") ? withLease(4 * Jobs.TTL_SECONDS) : CompletableFuture.completedFuture(this);
    }

    private CompletableFuture<WithEtcd> withLease(int seconds) {
        return client.getLeaseClient().grant(seconds).thenApply(own -> new WithEtcd(client, kv, own.getID()));
    }

    private PutOption leased() {
        return PutOption.builder().withLeaseId(lease).build();
    }

    private CompletableFuture<Integer> acquire(String key) {
        return kv.txn().If(new Cmp(bytes(key), Cmp.Op.EQUAL, CmpTarget.createRevision(0)))
                .Then(Op.put(bytes(key), ByteSequence.EMPTY, leased()))
                .commit().thenApply(done -> done.isSucceeded() ? 1 : 0);
    }

    private CompletableFuture<Integer> step(Jobs.Job job, String key, int step) {
        return switch (job.feature()) {
            case "get" -> kv.get(bytes(key)).thenApply(read -> read.getKvs().size());
            case "list" -> kv.get(bytes(key), GetOption.builder().isPrefix(true).build())
                    .thenApply(read -> read.getKvs().size());
            case "value" -> kv.put(bytes(key), ByteSequence.from(job.value()), leased()).thenApply(done -> 1);
            case "min-hold" -> withLease(Jobs.MIN_HOLD_SECONDS).thenCompose(own -> own.acquire(key + "/" + step));
            case "queue" -> client.getLockClient().lock(bytes(key), lease)
                    .thenCompose(lock -> client.getLockClient().unlock(lock.getKey())).thenApply(done -> 1);
            default -> acquire(key).thenCompose(taken -> kv.delete(bytes(key)).thenApply(done -> taken));
        };
    }

    private CompletableFuture<Integer> taskAsync(Jobs.Job job, String key) {
        if (!job.feature().equals("value")) {
            return forTask(job).thenCompose(own -> Jobs.chain(job, step -> own.step(job, key, step)));
        }
        return acquire(key).thenCompose(taken -> Jobs.chain(job, step -> step(job, key, step)))
                .thenCompose(items -> kv.delete(bytes(key)).thenApply(done -> items));
    }

    private int task(Jobs.Job job, String key) throws Exception {
        if (job.feature().equals("watch")) {
            return watch(job, key);
        }
        WithEtcd own = forTask(job).get();
        boolean holds = job.feature().equals("value") && acquire(key).get() == 1;
        int items = 0;
        for (int step = 0; step < job.steps(); step++) {
            items += own.step(job, key, step).get();
        }
        if (holds) {
            kv.delete(bytes(key)).get();
        }
        return items;
    }

    private int watch(Jobs.Job job, String key) throws Exception {
        var news = new Semaphore(0);
        var watcher = client.getWatchClient().watch(bytes(key), WatchOption.builder().withCreateNotify(true).build(), it -> {
            if (it.isCreatedNotify() || it.getEvents().stream().anyMatch(one -> one.getEventType() == WatchEvent.EventType.PUT)) {
                news.release();
            }
        });
        int items = 0;
        news.acquire();
        for (int step = 0; step < job.steps(); step++) {
            items += acquire(key).get();
            news.acquire();
            kv.delete(bytes(key)).get();
        }
        watcher.close();
        return items;
    }
}
