package leasehold.spring;

import java.util.concurrent.CountDownLatch;
import leasehold.Lock;
import org.springframework.integration.leader.Context;

/**
 * One period of leadership. A {@link LeaseholdLeaderInitiator} passes it to its candidate and its
 * events as their {@link Context}. It stays over even if the candidate is elected again.
 */
public final class Term implements Context {
    private final String role;
    private final Lock hold;
    private final Thread leader = Thread.currentThread();
    private final CountDownLatch ended = new CountDownLatch(1);

    Term(String role, Lock hold) {
        this.role = role;
        this.hold = hold;
    }

    /** {@return the fencing token, which rises with each term of the role} */
    public long token() {
        return hold.token();
    }

    /** Reads the clock, so the answer is right even straight after a long pause. */
    @Override
    public boolean isLeader() {
        return ended.getCount() > 0 && hold.isHeld();
    }

    /** Ends the term. The first call interrupts the initiator's thread. */
    @Override
    public synchronized void yield() {
        if (ended.getCount() > 0) {
            ended.countDown();
            leader.interrupt();
        }
    }

    @Override
    public String getRole() {
        return role;
    }

    @Override
    public String toString() {
        return "Term[role=" + role + ", token=" + token() + "]";
    }

    void awaitEnd() throws InterruptedException {
        ended.await();
    }

    /** Ends the term on the initiator's thread, so that no interrupt disturbs the revocation. */
    synchronized void finish() {
        ended.countDown();
        Thread.interrupted();
    }
}
