package leasehold.spring;

import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.Optional;
import java.util.function.Consumer;
import leasehold.Lock;
import leasehold.LockLostException;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.integration.leader.Candidate;

/** The thread of a started initiator, which stands for election until it is stopped. */
final class Campaign {
    private static final Log LOG = LogFactory.getLog(LeaseholdLeaderInitiator.class);
    /** As in Spring's initiator. Without it, a lone candidate that yields at once would spin. */
    private static final Duration PAUSE_AFTER_TERM = Duration.ofMillis(50);
    private static final Duration PAUSE_AFTER_FAILURE = Duration.ofSeconds(5);
    private static final Duration STOP_TIMEOUT = Duration.ofSeconds(10);

    private final Candidate candidate;
    private final Consumer<Term> publishGranted;
    private final Consumer<Term> publishRevoked;
    private final String role;
    private final LeaseholdLock lock;
    private final Thread thread;
    private volatile Term term;
    private volatile boolean isStopped;

    Campaign(LeaseholdLockRegistry registry, Candidate candidate, Consumer<Term> publishGranted,
            Consumer<Term> publishRevoked) {
        this.candidate = candidate;
        this.publishGranted = publishGranted;
        this.publishRevoked = publishRevoked;
        role = candidate.getRole();
        lock = registry.obtainWithValue(role, candidate.getId());
        thread = new Thread(this::run, "leasehold-leader-" + role);
    }

    void start() {
        thread.start();
    }

    Optional<Term> term() {
        return Optional.ofNullable(term).filter(Term::isLeader);
    }

    /** The wait is limited, because a callback may itself be waiting for the application's end. */
    void stop() {
        synchronized (this) {
            isStopped = true;
            if (term == null) {
                thread.interrupt();
            } else {
                term.yield();
            }
        }
        if (Thread.currentThread() == thread) {
            return;
        }
        try {
            thread.join(STOP_TIMEOUT.toMillis());
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        if (thread.isAlive()) {
            LOG.warn("The leader of \"" + role + "\" keeps its lock until its callback returns");
        }
    }

    private void run() {
        while (!isStopped) {
            Duration pause = serveTerm() ? PAUSE_AFTER_TERM : PAUSE_AFTER_FAILURE;
            Thread.interrupted(); // An interrupt that a callback has left must not skip the pause.
            try {
                if (!isStopped) {
                    Thread.sleep(pause.toMillis());
                }
            } catch (InterruptedException e) {
                // The loop's condition decides.
            }
        }
    }

    /** Returns false after a failure. */
    private boolean serveTerm() {
        try {
            lock.lockInterruptibly();
            try {
                lead(lock.hold());
            } finally {
                unlock();
            }
        } catch (InterruptedException e) {
            // The candidate has yielded, or was stopped.
        } catch (LockLostException e) {
            LOG.warn("The leadership of \"" + role + "\" was lost: " + e.getMessage());
        } catch (RuntimeException | Error e) {
            LOG.error("The candidate for \"" + role + "\" has failed", e);
            return false;
        }
        return true;
    }

    /** Reports a loss by its cause, which the failure of a callback cannot be mistaken for. */
    private void unlock() {
        try {
            lock.unlock();
        } catch (ConcurrentModificationException e) {
            throw (LockLostException) e.getCause();
        }
    }

    /** Returns after the revocation, so that no successor starts before it. */
    private void lead(Lock hold) throws InterruptedException {
        var granted = new Term(role, hold);
        synchronized (this) {
            if (isStopped) {
                return;
            }
            term = granted;
        }
        try {
            hold.whenLost().thenRun(granted::yield);
            candidate.onGranted(granted);
            // The event starts the role's endpoints, and the term may have ended in the callback.
            if (granted.isLeader()) {
                publish(publishGranted, granted);
            }
            granted.awaitEnd();
        } finally {
            granted.finish();
            revoke(granted);
        }
    }

    private void revoke(Term ended) {
        try {
            candidate.onRevoked(ended);
        } finally {
            publish(publishRevoked, ended);
            synchronized (this) {
                term = null;
            }
        }
    }

    /** As under Spring's initiator, a failing listener does not end the term. */
    private static void publish(Consumer<Term> publisher, Term term) {
        try {
            publisher.accept(term);
        } catch (RuntimeException | Error e) {
            LOG.warn("A listener has failed on an event of " + term, e);
        }
    }
}
