package leasehold;

/**
 * The functions of {@code leasehold.h}, through {@code shim.c}. {@link Library#load} links them.
 *
 * <p>A method that returns an {@code int} returns an error code, and needs no heap. The others
 * throw if they fail. Text is in UTF-8, and times are in milliseconds. The C library rejects stale
 * handles, so no race can crash the JVM.
 */
final class Native {
    static final long FOREVER = -1;

    private Native() {}

    /** Loads the C library. Returns why it cannot be used, or null. */
    static native byte[] link(byte[] file);

    /** Returns the path of a library of this process whose path contains a text, or null. */
    static native byte[] findLoaded(byte[] part);

    /** The address may be null. Each setting ends with a byte 0. */
    static native long open(byte[] address, byte[] settings, long timeout);

    static native long openPool(long client, long ttl);

    static native int keepAlive(long client, long period);

    static native void placeThread(long client);

    static native int close(long client, long timeout);

    static native byte[] describe(int code);

    static native long begin(long pool, byte[] key, long wait, boolean shared, int permits,
            int capacity, byte[] value, long lockDelay, long minHold, long progressTimeout,
            boolean releaseRequests, long receiver);

    /** Returns false if the request still waits, or if another thread has taken its failure. */
    static native boolean await(long lock, byte[] key, long timeout);

    /** Returns 0 for a lock that is not known to be lost. */
    static native int lossCode(long lock);

    static native int release(long lock, long timeout);

    static native int abandon(long lock);

    static native void noteFailure(long lock, boolean isCertain);

    static native long remainingNanos(long lock);

    static native void outlastClose(long lock);

    static native void progress(long lock);

    static native long token(long lock);

    static native long floor(long lock);

    static native boolean wanted(long lock);

    // These return the handle of a call.

    static native long beginRelease(long lock, long receiver);

    static native long beginSetValue(long lock, byte[] key, byte[] value, long receiver);

    static native long beginSlots(long lock, byte[] key, long receiver);

    static native long beginGet(long client, byte[] key, long receiver);

    static native long beginList(long client, byte[] prefix, long receiver);

    /** Returns the address of the answer, which is valid until {@link #endCall}, or 0 if there is none yet. */
    static native long awaitCall(long call, byte[] key, long timeout);

    /** Ends a call that has an answer. */
    static native int callCode(long call);

    static native int endCall(long call);

    static native char[] readSlots(long answer);

    static native void readKeys(long answer, Object listing);

    static native long join(long client, byte[] name, int partitions, long ttl, long grace,
            long lockDelay, long progressTimeout, boolean isIndependent, long receiver);

    static native int restart(long partition);

    static native int leave(long group);

    static native long observe(long client, byte[] key, long receiver);

    static native long watch(long client, byte[] prefix, byte[] cursor, long receiver);

    static native int endWatch(long watch);

    /** If the dispatcher throws, the remaining events of this call are dropped. */
    static native void dispatch(long client, long timeout, Object dispatcher);

    // The address of an event is valid only during its delivery.

    static native byte[] eventKey(long address);

    static native byte[] eventValue(long address);

    static native byte[] eventLabel(long address);

    static native byte[] eventCursor(long address);

    /** Called by the shim. The key may be null. */
    private static void fail(int code, int applied, byte[] text, byte[] key) {
        throw new Failure(code, Text.decode(text), applied)
                .toException(key == null ? null : Text.decode(key));
    }
}
