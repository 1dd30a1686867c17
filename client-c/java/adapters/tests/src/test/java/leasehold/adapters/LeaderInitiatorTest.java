package leasehold.adapters;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import leasehold.spring.LeaseholdLeaderInitiator;
import leasehold.spring.LeaseholdLockRegistry;
import leasehold.spring.Term;
import leasehold.testing.TestNode;
import org.junit.jupiter.api.Test;
import org.springframework.integration.leader.AbstractCandidate;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.leader.event.OnRevokedEvent;

class LeaderInitiatorTest extends Fixture {
    /** Leads inside {@code onGranted}, as Spring allows. */
    private final class Busy extends AbstractCandidate {
        final BlockingQueue<Term> terms = new LinkedBlockingQueue<>();
        final BlockingQueue<String> revocations = new LinkedBlockingQueue<>();

        @Override
        public void onGranted(Context context) throws InterruptedException {
            terms.add((Term) context);
            Thread.sleep(LONG.toMillis());
        }

        @Override
        public void onRevoked(Context context) {
            try {
                revocations.add(isTaken(getRole()) ? "before the release" : "without the lock");
            } catch (InterruptedException e) {
                revocations.add("interrupted");
            }
        }
    }

    /** Ignores interrupts inside {@code onGranted}, as a JDBC call does. */
    private static final class Deaf extends DefaultCandidate {
        final CompletableFuture<Context> term = new CompletableFuture<>();
        final CompletableFuture<Void> mayReturn = new CompletableFuture<>();

        @Override
        public void onGranted(Context context) {
            term.complete(context);
            mayReturn.join();
        }
    }

    private final Busy candidate = new Busy();

    @Test
    void aLeaderIsRevokedBeforeItGivesItsLockUp() throws Exception {
        try (var registry = new LeaseholdLockRegistry(settings(node), prefix)) {
            var initiator = new LeaseholdLeaderInitiator(registry, candidate);
            Context context = initiator.getContext();
            initiator.start();
            Term first = candidate.terms.take();
            var holder = observer.get(prefix + "leader").holders().get(0);
            assertEquals(candidate.getId(), holder.value());
            context.yield();
            assertEquals("before the release", candidate.revocations.take());
            assertTrue(candidate.terms.take().token() > first.token());
            assertTrue(context.isLeader());
            assertFalse(first.isLeader());
            initiator.stop();
            assertEquals("before the release", candidate.revocations.poll());
            assertFalse(context.isLeader() || isTaken("leader"));
        }
    }

    @Test
    void aTermThatEndsInsideOnGrantedIsNotAnnouncedAndExcludesOtherThreads() throws Exception {
        try (var registry = new LeaseholdLockRegistry(settings(node), prefix)) {
            var deaf = new Deaf();
            var initiator = new LeaseholdLeaderInitiator(registry, deaf);
            var events = new LinkedBlockingQueue<Object>();
            initiator.setApplicationEventPublisher(events::add);
            initiator.start();
            Context term = deaf.term.get();
            node.lose(prefix + "leader");
            eventually(() -> !term.isLeader() && !isTaken("leader"));
            boolean hasEntered = registry.obtain("leader").tryLock();
            deaf.mayReturn.complete(null);
            assertInstanceOf(OnRevokedEvent.class, events.take());
            assertFalse(hasEntered);
            initiator.stop();
        }
    }

    @Test
    void aCandidateThatYieldsAtOncePausesBetweenTerms() throws Exception {
        var grantNanos = new LinkedBlockingQueue<Long>();
        var unwilling = new DefaultCandidate() {
            @Override
            public void onGranted(Context context) {
                grantNanos.add(System.nanoTime());
                context.yield();
            }
        };
        try (var registry = new LeaseholdLockRegistry(settings(node), prefix)) {
            var initiator = new LeaseholdLeaderInitiator(registry, unwilling);
            initiator.start();
            try {
                long previous = grantNanos.take();
                for (int term = 0; term < 20; term++) {
                    long next = grantNanos.take();
                    assertTrue(next - previous >= TimeUnit.MILLISECONDS.toNanos(50));
                    previous = next;
                }
            } finally {
                initiator.stop();
            }
        }
    }

    @Test
    void aStoppedCandidateLeavesTheQueue() throws Exception {
        observer.lock(prefix + "leader");
        try (var registry = new LeaseholdLockRegistry(settings(node), prefix)) {
            var initiator = new LeaseholdLeaderInitiator(registry, candidate);
            initiator.start();
            eventually(() -> observer.get(prefix + "leader").waitersTotal() == 1);
            initiator.stop();
            eventually(() -> observer.get(prefix + "leader").waitersTotal() == 0);
            assertTrue(candidate.terms.isEmpty() && candidate.revocations.isEmpty());
        }
    }

    @Test
    void anOutageInterruptsAndRevokesTheLeader() throws Exception {
        var doomed = TestNode.start();
        try (var registry = new LeaseholdLockRegistry(settings(doomed), prefix)) {
            var initiator = new LeaseholdLeaderInitiator(registry, candidate);
            initiator.start();
            Term term = candidate.terms.take();
            doomed.close();
            assertEquals("without the lock", candidate.revocations.take());
            assertFalse(term.isLeader());
            initiator.stop();
        }
    }
}
