package leasehold.spring;

import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.context.ApplicationEventPublisherAware;
import org.springframework.context.SmartLifecycle;
import org.springframework.integration.leader.Candidate;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.leader.event.DefaultLeaderEventPublisher;

/**
 * Elects one of the candidates for a role, and publishes Spring's leader events.
 *
 * <p>Unlike Spring's {@code LockRegistryLeaderInitiator}, it does not poll. A loss at once
 * interrupts {@link Candidate#onGranted} and revokes the leadership. A leader that yields or stops
 * is revoked before its lock passes on. Both initiators use the same key for a role.
 *
 * <p>Spring's initiator lets two leaders overlap, because it releases the lock before it revokes the
 * leader. It also notices a loss only at its next heartbeat, within 500 ms, and not while {@code
 * onGranted} runs. Until then its {@code isLeader} stays true, even after a long pause. Under that
 * initiator, get the fencing token from {@code registry.obtain(role).hold()} inside {@code onGranted}.
 *
 * <p>Here, the revocation runs on the same thread as {@code onGranted} and the listeners, so they must
 * return or obey the interrupt. A term that ends inside {@code onGranted} has an {@code OnRevokedEvent},
 * but no {@code OnGrantedEvent}. The initiator campaigns again 50 ms after a yield or a loss. If a
 * callback of the candidate throws, it logs that, releases the lock, and waits 5 seconds.
 */
public final class LeaseholdLeaderInitiator
        implements SmartLifecycle, DisposableBean, ApplicationEventPublisherAware {
    private final LeaseholdLockRegistry registry;
    private final Candidate candidate;
    private final DefaultLeaderEventPublisher events = new DefaultLeaderEventPublisher();
    private final AtomicReference<Campaign> campaign = new AtomicReference<>();
    private boolean isAutoStartup = true;
    private int phase = Integer.MAX_VALUE - 1000; // As in Spring's initiator.

    /**
     * Creates an initiator for the role {@code leader}, which only publishes events.
     *
     * @param registry provides the connection and the prefix of the key
     */
    public LeaseholdLeaderInitiator(LeaseholdLockRegistry registry) {
        this(registry, new DefaultCandidate());
    }

    /**
     * Creates an initiator for a candidate.
     *
     * @param registry provides the connection and the prefix of the key
     * @param candidate its role names the lock, and its id becomes the lock's value
     */
    public LeaseholdLeaderInitiator(LeaseholdLockRegistry registry, Candidate candidate) {
        this.registry = Objects.requireNonNull(registry, "registry");
        this.candidate = Objects.requireNonNull(candidate, "candidate");
    }

    /** {@return the current term with its fencing token, or nothing unless the candidate leads} */
    public Optional<Term> term() {
        return Optional.ofNullable(campaign.get()).flatMap(Campaign::term);
    }

    /** {@return a context that always refers to the current term} */
    public Context getContext() {
        return new Context() {
            @Override
            public boolean isLeader() {
                return term().isPresent();
            }

            @Override
            public void yield() {
                term().ifPresent(Term::yield);
            }

            @Override
            public String getRole() {
                return candidate.getRole();
            }
        };
    }

    @Override
    public void start() {
        String role = candidate.getRole();
        var next = new Campaign(registry, candidate,
                term -> events.publishOnGranted(this, term, role),
                term -> events.publishOnRevoked(this, term, role));
        if (campaign.compareAndSet(null, next)) {
            next.start();
        }
    }

    /** Leaves the election, and waits up to 10 seconds for the revocation and the release. */
    @Override
    public void stop() {
        Optional.ofNullable(campaign.getAndSet(null)).ifPresent(Campaign::stop);
    }

    @Override
    public void destroy() {
        stop();
    }

    @Override
    public boolean isRunning() {
        return campaign.get() != null;
    }

    @Override
    public boolean isAutoStartup() {
        return isAutoStartup;
    }

    /**
     * Sets whether the application context starts this initiator.
     *
     * @param autoStartup the default is true
     */
    public void setAutoStartup(boolean autoStartup) {
        isAutoStartup = autoStartup;
    }

    @Override
    public int getPhase() {
        return phase;
    }

    /**
     * Sets when the application context starts and stops this initiator.
     *
     * @param phase by default, it starts late and stops early
     */
    public void setPhase(int phase) {
        this.phase = phase;
    }

    @Override
    public void setApplicationEventPublisher(ApplicationEventPublisher publisher) {
        events.setApplicationEventPublisher(publisher);
    }
}
