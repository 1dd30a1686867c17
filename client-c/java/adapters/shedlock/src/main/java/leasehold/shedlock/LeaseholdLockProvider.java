package leasehold.shedlock;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import leasehold.ClientBuilder;
import leasehold.ErrorCode;
import leasehold.LeaseholdException;
import leasehold.Lock;
import leasehold.PendingClient;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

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
 *
 * <p>{@code lockAtLeastFor} counts from the grant, and {@code LockExtender} cannot shorten it. The
 * cluster keeps it if it is from 1 second to a day; a higher {@code election-max-ms} raises that lower
 * limit. Only this process keeps a shorter one, or one from {@code LockExtender}. That ends early if
 * the process crashes or stops, or if an outage outlasts the TTL.
 */
public final class LeaseholdLockProvider implements ExtensibleLockProvider, AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(LeaseholdLockProvider.class);
    private static final String AT_LEAST_SUFFIX = "#at-least";
    private static final Duration MIN_HOLD_MIN = Duration.ofSeconds(1);
    /** A cluster refuses a minimum hold up to this length only if it is below its shortest TTL. */
    private static final Duration TTL_MAX = Duration.ofMinutes(10);

    private final String prefix;
    private final PendingClient client;
    private final Jobs jobs;

    /**
     * Connects to the cluster. If no node answers within the builder's {@code connectTimeout}, this
     * logs a warning and returns, and the client keeps trying in the background.
     *
     * @param settings the address, credentials and TTL of the provider's own client
     * @param prefix comes before each lock's name in its key, such as {@code "billing/"}
     * @throws IllegalArgumentException if a setting is invalid
     * @throws leasehold.LeaseholdException if a node refuses the client
     * @throws InterruptedException if the thread is interrupted
     */
    public LeaseholdLockProvider(ClientBuilder settings, String prefix)
            throws InterruptedException {
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        client = settings.connectOrKeepTrying();
        client.failure().ifPresent(
                e -> LOG.warn("Connecting to Leasehold in the background: " + e.getMessage()));
        jobs = new Jobs(client);
    }

    /**
     * Takes the lock if it is free.
     *
     * @throws LockException if the cluster is unavailable or refuses the request, if the thread is
     *     interrupted, or if the provider is closed
     * @throws IllegalArgumentException if the cluster cannot keep {@code lockAtLeastFor}, or if the
     *     key has more than 512 bytes, including the prefix and {@code #at-least}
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
        Lock hold = client.request(key).tryAcquire().orElse(null);
        if (hold == null) {
            return Optional.empty();
        }
        Duration minHold;
        try {
            minHold = takeMinHold(key + AT_LEAST_SUFFIX, atLeast).orElse(null);
            if (minHold == null) {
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

    /**
     * Returns the time that the cluster keeps, or nothing if an earlier run's is not over. That is
     * all of {@code wanted}, or none if it is shorter than any TTL: no restart is so quick.
     */
    private Optional<Duration> takeMinHold(String key, Duration wanted) throws InterruptedException {
        Duration minHold = wanted.compareTo(MIN_HOLD_MIN) < 0 ? Duration.ZERO : wanted;
        try {
            Optional<Lock> hold = client.request(key).minHold(minHold).tryAcquire();
            hold.ifPresent(Lock::close);
            return hold.map(taken -> minHold);
        } catch (IllegalArgumentException e) {
            boolean isOutOfRange = e.getCause() instanceof LeaseholdException cause
                    && cause.code() == ErrorCode.TTL_OUT_OF_RANGE;
            boolean isTooShort = isOutOfRange && minHold.isPositive() && minHold.compareTo(TTL_MAX) <= 0;
            if (!isTooShort) {
                throw e;
            }
            return takeMinHold(key, Duration.ZERO);
        }
    }
}
