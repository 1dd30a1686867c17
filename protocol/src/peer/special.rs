//! Four features that travel as special values in other messages. Do not add to them: a new feature uses the
//! `envelope`.

// 1. A `List` with a prefix that no key has, because keys are UTF-8, asks for the shard's revision.

/// The prefix of such a probe.
pub const PROBE: &[u8] = &[0xfe];
/// The prefix of a probe that is served even under overload. A shard sends one at a time.
pub const URGENT_PROBE: &[u8] = &[0xff];
/// The page limit of a probe whose sender has watchers. All other probes have the limit 1.
pub const LIMIT_IF_WATCHED: u32 = 2;

// 2. A `History` can ask a follower, too, for the losses that the sender has missed.

/// The `within_ms` of such a request. It excludes no loss.
pub const RECALL: u64 = u64::MAX - 1;

// 3. In a cluster with an access policy, a `FORWARD` names the edition that admitted its client.

/// The first byte of such a body, which is no request's kind. The edition follows as a
/// little-endian `u64`, and then the request.
pub const EDITION_MARK: u8 = 0;

// 4. The version in a `NodeStatus` may end with a flag, as in `0.12.0+stuck`. Clients see it too.

/// The flag of a node that cannot commit, or makes no progress.
pub const STUCK: &str = "stuck";
/// The flag of a node that runs on an old image of its data directory.
pub const ROLLED_BACK: &str = "rolled-back";
