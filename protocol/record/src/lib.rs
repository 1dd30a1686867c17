//! Answers "who held this key then?" from lines of the record, of which any may be missing, repeated or out of order.
//!
//! A node writes a *chain* for each shard. Each event is a *point*, and so is a *mark* every ten seconds. The line of a
//! point names the previous one, and thereby proves that nothing was recorded in between. A *census* lists the
//! holds at a point. So the holders at a moment are known if a link spans it, and links lead from there to a census.
//! Points are named after the cluster's log, so the chains of all nodes fill each other's holes.
//!
//! The tests are beside the writer, in `server/src/audited`.
//!
//! A mark is an empty entry that the leader proposes. Only the log can prove that time has passed without a
//! change. A node's own clock cannot, because the node may be cut off.
//!
//! The time between a lost cluster's last line and the end of its successor's quarantine is unknown, and not
//! "nobody". No log shows when the cluster died, and its holders work on for a TTL.

mod chain;
mod line;
mod point;
mod reader;

use std::time::Duration;

use serde_json::{Map, Value};

pub use self::point::Point;
pub use self::reader::Reader;

/// The cluster's log has an entry at least this often, and the first one of each such period gets a mark.
pub const MARK_EVERY: Duration = Duration::from_secs(10);
/// A census begins with the first mark of each such period.
pub const CENSUS_EVERY: Duration = Duration::from_hours(1);

/// Who held the key at the moment in question.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// These, and nobody else.
    Held(Vec<Hold>),
    /// Nobody.
    Nobody,
    /// The lines prove neither.
    Unknown {
        /// Why not.
        doubt: Doubt,
        /// The last earlier time for which the holds are known, if that is near, and those holds.
        last_known: Option<(u64, Vec<Hold>)>,
    },
}

/// One hold.
#[derive(Debug, PartialEq, Eq)]
pub struct Hold {
    /// The fencing token.
    pub token: u64,
    /// What was found of it, in order, and each event once. There is at least one line.
    pub lines: Vec<Map<String, Value>>,
}

/// Why there is no answer. Times are in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// No line belongs to a record.
    NoRecord,
    /// No census covers the key: it is not recorded, the logs are too short, or they are from before 0.12.0.
    NoCensus,
    /// These clusters all ran at that moment.
    SeveralClusters(Vec<String>),
    /// No link spans the moment.
    Hole {
        /// The last earlier point.
        after: Option<u64>,
        /// The first later point.
        before: Option<u64>,
        /// Whether they belong to different clusters.
        is_between_clusters: bool,
    },
    /// Lines are missing between the moment and each census.
    CutOff,
    /// The cluster committed nothing for several marks. It may have been set back to a copy of its disks meanwhile.
    Silence {
        /// Its last earlier entry.
        after: u64,
        /// Its next one.
        before: u64,
    },
    /// The cluster was closed, or waited out the leases of its predecessor, whose holders may still have worked.
    Closed,
    /// The moment occurs twice with different holders, because clocks or disks were set back.
    Contradiction,
}
