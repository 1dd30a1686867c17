package leasehold;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Watches and elections. */
final class WatchTest extends Fixture {
    @Test
    void observesAnElection() throws Exception {
        var watch = other.observe(key);
        assertEquals(new Leadership.Vacant(), watch.take());
        assertTrue(watch.poll(Duration.ofNanos(1)).isEmpty());
        try (var lock = client.lead(key, "a:1")) {
            assertEquals(new Leadership.Leader("a:1", lock.token(), "tester"), watch.take());
        }
        assertEquals(new Leadership.Vacant(), watch.take());
        var reader = start(watch::take);
        awaitParked(reader);
        watch.close();
        assertThrows(ClosedException.class, reader::get);
        assertThrows(ClosedException.class, watch::take);
    }

    @Test
    void pausesForASlowReaderAndMissesNothing() throws Exception {
        try (var watch = other.watch(key)) {
            eventually(() -> watch.take().cursor().isPresent());
            var locks = IntStream.range(0, Watch.BACKLOG * 3 / 2)
                    .mapToObj(i -> client.lockAsync(key + i)).toList().stream()
                    .map(CompletableFuture::join).sorted(Comparator.comparing(Lock::token))
                    .toList();
            eventually(() -> watch.backlog.get() >= Watch.BACKLOG);
            locks.get(0).close();
            assertEquals(Watch.BACKLOG, watch.backlog.get());
            Change held = null;
            for (Lock lock : locks) {
                held = nextOfAKey(watch);
                assertEquals(List.of(Change.Kind.HELD, lock.token()),
                        List.of(held.kind(), held.token()));
            }
            Change ended = nextOfAKey(watch);
            assertEquals(Change.Kind.ENDED, ended.kind());
            assertEquals(ended, nextOfAKey(client.watch(key, held.cursor().orElseThrow())));
        }
    }

    static Change nextOfAKey(Watch<Change> watch) throws InterruptedException {
        Change change = watch.take();
        return change.key().isEmpty() ? nextOfAKey(watch) : change;
    }
}
