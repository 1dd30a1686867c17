//! How a node finds its heritage when it starts, and keeps it up to date. Like `start`, this does no I/O,
//! so that the search over all starts can call it.

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::quarantine::Quarantine;

use super::clocks::advance;
use super::heritage::{Heritage, PendingRestore, Roster};

/// Room for a hundred thousand grants.
const HEADROOM_MS: u64 = 100;

/// The heritage with which a node starts.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// What the node remembers.
    pub heritage: Heritage,
    /// Whether the node must write it, even if nothing changes.
    pub needs_storing: bool,
}

impl Loaded {
    /// Chooses among a node's files. Until `keep-dir` is set, the file is in the data directory.
    pub fn of(in_keep_dir: Option<Heritage>, in_data_dir: Option<Heritage>, name: &str) -> Self {
        let needs_storing = in_keep_dir.is_none() && in_data_dir.is_some();
        let heritage = in_keep_dir.or(in_data_dir).unwrap_or_else(|| Heritage::none(name));
        Self { heritage, needs_storing }
    }
}

/// What a node has learnt since it last stored its heritage.
#[derive(Clone, Debug, Default)]
pub struct Learnt {
    /// The longest TTL that a peer has announced.
    pub announced_ttl_ms: u32,
    /// The member table of its running cluster.
    pub roster: Option<Roster>,
    /// Whether it has all that its cluster has decided lately.
    pub is_current: bool,
    /// What is left of its cluster's quarantine.
    pub quarantine: Option<Quarantine>,
    /// Whether it has the data of a cluster.
    pub is_member: bool,
    /// Whether it has seen a cluster work.
    pub has_seen_quorum: bool,
}

impl Heritage {
    /// Returns what the node should store now.
    #[must_use]
    pub fn updated(&self, learnt: Learnt) -> Self {
        let mut updated = self.clone();
        updated.ttl_ms = self.ttl_ms.max(learnt.announced_ttl_ms);
        // While a node catches up, its table can be older than one that it has vouched for.
        let is_roster_newer = match (&self.roster, &learnt.roster) {
            (_, None) => false,
            (Some(stored), Some(table)) => stored.version < table.version,
            (None, Some(_)) => learnt.is_current,
        };
        if is_roster_newer {
            updated.roster = learnt.roster;
        }
        match learnt.quarantine {
            Some(Quarantine { wait_ms: 0, .. }) => updated.quarantine_ms = 0,
            // The whole wait stays, so that the file is not written for every second of it.
            Some(Quarantine { closure: None, .. }) => {
                updated.quarantine_ms = self.quarantine().wait_ms;
            }
            _ => {}
        }
        // A restore needs an empty directory, so whoever has put data back has called it off.
        if learnt.is_member {
            updated.restore = None;
        }
        if learnt.has_seen_quorum {
            updated.restore = updated.restore.map(PendingRestore::without_statement);
        }
        updated
    }

    /// Returns a record whose bound covers this token by itself. Otherwise, once a leader has raised the counter to
    /// the clock, the next cluster would rely on a clock that is no earlier. The bound moves to the present, so that
    /// ordinary grants rarely cause a write.
    #[must_use]
    pub fn covering(self, token: u64, wall_ms: u64, earliest_ms: u64) -> Self {
        if token <= self.token_bound {
            return self;
        }
        let Self { token_bound, dated_ms, .. } = self.as_of(wall_ms, earliest_ms);
        // A counter that is ahead of this clock must not cause a write for every grant either.
        let token_bound = token_bound.max(advance(token, HEADROOM_MS));
        Self { token_bound, dated_ms, ..self }
    }

    /// Returns whether a data directory with this record must not be opened, because this node has been
    /// in a later cluster since. Ephemeral data is opened only to be deleted.
    pub fn refuses(&self, record: &BirthRecord, is_ephemeral: bool) -> bool {
        !is_ephemeral && self.supersedes(record)
    }
}
