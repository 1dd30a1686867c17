//! The record of one run, as its clients saw it: the only input of the checkers.
//!
//! Defines the record types, the recorder that the clients of a run share, and the file format (one
//! JSON record per line). Must never judge anything: the checkers do that.
//!
//! Invariants: all times are nanoseconds of one monotonic clock; an operation is recorded once,
//! with the start of its first attempt and the end of its last; an answer that did not arrive is
//! `Outcome::Unknown`, never a guess.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

mod applied;

pub use applied::{Applied, Cause, Change};

/// Maximum number of records of a run. A run with more is refused, not cut.
pub const RECORDS_MAX: usize = 8_000_000;

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "snake_case")]
pub enum Record {
    /// One call of a client.
    Op(Op),
    /// One message that restarts a lease's TTL.
    Renewal(Renewal),
    /// A client library's own statement about a hold.
    Claim(Claim),
    /// A client learned that a hold or a lease has ended, although the client did not end it.
    Lost(Lost),
    /// A write that reached a store which checks tokens.
    Store(StoreWrite),
    /// The cluster's state after the last fault was lifted.
    Final(FinalState),
    /// A fault that the harness caused.
    Fault(Fault),
    /// Who could reach whom from then on.
    Reach(Reach),
    /// What a node applied, if the harness could see it.
    Applied(Applied),
    /// The highest fill level of something that is bounded.
    Peak(Peak),
    /// A shard got another leader. Recorded only if the harness can observe it.
    Led(Led),
}

/// One call: from the first send of its request to its final answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Op {
    /// The client that called, numbered by the harness.
    pub client: u32,
    /// The shard that answered.
    pub shard: u32,
    /// The lease of the caller, if the client's interface shows it.
    pub lease: Option<u64>,
    /// The command's number within its lease, if shown.
    pub number: Option<u64>,
    /// The key; empty if there is none.
    pub key: String,
    /// The kind of call.
    pub kind: OpKind,
    /// Time just before the first attempt was sent.
    pub invoke_ns: u64,
    /// Time just after the final answer was read; `None` if there was none.
    pub return_ns: Option<u64>,
    /// How often the request was sent.
    pub attempts: u32,
    /// When and at which position the wait began. Known only if the very first attempt was answered
    /// with `queued`: the answer to a retry tells the present position, not the first one.
    pub queued: Option<QueuedAt>,
    /// The outcome.
    pub outcome: Outcome,
}

/// A wait's place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedAt {
    /// The shard's revision at which it was queued.
    pub revision: u64,
    /// When the client read that answer.
    pub at_ns: u64,
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpKind {
    /// Open a lease.
    Open {
        /// Its time to live, in milliseconds.
        ttl_ms: u32,
    },
    /// Acquire a key.
    Acquire {
        /// Longest wait, in milliseconds; 0 does not wait.
        wait_ms: u32,
    },
    /// Cancel a wait.
    Cancel {
        /// The number of the acquire that waits.
        acquire: u64,
        /// Whether to release the hold if the acquire was already granted.
        release_if_granted: bool,
    },
    /// Release a hold.
    Release {
        /// Its token.
        token: u64,
    },
    /// Close a lease.
    Close,
    /// Read who holds a key.
    Get,
    /// Force the end of a hold, as an operator.
    ForceRelease {
        /// Its token.
        token: u64,
        /// Whether to pass the key on without waiting for the hold's last possible validity.
        now: bool,
    },
}

/// The outcome of a call. Revisions are `None` if the client's interface does not show them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The lease exists.
    Opened {
        /// The revision of that change.
        revision: Option<u64>,
    },
    /// The client holds the key.
    Granted {
        /// The fencing token.
        token: u64,
        /// The lease that holds, if it is not the caller's.
        own_lease: Option<u64>,
        /// The revision of the grant.
        revision: Option<u64>,
    },
    /// The wait ended without a hold.
    Ended {
        /// The revision of that change.
        revision: Option<u64>,
    },
    /// The hold was released.
    Released {
        /// Its token.
        token: u64,
        /// The revision of that change.
        revision: Option<u64>,
    },
    /// The lease is closed, or the hold's forced end is noted.
    Done {
        /// The revision of that change.
        revision: Option<u64>,
    },
    /// The answer to a read.
    Read {
        /// The holder's token, `None` if nobody holds.
        token: Option<u64>,
        /// The revision at which it was read.
        revision: u64,
        /// Whether a stale answer was requested.
        stale: bool,
    },
    /// A definite failure: nothing was changed.
    Refused {
        /// The error's stable name.
        code: String,
        /// The present token, if the answer names it.
        token: Option<u64>,
        /// The revision at which this was decided, if it was decided by the state.
        revision: Option<u64>,
    },
    /// It is not known whether the call was applied.
    Unknown,
}

impl Op {
    /// Returns whether the call certainly had no effect: it was refused, and there was no earlier
    /// copy of it whose answer may have been lost. Only for commands without a number; a retry of a
    /// numbered command gets the first answer again.
    pub fn had_no_effect(&self) -> bool {
        self.outcome.is_definite_failure() && self.attempts <= 1
    }
}

impl Outcome {
    /// Returns the shard's revision in the answer.
    pub fn revision(&self) -> Option<u64> {
        match self {
            Self::Opened { revision }
            | Self::Granted { revision, .. }
            | Self::Ended { revision }
            | Self::Released { revision, .. }
            | Self::Done { revision }
            | Self::Refused { revision, .. } => *revision,
            Self::Read { revision, .. } => Some(*revision),
            Self::Unknown => None,
        }
    }

    /// Returns whether the call succeeded.
    pub fn is_ok(&self) -> bool {
        !matches!(self, Self::Refused { .. } | Self::Unknown)
    }

    /// Returns whether the call certainly had no effect.
    pub fn is_definite_failure(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

/// One message that restarts a lease's TTL: an open, or a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The client that sent it.
    pub client: u32,
    /// The lease's shard.
    pub shard: u32,
    /// The lease.
    pub lease: u64,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u32,
    /// Before it was sent.
    pub send_ns: u64,
    /// When its acknowledgement was read; `None` if it was not acknowledged.
    pub ack_ns: Option<u64>,
}

/// A client library's statement that a hold is valid until some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The client.
    pub client: u32,
    /// The key.
    pub key: String,
    /// The hold's token.
    pub token: u64,
    /// Time just before the library was queried.
    pub at_ns: u64,
    /// The end of the validity that it stated; at or before `at_ns` if it stated none.
    pub until_ns: u64,
}

/// The end of a hold, or of all holds of a lease, that the client did not request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lost {
    /// The client.
    pub client: u32,
    /// The shard.
    pub shard: u32,
    /// The lease that ended, if shown.
    pub lease: Option<u64>,
    /// The key, if one hold ended.
    pub key: Option<String>,
    /// The token of that hold.
    pub token: Option<u64>,
    /// When the client learned it.
    pub at_ns: u64,
    /// The cause that the client reported.
    pub cause: String,
}

/// A write to a store that checks tokens, in the order in which the store took them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreWrite {
    /// The client that wrote.
    pub client: u32,
    /// The key whose token guards the write.
    pub key: String,
    /// The token that came with it.
    pub token: u64,
    /// Whether the store accepted the write.
    pub accepted: bool,
    /// When the store decided.
    pub at_ns: u64,
}

/// The cluster's state after the last fault was lifted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalState {
    /// Before the first question was sent.
    pub invoke_ns: u64,
    /// After the last answer was read.
    pub return_ns: u64,
    /// The shard.
    pub shard: u32,
    /// The revision at which the keys were read.
    pub revision: u64,
    /// All keys of the shard that are held or waited for.
    pub keys: Vec<FinalKey>,
    /// The state that every node reports of itself.
    pub nodes: Vec<FinalNode>,
    /// The nodes that say that they lead the shard.
    #[serde(default)]
    pub leaders: Vec<u64>,
}

/// One key of a final state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalKey {
    /// The key.
    pub key: String,
    /// The holders' leases and tokens.
    pub holders: Vec<(u64, u64)>,
    /// The waiters' leases and numbers, in queue order.
    pub waiters: Vec<(u64, u64)>,
}

/// One node of a final state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalNode {
    /// The node.
    pub node: u64,
    /// Its applied revision.
    pub revision: u64,
    /// Its digest at that revision.
    pub digest: u64,
}

/// A fault that the harness caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The time of the fault.
    pub at_ns: u64,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The node, 0 for all or for a client.
    pub node: u64,
}

/// The kinds of faults, for coverage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// kill -9 of a shard's leader.
    LeaderKilled,
    /// kill -9 of another node.
    FollowerKilled,
    /// kill -9 of all nodes.
    AllKilled,
    /// SIGSTOP of the leader, past an election.
    LeaderStopped,
    /// A node was restarted.
    Restarted,
    /// A follower received a snapshot.
    SnapshotInstalled,
    /// SIGSTOP of a client, past its TTL.
    ClientStopped,
    /// kill -9 of a client, or a client that stops responding on purpose.
    ClientKilled,
    /// SIGSTOP of another node.
    FollowerStopped,
    /// SIGTERM to a node.
    Terminated,
    /// Links were cut.
    Partitioned,
    /// A node's host vanished from the network.
    HostSilent,
    /// A node lost its peers, but not its clients.
    PeersCut,
    /// A node lost its clients, but not its peers.
    ClientsCut,
    /// A node no longer received from a peer that still received from it.
    OneWayCut,
    /// A member was replaced by a new node.
    Replaced,
    /// A backup was made.
    BackedUp,
    /// An operator moved the leadership.
    LeaderMoved,
    /// A node became slow, but stayed alive.
    Sickened,
    /// All links were restored.
    Healed,
    /// Any other event that may briefly cost a leader its role or a client its connections.
    Disturbed,
}

/// Which hosts could communicate, from this moment until the next record of this kind.
///
/// G10 needs this because its promises hold only while a majority can communicate. The harness
/// writes a record at each change. Where it cannot tell what a fault costs (a slow disk or link, a
/// change of members), it names no voters, and the checker concludes nothing from that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The time from which this holds.
    pub at_ns: u64,
    /// The voters; empty if that is uncertain.
    pub voters: Vec<u64>,
    /// The voters that do not run: dead or frozen.
    pub down: Vec<u64>,
    /// The clients that run and are affected by nothing but cuts.
    pub clients: Vec<Follower>,
    /// Directions in which no traffic passes, as (from, to).
    pub cuts: Vec<(Host, Host)>,
}

/// A client that must follow the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// The client's number in the history.
    pub client: u32,
    /// TTL of the client's sessions, in milliseconds. None of its holds has its own lease.
    pub ttl_ms: u32,
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Host {
    /// A node.
    Node(u64),
    /// A client.
    Client(u32),
}

/// The highest fill level of something that is bounded, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peak {
    /// The node.
    pub node: u64,
    /// Its name.
    pub name: String,
    /// The highest level seen.
    pub seen: u64,
    /// The stated limit.
    pub limit: u64,
}

/// The start of a leader's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// When the node had applied the first entry of its term.
    pub at_ns: u64,
    /// The shard.
    pub shard: u32,
    /// The node.
    pub node: u64,
}

/// All records of one run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The records, in no particular order.
    pub records: Vec<Record>,
}

macro_rules! select {
    ($(#[$doc:meta])* $name:ident, $variant:ident, $type:ty) => {
        $(#[$doc])*
        pub fn $name(&self) -> impl Iterator<Item = &$type> {
            self.records.iter().filter_map(|record| match record {
                Record::$variant(item) => Some(item),
                _ => None,
            })
        }
    };
}

impl History {
    select!(
        /// The calls.
        ops,
        Op,
        Op
    );
    select!(
        /// The lease-renewing messages.
        renewals,
        Renewal,
        Renewal
    );
    select!(
        /// The client libraries' statements.
        claims,
        Claim,
        Claim
    );
    select!(
        /// The losses that clients learned of.
        losses,
        Lost,
        Lost
    );
    select!(
        /// The guarded writes.
        store_writes,
        Store,
        StoreWrite
    );
    select!(
        /// The final states, one a shard.
        finals,
        Final,
        FinalState
    );
    select!(
        /// The faults.
        faults,
        Fault,
        Fault
    );
    select!(
        /// Who could reach whom.
        reaches,
        Reach,
        Reach
    );
    select!(
        /// What nodes applied.
        applied,
        Applied,
        Applied
    );
    select!(
        /// The highest fill levels.
        peaks,
        Peak,
        Peak
    );
    select!(
        /// When shards got their leaders.
        led,
        Led,
        Led
    );

    /// Writes one JSON record per line, and replaces the file.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut out = BufWriter::new(File::create(path)?);
        for record in &self.records {
            serde_json::to_writer(&mut out, record)?;
            out.write_all(b"\n")?;
        }
        out.flush()
    }

    /// Reads a file written by `save`. An invalid line is an error that names it.
    pub fn load(path: &Path) -> io::Result<Self> {
        let mut records = Vec::new();
        for (index, line) in BufReader::new(File::open(path)?).lines().enumerate() {
            let record = serde_json::from_str(&line?).map_err(|error| {
                let text = format!("{}, line {}: {error}", path.display(), index + 1);
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?;
            records.push(record);
        }
        Ok(Self { records })
    }
}

/// Collects the records of all clients of one run.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Mutex<Vec<Record>>>);

impl Recorder {
    /// Creates an empty recorder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a record. Panics if there are more than a history may have, because a cut history would
    /// be judged wrongly.
    pub fn push(&self, record: Record) {
        let mut records = self.records();
        assert!(records.len() < RECORDS_MAX, "the run made more than {RECORDS_MAX} records");
        records.push(record);
    }

    /// Records a call that users see: made at `invoke_ns`, answered now unless its outcome is
    /// unknown. Which lease and request number it used is not visible to them.
    pub fn call(&self, client: u32, key: &str, kind: OpKind, invoke_ns: u64, outcome: Outcome) {
        let answered = outcome != Outcome::Unknown;
        self.push(Record::Op(Op {
            client,
            shard: 0,
            lease: None,
            number: None,
            key: key.to_owned(),
            kind,
            invoke_ns,
            return_ns: answered.then(crate::clock::now_ns),
            attempts: 1,
            queued: None,
            outcome,
        }));
    }

    /// Records a fault that happens now.
    pub fn fault(&self, kind: FaultKind, node: u64) {
        let at_ns = crate::clock::now_ns();
        self.push(Record::Fault(Fault { at_ns, kind, node }));
    }

    /// Returns all records so far.
    pub fn history(&self) -> History {
        History { records: self.records().clone() }
    }

    fn records(&self) -> MutexGuard<'_, Vec<Record>> {
        self.0.lock().expect("no holder of this lock panics while it changes the records")
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recorder({} records)", self.records().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_survives_its_file() {
        let history = History {
            records: vec![
                Record::Op(Op {
                    client: 3,
                    shard: 0,
                    lease: Some(7),
                    number: Some(4),
                    key: "a/b".into(),
                    kind: OpKind::Acquire { wait_ms: 10 },
                    invoke_ns: 5,
                    return_ns: Some(9),
                    attempts: 2,
                    queued: Some(QueuedAt { revision: 4, at_ns: 6 }),
                    outcome: Outcome::Granted { token: 9, own_lease: None, revision: Some(5) },
                }),
                Record::Fault(Fault { at_ns: 4, kind: FaultKind::LeaderKilled, node: 2 }),
                Record::Final(FinalState {
                    keys: vec![FinalKey {
                        key: "k".into(),
                        holders: vec![(1, 2)],
                        waiters: vec![(3, 4)],
                    }],
                    ..FinalState::default()
                }),
            ],
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("history.jsonl");
        history.save(&path).expect("written");
        assert_eq!(History::load(&path).expect("read"), history);
    }

    #[test]
    fn a_bad_line_is_named() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("history.jsonl");
        let line = r#"{"record":"fault","at_ns":1,"kind":"healed","node":0}"#;
        std::fs::write(&path, format!("{line}\nnonsense\n")).expect("written");
        let error = History::load(&path).expect_err("the second line is no record");
        assert!(error.to_string().contains("line 2"), "{error}");
    }
}
