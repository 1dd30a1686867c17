package leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.HashSet;
import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import leasehold.ClientBuilder;
import leasehold.Lock;
import leasehold.PendingClient;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.support.locks.DistributedLock;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.util.Assert;

/**
 * A registry of locks in a Leasehold cluster. Its client renews each lock until it is unlocked.
 *
 * <pre>{@code
 * new LeaseholdLockRegistry(Client.builder(), "billing/")
 * }</pre>
 */
public final class LeaseholdLockRegistry implements ExpirableLockRegistry<DistributedLock>,
        RenewableLockRegistry<DistributedLock>, AutoCloseable {
    private static final Log LOG = LogFactory.getLog(LeaseholdLockRegistry.class);
    private static final int KEY_BYTES_MAX = 512;

    final Entries entries = new Entries();

    private final String prefix;
    private final PendingClient client;
    private final Set<Lock> holds = new HashSet<>();
    private boolean isClosed;

    /**
     * Connects to the cluster. If no node answers within the builder's {@code connectTimeout}, this
     * logs a warning and returns, and the client keeps trying in the background.
     *
     * @param settings the address, credentials and TTL of the registry's own client
     * @param prefix comes before each lock's name in its key, such as {@code "billing/"}
     * @throws IllegalArgumentException if a setting is invalid
     * @throws leasehold.LeaseholdException if a node refuses the client
     * @throws InterruptedException if the thread is interrupted
     */
    public LeaseholdLockRegistry(ClientBuilder settings, String prefix)
            throws InterruptedException {
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        client = settings.connectOrKeepTrying();
        client.failure().ifPresent(
                e -> LOG.warn("Connecting to Leasehold in the background: " + e.getMessage()));
    }

    /**
     * {@return the lock of a name} A name that is too long for a key is replaced by its hash.
     *
     * @param name a string
     */
    @Override
    public LeaseholdLock obtain(Object name) {
        Assert.isInstanceOf(String.class, name, "the name of a lock must be a String");
        return obtainWithValue((String) name, "");
    }

    /**
     * Only checks that the calling thread still holds the lock, because the client renews it.
     *
     * @throws IllegalMonitorStateException if the thread has not locked it
     * @throws IllegalStateException if the lock was lost
     */
    @Override
    public void renewLock(Object name) {
        Lock hold = obtain(name).hold();
        Assert.state(hold.isHeld(), () -> "the lock \"" + hold.key() + "\" was lost");
    }

    /** The same as {@link #renewLock(Object)}. All locks have the client's TTL. */
    @Override
    public void renewLock(Object name, Duration ttl) {
        renewLock(name);
    }

    /** Does nothing, because the registry keeps nothing for unused locks. */
    @Override
    public void expireUnusedOlderThan(long age) {}

    /**
     * Refuses further locks. Threads that are still working keep theirs, and the last one to unlock
     * closes the client.
     */
    @Override
    public void close() {
        synchronized (holds) {
            isClosed = true;
        }
        closeClientIfUnused();
    }

    LeaseholdLock obtainWithValue(String name, String value) {
        String key = key(name);
        return new LeaseholdLock(this, key, client.request(key).value(value));
    }

    /** Keeps the client open until the new hold is {@linkplain #release released}. */
    Lock register(Lock hold) {
        synchronized (holds) {
            if (!isClosed) {
                holds.add(hold);
                return hold;
            }
        }
        hold.closeAsync();
        throw new CannotAcquireLockException(
                "cannot lock \"" + hold.key() + "\": the registry is closed");
    }

    /** Throws {@link leasehold.LockLostException} if the hold had been lost. */
    void release(Lock hold) {
        try {
            hold.close();
        } finally {
            synchronized (holds) {
                holds.remove(hold);
            }
            closeClientIfUnused();
        }
    }

    private void closeClientIfUnused() {
        synchronized (holds) {
            if (!isClosed || !holds.isEmpty()) {
                return;
            }
        }
        client.close();
    }

    private String key(String name) {
        String key = prefix + name;
        boolean fits = key.getBytes(UTF_8).length <= KEY_BYTES_MAX;
        return fits ? key : prefix + UUID.nameUUIDFromBytes(name.getBytes(UTF_8));
    }
}
