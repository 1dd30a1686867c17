package leasehold;

/**
 * Common values of {@link LeaseholdException#code} and {@link Change#code}. The manual lists all
 * codes. They never change their meaning, and are the same in every client.
 */
public final class ErrorCode {
    /** The nodes belong to another cluster, or to several. */
    public static final int WRONG_CLUSTER = 106;
    /** The nodes do not accept the client's access token, or need one. */
    public static final int IDENTITY_REFUSED = 112;
    /** The client's permissions do not allow the request. */
    public static final int PERMISSION_DENIED = 113;
    /** The client has reached a quota. */
    public static final int QUOTA_REACHED = 114;
    /** The nodes accept only encrypted connections. */
    public static final int TLS_REQUIRED = 120;
    /** The nodes accept only clients with a certificate. */
    public static final int CERTIFICATE_REQUIRED = 121;
    /** A certificate has expired, or its CA is not known. */
    public static final int CERTIFICATE_REFUSED = 122;
    /** The cluster does not allow a TTL or a minimum hold of this length. */
    public static final int TTL_OUT_OF_RANGE = 204;
    /** The cluster has ended the lock's lease. */
    public static final int LEASE_DEAD = 300;
    /** Somebody holds the key, and the request does not wait. */
    public static final int HELD = 306;
    /** This client holds the key, and the request does not wait. */
    public static final int ALREADY_HELD = 307;
    /** This client waits for the key, and the request does not wait. */
    public static final int ALREADY_QUEUED = 308;
    /** The lock had been released or lost before. */
    public static final int NOT_OWNER = 309;
    /** The key has too many waiters. */
    public static final int QUEUE_FULL = 310;
    /** The lease ended while the request waited. */
    public static final int LEASE_LOST = 313;
    /** The request was withdrawn. */
    public static final int CANCELLED = 316;
    /** The key stayed taken until the timeout. */
    public static final int TIMED_OUT = 317;
    /** An operator has ended the hold. */
    public static final int HOLD_FORCED = 320;
    /** The semaphore has another capacity, or the group another number of partitions. */
    public static final int LIMIT_MISMATCH = 322;
    /** The key is used as a lock and as a semaphore. */
    public static final int MODE_MISMATCH = 323;
    /** The lock-delay of the last holder is not over. */
    public static final int DELAYED = 326;
    /** No majority of the nodes can be reached. */
    public static final int NO_QUORUM = 401;
    /** The cluster or the client has too much to do. */
    public static final int BUSY = 402;
    /** The request may or may not have taken effect. */
    public static final int OUTCOME_UNKNOWN = 403;
    /** The cluster did not answer in time. */
    public static final int DEADLINE = 408;
    /** No node can be reached. */
    public static final int UNREACHABLE = 409;
    /** An argument is out of range. */
    public static final int BAD_ARGUMENT = 600;
    /** The address or a setting of the client is invalid. */
    public static final int BAD_ADDRESS = 601;
    /** The client or the watch was closed. */
    public static final int BAD_HANDLE = 602;
    /** The system gave no thread or descriptor. */
    public static final int NO_RESOURCES = 607;
    /** The library cannot go on, so all locks of the client are lost. Close the client. */
    public static final int LIBRARY_FAULT = 608;
    /** The lease ran out because no renewal was acknowledged, or no progress was reported. */
    public static final int EXPIRED = 610;
    /** The holder's client was closed. */
    public static final int SESSION_CLOSED = 611;
    /** The work for a partition did not end within its grace period. */
    public static final int GRACE_OVER = 613;

    private ErrorCode() {}
}
