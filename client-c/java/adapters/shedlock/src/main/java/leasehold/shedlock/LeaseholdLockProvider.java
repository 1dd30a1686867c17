package leasehold.shedlock;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import leasehold.Client;
import leasehold.ClientBuilder;
import leasehold.LeaseholdException;
import leasehold.Lock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * Keeps ShedLock's locks in a Leasehold cluster. A job gets its fencing token from {@link JobLock}.
 *
 * <pre>{@code
 * new LeaseholdLockProvider(Client.builder(), "billing/")
 * }</pre>
 *
 * <p>A job takes two keys. It holds the first while it runs. The second ends in {@code #at-least},
 * and has {@code lockAtLeastFor} as its minimum hold. One key cannot do both, because a minimum
 * hold is also its lock's TTL: a short one would endanger a long job, and a long one would outlast
 * {@code lockAtMostFor} after a crash.
 */
public final class LeaseholdLockProvider implements ExtensibleLockProvider, AutoCloseable {
    private static final String AT_LEAST_SUFFIX = "#at-least";
    private static final Duration MIN_HOLD_MIN = Duration.ofSeconds(1);
    private static final Duration MIN_HOLD_MAX = Duration.ofMinutes(10);

    private final String prefix;
    private final Client client;
    private final Jobs jobs;

    /**
     * Connects to the cluster.
     *
     * @param settings the address, credentials and TTL of the provider's own client
     * @param prefix comes before each lock's name in its key, such as {@code "billing/"}
     * @throws leasehold.UnavailableException if no node answers in time
     * @throws InterruptedException if the thread is interrupted
     */
    public LeaseholdLockProvider(ClientBuilder settings, String prefix)
            throws InterruptedException {
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        client = settings.connect();
        jobs = new Jobs(client);
    }

    /**
     * Takes the lock if it is free.
     *
     * @throws LockException if the cluster is unavailable or refuses the request, if the thread is
     *     interrupted, or if the provider is closed
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        String key = prefix + configuration.getName();
        jobs.begin(key);
        Optional<SimpleLock> lock = Optional.empty();
        try {
            lock = acquire(key, configuration);
            return lock;
        } catch (LeaseholdException e) {
            throw new LockException(e.getMessage(), e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new LockException("interrupted while locking \"" + key + "\"", e);
        } finally {
            if (lock.isEmpty()) {
                jobs.end();
            }
        }
    }

    /**
     * Refuses further locks. Jobs that are still running keep theirs, and the last one to end
     * closes the client.
     */
    @Override
    public void close() {
        jobs.close();
    }

    private Optional<SimpleLock> acquire(String key, LockConfiguration configuration)
            throws InterruptedException {
        Duration atLeast = configuration.getLockAtLeastFor();
        Duration minHold = minHold(atLeast);
        Lock hold = client.request(key).tryAcquire().orElse(null);
        if (hold == null) {
            return Optional.empty();
        }
        try {
            if (!takeMinHold(key + AT_LEAST_SUFFIX, minHold)) {
                hold.close();
                return Optional.empty();
            }
            hold.check();
        } catch (InterruptedException | RuntimeException e) {
            hold.closeAsync();
            throw e;
        }
        Duration keptHere = minHold.equals(atLeast) ? Duration.ZERO : atLeast;
        return Optional.of(JobLock.begin(jobs, hold, configuration.getLockAtMostFor(), keptHere));
    }

    /** Returns false if an earlier run's minimum hold is not over. */
    private boolean takeMinHold(String key, Duration minHold) throws InterruptedException {
        Optional<Lock> hold = client.request(key).minHold(minHold).tryAcquire();
        hold.ifPresent(Lock::close);
        return hold.isPresent();
    }

    /** Returns the part of {@code lockAtLeastFor} that the cluster can enforce by itself. */
    private static Duration minHold(Duration atLeast) {
        if (atLeast.compareTo(MIN_HOLD_MIN) < 0) {
            return Duration.ZERO;
        }
        return atLeast.compareTo(MIN_HOLD_MAX) > 0 ? MIN_HOLD_MAX : atLeast;
    }
}
