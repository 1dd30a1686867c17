package leasehold;

import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;

/** Watches and elections. */
final class WatchTest extends Suite {
    public void observesAnElection() throws Exception {
        var watch = other.observe(key);
        equal(new Leadership.Vacant(), watch.take());
        check(watch.poll(Duration.ofNanos(1)).isEmpty());
        try (var lock = client.lead(key, "a:1")) {
            equal(new Leadership.Leader("a:1", lock.token(), "tester"), watch.take());
        }
        equal(new Leadership.Vacant(), watch.take());
        var reader = start(watch::take);
        awaitParked(reader);
        watch.close();
        fails(ClosedException.class, reader::get);
        fails(ClosedException.class, watch::take);
    }

    public void pausesForASlowReaderAndMissesNothing() throws Exception {
        try (var watch = other.watch(key)) {
            eventually(() -> watch.take().cursor().isPresent());
            var locks = IntStream.range(0, Watch.BACKLOG * 3 / 2)
                    .mapToObj(i -> client.lockAsync(key + i)).toList().stream()
                    .map(CompletableFuture::join).sorted(Comparator.comparing(Lock::token))
                    .toList();
            eventually(() -> watch.backlog.get() >= Watch.BACKLOG);
            locks.getFirst().close();
            equal(Watch.BACKLOG, watch.backlog.get());
            Change held = null;
            for (Lock lock : locks) {
                held = nextOfAKey(watch);
                equal(List.of(Change.Kind.HELD, lock.token()), List.of(held.kind(), held.token()));
            }
            Change ended = nextOfAKey(watch);
            equal(Change.Kind.ENDED, ended.kind());
            equal(ended, nextOfAKey(client.watch(key, held.cursor().orElseThrow())));
        }
    }

    private static Change nextOfAKey(Watch<Change> watch) throws InterruptedException {
        Change change = watch.take();
        return change.key().isEmpty() ? nextOfAKey(watch) : change;
    }
}
