//! All limits of the wire protocol and of the replicated state (G9).

/// Longest key, in bytes of UTF-8. The shortest is 1.
pub const KEY_LEN_MAX: usize = 512;
/// Longest value attached to a hold, in bytes.
pub const VALUE_LEN_MAX: usize = 4096;
/// Longest session label, and longest `who` of a forced release, in bytes.
pub const LABEL_LEN_MAX: usize = 128;
/// Longest reason of a forced release, in bytes.
pub const REASON_LEN_MAX: usize = 256;

/// Shortest lease, in milliseconds.
pub const TTL_MS_MIN: u32 = 1_000;
/// Shortest lease of a cluster for fast failover, in milliseconds.
pub const FAST_TTL_MS_MIN: u32 = 250;
/// Longest lease, in milliseconds.
pub const TTL_MS_MAX: u32 = 600_000;
/// Longest minimum hold, in milliseconds.
pub const MIN_HOLD_MS_MAX: u32 = 86_400_000;

/// Maximum number of shards of a cluster.
pub const SHARDS_MAX: u32 = 64;

/// How far the command numbers of a lease may exceed its acknowledged floor. Each acquire takes
/// three numbers (itself, its cancel, its release).
pub const WINDOW: u64 = 3 * 4096;
/// Maximum number of a lease's queued acquires and unread results whose numbers the floor passed.
pub const OPEN_WAITS_MAX: usize = 4096;
/// Maximum number of keys that one lease may hold or wait for; they all fit one `HoldsReply`.
pub const LEASE_CLAIMS_MAX: usize = 4096;
/// Limit of the last ends of holds that a shard remembers. It always has those of the latest
/// `LAST_ENDS_MAX / 2` keys.
pub const LAST_ENDS_MAX: usize = 4096;
/// Maximum number of keys of one acquire.
pub const WANTS_MAX: usize = 64;
/// Maximum number of permits of a semaphore.
pub const PERMITS_MAX: u32 = 1024;
/// Number of resized semaphores that a shard remembers. One more displaces the oldest change.
pub const RESIZED_MAX: usize = 1024;
/// Maximum number of holders in the reply to a `Claim`.
pub const CLAIM_HOLDERS_MAX: usize = 16;
/// Longest lock-delay, in milliseconds.
pub const LOCK_DELAY_MS_MAX: u32 = 60_000;
/// Maximum number of live leases of one shard.
pub const LEASES_MAX: usize = 1_000_000;
/// Maximum number of voters, including those that the operation under way adds.
pub const MEMBERS_MAX: usize = 5;
/// Maximum number of nodes over a cluster's lifetime.
pub const MEMBERS_EVER_MAX: usize = 1000;
/// Maximum length of an access policy, as it is uploaded and as it is stored, in bytes.
pub const POLICY_LEN_MAX: usize = 4 * 1024 * 1024;
/// Maximum length of the permissions in it, in bytes.
pub const PERMISSIONS_LEN_MAX: usize = 1024 * 1024;
/// Maximum length of a part of a policy in a request or a command, in bytes.
pub const POLICY_PART_LEN_MAX: usize = 48 * 1024;
/// Maximum number of credentials in a listing.
pub const CREDENTIALS_LISTED_MAX: usize = 10_000;
/// Maximum number of clients in a listing of the busiest.
pub const CLIENTS_LISTED_MAX: usize = 100;
/// Maximum number of waiters of one key.
pub const QUEUE_LEN_MAX: usize = 100_000;
/// Maximum number of results that one command acknowledges.
pub const ACKS_MAX: usize = 64;

/// Length of a frame's header after its length field.
pub const HEADER_LEN: usize = 16;
/// Longest body on a client connection, in bytes.
pub const CLIENT_BODY_MAX: usize = 64 * 1024;
/// Longest body of a reply to a client, in bytes. It is longer than that of a request, because all
/// holds of a lease are sent in one reply.
pub const REPLY_BODY_MAX: usize = 4 * 1024 * 1024;
/// Longest body of a client's first frame, in bytes; small, because the client is still unknown.
pub const HELLO_BODY_MAX: usize = 4 * 1024;
/// Longest proof of authority in a hello, in bytes.
pub const AUTH_LEN_MAX: usize = 1024;
/// Longest body on a peer connection, in bytes.
pub const PEER_BODY_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of leases renewed by one request.
pub const RENEW_BATCH_MAX: usize = 1024;
/// Maximum number of entries of one page of a listing.
pub const PAGE_LEN_MAX: u32 = 256;
/// Maximum number of keys that a page of a listing passes over.
pub const PAGE_SKIP_MAX: u32 = 2048;
/// Maximum number of requests of one connection without a final reply; waiting acquires count.
pub const IN_FLIGHT_MAX: usize = 16 * 1024;
/// Additional requests beyond `IN_FLIGHT_MAX` that only renew or end something (renew, cancel,
/// release, close), so that waiting acquires cannot prevent a lease from being renewed or released.
pub const IN_FLIGHT_RESERVE: usize = 1024;

/// Longest cursor of a watch, in bytes: one with a position in every shard.
pub const CURSOR_LEN_MAX: usize = 19 + 64 * 12 + 4;
/// Maximum number of watches of one shard on one node.
pub const WATCHES_MAX: usize = 64 * 1024;
/// Maximum number of watches of one connection.
pub const CONNECTION_WATCHES_MAX: usize = 4096;
/// Memory for past events that a node keeps for all its shards together, in bytes. Each shard has
/// an equal share, at least `HISTORY_SHARE_MIN`.
pub const HISTORY_BYTES: usize = 64 * 1024 * 1024;
/// Smallest share of a shard for its past events, in bytes.
pub const HISTORY_SHARE_MIN: usize = 2 * 1024 * 1024;
/// Most items of the setting `audit-prefixes`.
pub const AUDIT_PREFIXES_MAX: usize = 64;
/// Most keys and groups with metrics of their own, for each of those prefixes and each shard.
pub const AUDIT_ROWS_MAX: usize = 1000;
/// Most lines of the record that wait for the reader of a node's standard error.
pub const AUDIT_QUEUE_LEN_MAX: usize = 65_536;
/// Number of unsent reply bytes of a connection at which its watches end as `TooSlow`.
pub const WATCH_OUTPUT_MAX: usize = 4 * 1024 * 1024;

/// Time after which a connection without a hello is closed, in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Time without a complete frame after which either side closes a connection, in milliseconds.
/// Waiting requests do not keep a connection open; pings do.
pub const IDLE_MS_MAX: u64 = 60_000;
/// Time without sending after which a client sends a ping, in milliseconds. At most twice this time
/// passes between two of its frames.
pub const PING_AFTER_MS: u64 = 20_000;
/// Number of unsent reply bytes of a connection at which its further requests are no longer read,
/// until the client takes replies.
pub const OUTPUT_LEN_HIGH: usize = 1024 * 1024;
/// Number of unsent reply bytes of a connection at which its reads are answered with `busy`. The
/// other replies are small, and `IN_FLIGHT_MAX` limits their number.
pub const OUTPUT_LEN_MAX: usize = 16 * 1024 * 1024;
/// Longest message of an error reply, in bytes; a longer one is cut.
pub const MESSAGE_LEN_MAX: usize = 1024;
