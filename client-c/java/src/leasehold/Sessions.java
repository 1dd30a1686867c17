package leasehold;

import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.SequencedSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * Lends a client's sessions to its requests.
 *
 * <p>A session holds a key only once. So exclusive requests for a key share one session, where they
 * queue in order, and each request for a shared lock or a semaphore gets a different session.
 *
 * <p>A quota may refuse a further session, and the C library then retries silently. So a returned
 * session is first offered to the requests that may be stuck, and idle sessions are closed soon.
 */
final class Sessions {
    /** Below the cluster's 4,096 keys per session, to leave room for unconfirmed releases. */
    private static final int MAX_KEYS = 4000;

    /** A request's right to use a session. */
    static final class Loan {
        final long session;
        private final String key;
        /** Leads to {@code accept} or {@code decline}. Must not block. */
        private final Consumer<Loan> onOffer;
        private long offered;

        private Loan(String key, long session, Consumer<Loan> onOffer) {
            this.key = key;
            this.session = session;
            this.onOffer = onOffer;
        }
    }

    /** The loans of one key. */
    private static final class Usage {
        final Map<Long, Integer> loansBySession = new HashMap<>();
        /** Sessions under which the key was granted, so that no quota refuses them. */
        final Set<Long> admitted = new HashSet<>();
        final SequencedSet<Loan> possiblyStuck = new LinkedHashSet<>();
        long exclusiveSession;
    }

    private final long client;
    private final long ttlMillis;
    private final LinkedHashMap<Long, Integer> keysBySession = new LinkedHashMap<>();
    private final Map<String, Usage> usages = new HashMap<>();
    private boolean keepsOldest = true;
    private boolean isSweepScheduled;

    Sessions(long client, long ttlMillis) {
        this.client = client;
        this.ttlMillis = ttlMillis;
        open(); // Validates the TTL. A session counts against no quota until it is used.
    }

    synchronized Loan borrow(String key, boolean isExclusive, Consumer<Loan> onOffer) {
        Usage usage = usages.computeIfAbsent(key, _ -> new Usage());
        Set<Long> used = usage.loansBySession.keySet();
        if (isExclusive && !used.contains(usage.exclusiveSession)) {
            usage.exclusiveSession = choose(usage, Set.of());
        }
        long session = isExclusive ? usage.exclusiveSession : choose(usage, used);
        if (usage.loansBySession.merge(session, 1, Integer::sum) == 1) {
            keysBySession.merge(session, 1, Integer::sum);
        }
        var loan = new Loan(key, session, onOffer);
        return isExclusive ? loan : track(loan);
    }

    /** Exchanges the loan of a withdrawn request for a loan of the offered session. */
    synchronized Loan accept(Loan loan, Consumer<Loan> onOffer) {
        free(loan.key, loan.session);
        return track(new Loan(loan.key, loan.offered, onOffer));
    }

    /** Passes an offer on, if there is one. */
    synchronized void decline(Loan loan) {
        long offered = loan.offered;
        loan.offered = 0;
        if (offered != 0) {
            passOn(loan.key, offered);
        }
    }

    synchronized void granted(Loan loan) {
        usages.get(loan.key).admitted.add(loan.session);
        usages.get(loan.key).possiblyStuck.remove(loan);
        decline(loan);
    }

    /** Ends the loan of a request that was released or withdrawn. */
    synchronized void giveBack(Loan loan) {
        usages.get(loan.key).possiblyStuck.remove(loan);
        decline(loan);
        passOn(loan.key, loan.session);
    }

    /** From now on, keeps no idle session, because a group needs a session of its own. */
    synchronized void makeRoom() {
        keepsOldest = false;
        sweep();
    }

    /** Returns a session with room for another key, preferably one that is admitted. */
    private long choose(Usage usage, Set<Long> excluded) {
        if (excluded.size() < keysBySession.size()) {
            for (var candidates : List.of(usage.admitted, keysBySession.keySet())) {
                for (Long session : candidates) {
                    if (!excluded.contains(session) && keysBySession.get(session) < MAX_KEYS) {
                        return session;
                    }
                }
            }
        }
        return open();
    }

    private long open() {
        long session = Native.SESSION_OPEN.create(client, ttlMillis);
        keysBySession.put(session, 0);
        return session;
    }

    private Loan track(Loan loan) {
        Usage usage = usages.get(loan.key);
        if (!usage.admitted.contains(loan.session)) {
            usage.possiblyStuck.add(loan);
        }
        return loan;
    }

    private void passOn(String key, long session) {
        Usage usage = usages.get(key);
        if (usage.possiblyStuck.isEmpty() || usage.loansBySession.get(session) > 1) {
            free(key, session);
        } else {
            Loan next = usage.possiblyStuck.removeFirst();
            next.offered = session;
            next.onOffer.accept(next);
        }
    }

    private void free(String key, long session) {
        var loans = usages.get(key).loansBySession;
        if (loans.merge(session, -1, Integer::sum) > 0) {
            return;
        }
        loans.remove(session);
        if (loans.isEmpty()) {
            usages.remove(key);
        }
        keysBySession.merge(session, -1, Integer::sum);
        if (!isSweepScheduled && isSpare(session)) {
            isSweepScheduled = true;
            CompletableFuture.delayedExecutor(1, TimeUnit.SECONDS, Thread::startVirtualThread)
                    .execute(this::sweep);
        }
    }

    private boolean isSpare(long session) {
        return keysBySession.get(session) == 0
                && !(keepsOldest && session == keysBySession.firstEntry().getKey());
    }

    private synchronized void sweep() {
        isSweepScheduled = false;
        for (long session : keysBySession.keySet().stream().filter(this::isSpare).toList()) {
            keysBySession.remove(session);
            Native.SESSION_CLOSE.attempt(session, 0);
        }
        usages.values().forEach(usage -> usage.admitted.retainAll(keysBySession.keySet()));
    }
}
