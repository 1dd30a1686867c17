package leasehold;

import java.util.concurrent.CompletableFuture;

/**
 * Loses an imaginary lock, once for each class loader.
 *
 * <p>The JVM loads and links code at its first use, which needs heap. The first real loss must not
 * depend on that. And a class whose initialisation runs out of heap stays unusable forever.
 */
final class Rehearsal {
    private static volatile boolean isDone;

    private Rehearsal() {}

    /** Interrupts the calling thread meanwhile. */
    static void runOnce(Client client) throws InterruptedException {
        if (isDone) {
            return;
        }
        var lock = new Lock(client, "", false, () -> {});
        var future = new AsyncCall<Lock>();
        var heard = CompletableFuture.allOf(lock.whenLost(), future.thenAccept(it -> {}));
        future.deliver(lock);
        lock.interruptOnLoss().receive(new Event(Event.LOST, ErrorCode.EXPIRED));
        heard.join();
        try {
            lock.run(it -> {});
        } catch (LockLostException expected) {
            Hold.wasCutShort(expected);
        }
        Failure.isLoss(0);
        Change.Kind.values();
        isDone = true;
    }
}
