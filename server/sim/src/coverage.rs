//! What really happened: counters of a run, and of all runs of an invocation together.
//!
//! A fault that was ordered is not yet one that happened. Kinds of faults are counted when they
//! took hold, effects when they were seen. An invocation of enough seeds in which one of them never
//! happened proves nothing about it, and is INVALID.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::faults::Fault;
use crate::judge::JUDGED;

/// Seeds from which on everything must have happened, except what is rare.
const SEEDS_FOR_ALL: usize = 40;
/// What becomes of a full disk depends on chance: how much is written, and whether a snapshot frees
/// enough in time. Both must have happened from this number of seeds on.
const RARE: [Seen; 2] = [Seen::EnospcExit, Seen::FullDiskOutlived];
const SEEDS_FOR_RARE: usize = 400;

macro_rules! seen {
    ($($(#[$doc:meta])* $due:ident,)* ; $($(#[$other_doc:meta])* $other:ident,)*) => {
        /// What a run is to show besides its faults.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Seen { $($(#[$doc])* $due,)* $($(#[$other_doc])* $other,)* }

        impl Seen {
            const ALL: &[Self] = &[$(Self::$due),*];
        }
    };
}

seen! {
    /// A node that led was killed.
    LeaderKilled,
    /// Another node led so soon after a leader's death that no timeout can have run out.
    LeaderReplacedAtOnce,
    /// A living leader lost all its connections and refused new ones, as if it were dead.
    LeaderSeemedGone,
    /// A leader was paused for longer than an election takes.
    LeaderPausedPastElection,
    /// A leader was cut off from the majority.
    LeaderInMinority,
    /// Another node took the lead while the former leader still ran.
    LeaderReplaced,
    LeaseExpired,
    /// The remaining TTL of a silent lease was recorded.
    RemainingRecorded,
    /// A late renewal had such a record removed.
    RemainingRemoved,
    /// A new leader started leases from such records.
    RemainingInherited,
    SnapshotInstalled,
    /// A node that had applied entries in the same life was too far behind for the log.
    SnapshotInstalledLive,
    /// All commands of the greedy client's burst got their outcomes.
    BurstServed,
    /// A request was sent again.
    Retry,
    /// An answer left open whether its request was executed, or did not come in time.
    UnknownOutcome,
    Cancel,
    SessionLost,
    /// A node ended itself because its disk failed.
    EioExit,
    /// A node ended itself because its log needed more room and the disk was full.
    EnospcExit,
    /// A node could not create a file because its disk was full, and went on until there was room.
    FullDiskOutlived,
    /// A node came up on a disk that had lost power.
    PowerCutRecovered,
    /// A node died while it was starting.
    DiedInStart,
    /// Leadership moved to another node on request.
    Transferred,
    /// A transfer succeeded beside several faults.
    MovedBesideFaults,
    /// A transfer failed beside several faults.
    StayedBesideFaults,
    /// Renewals were watched during a transfer beside a fault that small messages do not show.
    WatchedBesideHiddenFaults,
    /// A node agreed to its stop beside faults, and was stopped.
    StoppedBesideFaults,
    /// The same for a revocation.
    RevokedBesideFaults,
    /// The same for the removal of a member.
    RemovedBesideFaults,
    /// One of these three was refused.
    GoAheadRefused,
    /// Other nodes were stopped as soon as a node was ready.
    StoppedAfterReadiness,
    /// Empty nodes replaced themselves, and in the end founded a new cluster.
    RejoinedAndReborn,
    /// A lock with the shortest TTL outlasted the failure of its shard's leader.
    ShortLockKept,
    /// A standby took over from a silent primary in time.
    StandbyTookOver,
    /// A lock went to a chosen standby.
    SwitchedOver,
    /// A switch-over to a silent standby changed nothing.
    SwitchOverRefused,
    /// All clients were served again soon after an event.
    ServiceResumed,
    /// A sick leader handed over by itself.
    SickLeaderMoved,
    /// All leaders stayed during a harmless slowness.
    LeaderStayed,
    /// Bytes of an abandoned connection reached a node later.
    LateBytes,
    /// A renewal's acknowledgement was compared with the newest leader's own deadline.
    RenewalCompared,
    /// What a leader applied was looked for at a majority of its voters.
    MajorityCompared,
    /// A read's value was compared with what the acquire gave.
    ValueCompared,
    /// Five nodes served while their old leader reached one of them only, and one reached nobody.
    BridgeServed,
    /// A client that waits and asks nothing again was told of a grant that came in a snapshot.
    ToldPastSnapshot,
    /// A client came to a node that waits for admission.
    CameBeforeAdmission,
    /// A watch went on from a cursor.
    WatchResumed,
    /// A watcher went to another node with its position.
    WatchMoved,
    /// A watcher was told a state instead of events that its node did not have.
    WatchGap,
    /// A page of a state was followed by another.
    WatchPaged,
    /// The events of a revision came in more than one frame.
    WatchSplit,
    /// A watch ended because there was too much to tell.
    WatchContinued,
    /// A watch ended as asked.
    WatchCancelled,
    MemberAdded,
    MemberRemoved,
    MemberReplaced,
    /// A node's first vote in a shard was compared with the table and with its log.
    VoteCompared,
    /// An operation ended under another driver than the one it began with.
    OperationResumed,
    /// An operation was given up.
    OperationAborted,
    /// One was given up when a shard had changed its voters already.
    VoteUndone,
    /// One was given up and undone without the node that was to come.
    UndoneWithoutNew,
    /// A node went that led a shard when that was asked for.
    LeaderRemoved,
    /// A node on an old image of its disk was told so.
    RollBackNoticed,
    /// Every shard served while the node that was to come could not be reached.
    ServedWithoutNew,
    /// A second change beside the first was refused.
    SecondRefused,
    /// A node that was never there was not added.
    NobodyRefused,
    /// An operator moved leaders, so that each node leads as many shards.
    LeadersSpread,
    /// A node that was removed refused what it was asked.
    RemovedRefuses,
    /// A backup was taken while clients worked, and is sound.
    BackupTaken,
    /// A cluster that was born from a backup granted keys.
    Restored,
    /// A leader's host was silent for longer than an election.
    LeaderSilent,
    /// A leader lost its peers, but not its clients, for longer than an election.
    LeaderWithoutPeers,
    /// A leader lost its clients, but not its peers.
    LeaderWithoutClients,
    /// A leader's process was stopped for longer than an election, while nothing else failed.
    LeaderStopped,
    /// The library reported that a hold is at risk.
    HoldAtRisk,
    /// The library reported that a hold is lost.
    HoldLost,
    /// A user of the library stopped waiting for an acquire.
    AcquireAbandoned,
    /// At the end, the holds known to the library were compared with those of the cluster.
    HoldsCompared,
    OneNode,
    ThreeNodes,
    FiveNodes,
    SeveralShards,
    /// A run with two cores, and a shard on each.
    TwoCores,
    /// A run with permissions.
    Permissions,
    /// A change of the policy came into force.
    PolicyInForce,
    /// A node with an old policy admitted a revoked client, whose request a shard refused.
    LaggingNodeFenced,
    /// A run in which every sync took 100 ms.
    SlowDisks,
    /// A run in which every round trip took 120 ms.
    SlowLinks,
    ; // The rest is counted, and need not happen.
    /// A state was told again from its first page: its view was gone. Rare, and so not in `ALL`.
    WatchStateAnew,
    /// A node whose disk was replaced went.
    WipedReplaced,
    /// A removed node whose disk was lost waits for nodes that are no members any more; nobody tells
    /// it that it was removed.
    KnowsNobody,
    /// Its leader changed while it granted nothing yet.
    RestoredUnderAnother,
}

/// Counters of one run.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    counts: RefCell<BTreeMap<String, u64>>,
}

impl Coverage {
    pub(crate) fn count(&self, what: impl Debug) {
        self.add(what, 1);
    }

    pub(crate) fn add(&self, what: impl Debug, times: u64) {
        *self.counts.borrow_mut().entry(format!("{what:?}")).or_default() += times;
    }

    /// Faults that took hold.
    pub(crate) fn faults(&self) -> u64 {
        let counts = self.counts.borrow();
        Fault::ALL.iter().filter_map(|fault| counts.get(&format!("{fault:?}"))).sum()
    }

    /// As `Total::take` reads it.
    pub(crate) fn line(&self) -> String {
        let each: Vec<_> =
            self.counts.borrow().iter().map(|(what, count)| format!("{what}={count}")).collect();
        format!("{PREFIX}{}", each.join(" "))
    }
}

const PREFIX: &str = "covered ";

/// Counters of all runs of an invocation.
#[derive(Debug, Default)]
pub(crate) struct Total {
    seeds: usize,
    counts: BTreeMap<String, u64>,
}

impl Total {
    /// Adds what a run printed.
    pub(crate) fn take(&mut self, output: &str) {
        let Some(line) = output.lines().find_map(|line| line.strip_prefix(PREFIX)) else { return };
        self.seeds += 1;
        for pair in line.split_whitespace() {
            let (what, count) = pair.split_once('=').expect("a run's own format");
            let count: u64 = count.parse().expect("a run's own format");
            *self.counts.entry(what.to_owned()).or_default() += count;
        }
    }

    fn of(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or_default()
    }

    /// What never happened.
    pub(crate) fn missing(&self) -> Vec<String> {
        let rare = RARE.map(|seen| format!("{seen:?}"));
        let is_due = |what: &String| self.seeds >= SEEDS_FOR_RARE || !rare.contains(what);
        names().into_iter().filter(|what| self.of(what) == 0 && is_due(what)).collect()
    }

    /// True if there were so many runs that everything must have happened.
    pub(crate) fn is_whole(&self) -> bool {
        self.seeds >= SEEDS_FOR_ALL
    }

    pub(crate) fn print(&self) {
        let hours = self.of("SimulatedMs") as f64 / 3_600_000.0;
        println!(
            "{} seeds, {hours:.2} simulated hours, {} operations, {} faults",
            self.seeds,
            self.of("Operations"),
            Fault::ALL.iter().map(|fault| self.of(&format!("{fault:?}"))).sum::<u64>(),
        );
        let each = |names: Vec<String>| {
            let each: Vec<_> =
                names.iter().map(|what| format!("{what} {}", self.of(what))).collect();
            each.join(", ")
        };
        println!("faults: {}", each(Fault::ALL.iter().map(|f| format!("{f:?}")).collect()));
        println!("judged: {}", each(JUDGED.map(str::to_owned).to_vec()));
        println!("seen: {}", each(Seen::ALL.iter().map(|s| format!("{s:?}")).collect()));
    }
}

fn names() -> Vec<String> {
    let faults = Fault::ALL.iter().map(|fault| format!("{fault:?}"));
    let seen = Seen::ALL.iter().map(|seen| format!("{seen:?}"));
    faults.chain(seen).chain(JUDGED.map(str::to_owned)).collect()
}
