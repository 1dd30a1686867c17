//! One Raft group on this node, as the shard above uses it.
//!
//! Owns the openraft instance and the task that starts extra rounds. Decides nothing about locks or
//! leases. This node counts as the leader only once it has applied the first entry of its term:
//! before that, its state may lack entries that earlier leaders committed.

mod confirm;
mod progress;
mod propose;
mod rescue;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::State;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::peer::envelope::{DEADLINES, ROLL_CALL};
use leasehold_protocol::reply::Role;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::{AsyncRuntime, Raft, ServerState};

use super::compact::{Compactor, Cuts};
use super::delays::Delays;
use super::followers::Followers;
use super::machine::{ApplySink, Machine, Progress};
use super::message::Notice;
use super::network::Network;
use super::peers::{PeerAnswer, Peers, RaftService};
use super::placement::Placement;
use super::rounds::Rounds;
use super::snapshot::{Loaded, Owner, Receiving, Snapshots, Turns};
use super::spec::{GroupSpec, SpecError, Timings};
use super::storage::{Log, LogDamaged};
use super::types::{EntryPrint, Leadership, LogId, Member, RaftTypes, Vote};
use crate::env::Env;
use crate::env::channels::Notify;
use crate::wal::{Recovered, WalFailed, WalShard};

pub use confirm::ConfirmError;
use progress::{Lap, Standstill};
pub use propose::{BATCH_LEN_MAX, CommitTimes, ProposeError};
pub use transfer::TransferError;
use transfer::Transfers;

/// Why a group was not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// Contradictory settings.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The log in the WAL cannot be decoded.
    #[error(transparent)]
    Log(#[from] LogDamaged),
    /// Entries are missing between the newest snapshot and the beginning of the log.
    #[error(
        "shard {shard}: the log begins after index {log_begins}, and the newest sound snapshot \
         covers {covered}: a snapshot is damaged or missing; wipe this node's data directory and \
         admit it anew"
    )]
    SnapshotMissing {
        /// The shard.
        shard: ShardId,
        /// Index of the last entry purged from the log.
        log_begins: u64,
        /// Index of the last entry that a snapshot covers; 0 if there is no snapshot.
        covered: u64,
    },
    /// An I/O error.
    #[error("the snapshots: {0}")]
    Disk(#[from] io::Error),
    /// The WAL.
    #[error(transparent)]
    Wal(#[from] WalFailed),
    /// An error of openraft.
    #[error("the engine: {0}")]
    Engine(String),
}

/// Why a group was not initialised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// This node is not among the members.
    #[error("this node is not among the members")]
    NotMember,
    /// openraft stopped, or refused the members.
    #[error("the engine: {0}")]
    Engine(String),
}

/// Why a group stopped by itself. Its node must exit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupFailed {
    /// The disk failed while a snapshot or the log was read or written.
    #[error("the storage failed: {0}")]
    Storage(String),
    /// A committed entry cannot be decoded. Restarting this version does not help, because it meets
    /// the same entry again.
    #[error("{0}")]
    NotUnderstood(String),
    /// Anything else.
    #[error("the engine stopped: {0}")]
    Engine(String),
}

/// The state of a group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// This node's role.
    pub role: Role,
    /// The Raft term.
    pub term: u64,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// Index of the last entry of the log; 0 if there is none.
    pub last_index: u64,
    /// Index of the last applied entry; 0 if there is none.
    pub applied_index: u64,
    /// Number of entries that this node knows of and has not applied yet. It need not have them.
    pub behind: u64,
    /// Index of the last entry that the newest snapshot covers; 0 if there is none.
    pub snapshot_index: u64,
    /// Index of the last entry purged from the log; 0 if there is none.
    pub purged_index: u64,
}

pub(super) type Engine<E> = Raft<RaftTypes<E>, Machine<E>>;
type Listener = Box<dyn Fn(&[u8])>;
type Answerer = Box<dyn Fn(&[u8]) -> PeerAnswer>;

/// One shard's group. See the module.
pub struct Group<E: Env> {
    pub(super) spec: GroupSpec,
    pub(super) raft: Engine<E>,
    pub(super) log: Log<E>,
    pub(super) rounds: Rc<Rounds>,
    pub(super) peers: Rc<Peers<E>>,
    pub(super) network: Network<E>,
    pub(super) snapshots: Rc<Snapshots<E>>,
    pub(super) turns: Rc<Turns<E>>,
    /// The snapshot that is being received, and the vote of the leader that sends it.
    pub(super) receiving: RefCell<Option<(Vote, Receiving<E>)>>,
    /// Whether a received snapshot is being checked or installed.
    pub(super) installing: Cell<bool>,
    /// Whether the disk recently had no room for a snapshot from the leader.
    pub(super) lacks_room_to_receive: Cell<bool>,
    /// The highest index that a leader has reported as committed.
    pub(super) committed: Cell<u64>,
    /// When the last frame of a leader arrived.
    pub(super) heard_at: Cell<Option<<E::Rt as AsyncRuntime>::Instant>>,
    /// Whether a tick was late by a whole interval since `take_missed_tick`.
    pub(super) has_missed_tick: Cell<bool>,
    pub(super) delays: Delays<E>,
    /// The newest leader from which a frame has arrived. openraft follows it only after a sync.
    pub(super) newest_leader: Cell<Option<Leadership>>,
    progress: Rc<Progress>,
    standstill: Cell<Standstill>,
    lap: Cell<Lap>,
    commit_times: Cell<CommitTimes>,
    pub(super) placement: RefCell<Placement>,
    transfers: Transfers,
    compactor: Rc<Compactor<E>>,
    /// Why the group stopped by itself, if openraft does not know.
    broken: RefCell<Option<GroupFailed>>,
    pub(super) stopped: Rc<Notify>,
    /// Raised when openraft has stopped.
    ended: Rc<Notify>,
    pub(super) listener: RefCell<Listener>,
    pub(super) roll_listener: RefCell<Listener>,
    pub(super) answerer: RefCell<Option<Answerer>>,
}

impl<E: Env> Group<E> {
    /// Opens the group from the recovered log and the snapshots on `disk`, and starts it.
    ///
    /// Before this returns, `state` is replaced by that of the newest intact snapshot, and every
    /// entry known to be committed is applied to it. It must not be borrowed across an await.
    pub async fn open(
        spec: GroupSpec,
        wal: WalShard<E>,
        recovered: Recovered,
        disk: E::Disk,
        peers: Rc<Peers<E>>,
        state: Rc<RefCell<State>>,
        sink: Rc<dyn ApplySink>,
    ) -> Result<Rc<Self>, GroupError> {
        let config = Arc::new(spec.config()?);
        let log = {
            let book = peers.clone();
            let learn = Box::new(move |membership: &_| book.learn(membership));
            let rounds = |vote: Option<&_>| Rounds::new(spec.node, spec.timings, vote);
            Log::open(wal.clone(), recovered, rounds, learn)?
        };
        let owner = Owner { cluster: spec.cluster, shard: spec.shard };
        let (snapshots, loaded) = Snapshots::open(disk, wal, owner).await?;
        let turns = Turns::new(peers.clone(), spec.shard, spec.snapshot_bytes);
        snapshots.turns.get_or_init(|| turns.clone());
        connect(&spec, &log, loaded.as_ref())?;
        let rounds = log.rounds().clone();
        let progress = Progress::new(spec.snapshot_bytes);
        let cuts = Rc::new(Cuts::default());
        let network = Network {
            shard: spec.shard,
            peers: peers.clone(),
            rounds: rounds.clone(),
            cuts: cuts.clone(),
            followers: Rc::new(RefCell::new(Followers::new(spec.timings))),
            awaited: Rc::default(),
        };
        let machine =
            Machine::new(state, sink, snapshots.clone(), log.clone(), progress.clone(), loaded);
        let raft = Raft::new(spec.node.0, config, network.clone(), log.clone(), machine)
            .await
            .map_err(|error| GroupError::Engine(error.to_string()))?;
        let compactor =
            Compactor::new(raft.clone(), snapshots.clone(), log.clone(), cuts, spec.log_keep);
        let (stopped, receiving, broken) = (Rc::default(), RefCell::default(), RefCell::default());
        let placement = RefCell::new(Placement::new(spec.node, spec.timings.margin()));
        let group = Rc::new(Self {
            spec,
            raft,
            log,
            rounds,
            peers,
            network,
            snapshots,
            turns,
            receiving,
            installing: Cell::new(false),
            lacks_room_to_receive: Cell::new(false),
            committed: Cell::new(0),
            heard_at: Cell::new(None),
            has_missed_tick: Cell::new(false),
            delays: Delays::new(),
            newest_leader: Cell::new(None),
            progress,
            standstill: Cell::default(),
            commit_times: Cell::default(),
            lap: Cell::default(),
            placement,
            transfers: Transfers::new(),
            compactor,
            broken,
            stopped,
            ended: Rc::default(),
            listener: RefCell::new(Box::new(|_| {})),
            roll_listener: RefCell::new(Box::new(|_| {})),
            answerer: RefCell::default(),
        });
        let service: Rc<dyn RaftService> = group.clone();
        group.peers.register(group.spec.shard, Rc::downgrade(&service));
        group.start_observer();
        group.start_rounds();
        group.start_ticks();
        group.start_snapshots();
        Ok(group)
    }

    /// Sets the function that gets the body of each `Notice` from another node.
    pub fn on_notice(&self, listener: Listener) {
        *self.listener.borrow_mut() = listener;
    }

    /// Sets the function that gets the body of each `call_roll`.
    pub fn on_roll_call(&self, listener: Listener) {
        *self.roll_listener.borrow_mut() = listener;
    }

    /// Gives `body` to the same shard on every member, including this one. Has no time limit.
    pub async fn call_roll(&self, body: Vec<u8>) {
        self.roll_listener.borrow()(&body);
        let notice = Notice { shard: self.spec.shard, body };
        let call = |node| self.peers.call_in_envelope(node, ROLL_CALL, &notice);
        join_all(self.members().into_keys().filter(|node| *node != self.spec.node).map(call)).await;
    }

    /// Sets the function that answers another node's `ask_for_deadlines`.
    pub fn on_question_for_deadlines(&self, answerer: Answerer) {
        self.answerer.replace(Some(answerer));
    }

    /// Asks the same shard on another node, without a time limit. `None` if that node fails to answer.
    pub async fn ask_for_deadlines(&self, node: NodeId, body: Vec<u8>) -> Option<Vec<u8>> {
        let question = Notice { shard: self.spec.shard, body };
        self.peers.call_in_envelope(node, DEADLINES, &question).await.ok()
    }

    /// Returns the term of the leader before the present one. No leader between the two has committed
    /// an entry, and so none has served a client.
    pub fn previous_term(&self) -> u64 {
        self.rounds.previous_term()
    }

    /// Returns the heartbeat and election times.
    pub fn timings(&self) -> Timings {
        self.spec.timings
    }

    /// Initialises the group; returns false if that was done before. Call it on one node only, or
    /// with exactly the same members on each.
    pub async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<bool, InitError> {
        match self.raft.initialize(members).await {
            Ok(()) => Ok(true),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(InitError::NotMember),
            Err(error) => Err(InitError::Engine(error.to_string())),
        }
    }

    /// Returns this node's leadership, if it leads and has applied the first entry of its term.
    pub fn leadership(&self) -> Option<Leadership> {
        self.rounds.leadership().filter(|_| self.raft.is_leader())
    }

    /// Resolves at the next change of `leadership`, `leader_hint` or `has_majority` after this
    /// call, and sometimes without one.
    pub fn leadership_changed(&self) -> impl Future<Output = ()> + 'static {
        let rounds = self.rounds.clone();
        let version = rounds.changed().version();
        async move { rounds.changed().since(version).await }
    }

    /// Starts the task that reports openraft's changes of leader, and its end. Only this task waits
    /// for openraft's metrics, which change with every frame that a follower receives.
    fn start_observer(&self) {
        let (rounds, ended) = (self.rounds.clone(), self.ended.clone());
        let mut metrics = self.raft.server_metrics();
        drop(E::Rt::spawn(async move {
            let mut known = None;
            while metrics.changed().await.is_ok() {
                let latest = metrics.borrow_and_update();
                let leader = (latest.vote, latest.state, latest.current_leader);
                if known.replace(leader) != Some(leader) {
                    rounds.changed().notify_all();
                }
            }
            ended.notify_all();
        }));
    }

    /// Returns the approximate time within which a silent leader would be replaced now. It is
    /// longer than the configured time if the disks, the network or the processors are slow.
    pub fn failover(&self) -> Duration {
        self.rounds.failover()
    }

    /// Returns how much longer than configured this node would wait for a silent leader now.
    pub fn added_patience(&self) -> Duration {
        let timings = self.spec.timings;
        let ticks = self.rounds.silence(|silence| silence.leader_lost_after());
        timings.heartbeat * (ticks - timings.ticks(timings.election_max))
    }

    /// Returns whether the known leader, possibly this node, recently showed a sign of a majority.
    /// Also false if no leader has been known for long.
    pub fn has_majority(&self) -> bool {
        self.rounds.has_majority()
    }

    /// Returns for how long the known leader, possibly this node, has shown no sign of a majority.
    pub fn silent_for(&self) -> Duration {
        self.rounds.silent_for()
    }

    /// Returns whether this process has had a sign of the present leader, possibly itself.
    pub fn has_met_leader(&self) -> bool {
        self.rounds.has_met_leader()
    }

    /// Returns whether there is a leader, possibly this node, that this node would not help to replace.
    pub fn trusts_leader(&self) -> bool {
        self.rounds.has_leader()
    }

    /// Returns the leader to name to others; `None` if it shows no sign of a majority.
    pub fn known_leader(&self) -> Option<NodeId> {
        self.leader_hint().filter(|_| self.has_majority())
    }

    /// Returns the leader to show to operators. A node shows itself only while it can commit.
    pub fn working_leader(&self) -> Option<NodeId> {
        let works = || self.leadership().is_some() && !self.is_stuck();
        self.known_leader().filter(|leader| *leader != self.spec.node || works())
    }

    /// Returns the last known leader, whether or not it still has a majority. May be this node
    /// before `leadership` says so. `None` while this node's disk keeps it from following a newer one.
    pub fn leader_hint(&self) -> Option<NodeId> {
        let leader = self.raft.metrics().borrow_watched().current_leader.map(NodeId);
        leader.filter(|_| self.unfollowed_leader().is_none())
    }

    /// Returns a leader of a term that openraft has not reached yet.
    fn unfollowed_leader(&self) -> Option<NodeId> {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.newest_leader.get().filter(|newest| newest.term > term).map(|newest| newest.node)
    }

    /// Returns whether this node, as the leader, must refuse what adds to the state until snapshots
    /// have shortened its log.
    pub fn is_log_nearly_full(&self) -> bool {
        self.log.wal().is_nearly_full() && (self.can_shorten_log() || self.is_alone())
    }

    /// Returns whether entries from the leader must wait until snapshots have shortened this node's
    /// log.
    pub(super) fn needs_pause(&self) -> bool {
        self.log.wal().needs_pause() && self.can_shorten_log()
    }

    /// On a full disk, waiting does not help. This node then goes on until its log needs the space,
    /// and ends, so that others can take its place.
    fn can_shorten_log(&self) -> bool {
        !self.log.wal().is_disk_full() && !self.snapshots.lack_room()
    }

    pub(super) fn is_alone(&self) -> bool {
        self.log.membership().membership().voter_ids().nth(1).is_none()
    }

    /// Returns the voters and learners of the effective membership.
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        let stored = self.log.membership();
        let nodes = stored.membership().nodes();
        nodes.map(|(node, member)| (NodeId(*node), member.clone())).collect()
    }

    /// Returns the fingerprints of the entries that this node keeps, in order, to compare the logs
    /// of nodes. Reads all entries.
    pub fn log_prints(&self) -> Vec<EntryPrint> {
        self.log.prints()
    }

    /// Returns the state of the group, as this node sees it.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let member = self.log.membership().membership().get_node(&self.spec.node.0).is_some();
        let role = match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner if member => Role::Learner,
            ServerState::Learner | ServerState::Shutdown => Role::Outside,
        };
        let last_index = metrics.last_log_index.unwrap_or(0);
        let applied_index = index(metrics.last_applied);
        GroupStatus {
            role,
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId),
            last_index,
            applied_index,
            behind: last_index.max(self.committed.get()).saturating_sub(applied_index),
            snapshot_index: index(metrics.snapshot),
            purged_index: index(metrics.purged),
        }
    }

    /// Takes a snapshot now and purges the log up to the previous snapshot, so that neither the WAL
    /// nor the memory keeps more than necessary.
    pub async fn trigger_snapshot(&self) {
        // If openraft has stopped, `failed` reports it.
        let _stopped = self.compactor.run().await;
    }

    /// Resolves with the reason when the group has stopped: the node must then exit. Resolves after
    /// `shutdown` too.
    pub async fn failed(&self) -> GroupFailed {
        self.ended.since(0).await;
        if let Some(failed) = self.broken.borrow().clone() {
            return failed;
        }
        if let Some(reason) = self.progress.not_understood() {
            return GroupFailed::NotUnderstood(reason);
        }
        match &self.raft.metrics().borrow_watched().running_state {
            Err(Fatal::StorageError(error)) => GroupFailed::Storage(error.to_string()),
            Err(fatal) => GroupFailed::Engine(fatal.to_string()),
            Ok(()) => GroupFailed::Engine("it is gone".to_owned()),
        }
    }

    /// Stops the group permanently, because the disk failed while a snapshot was written.
    pub(super) async fn disk_failed(&self, error: &io::Error) {
        self.rounds.fail();
        let failed = GroupFailed::Storage(format!("a snapshot: {error}"));
        self.broken.borrow_mut().get_or_insert(failed);
        self.shutdown().await;
    }

    /// Waits for the end of the log's running sync, unless the disk is slow.
    pub(crate) async fn await_quick_sync(&self) {
        self.log.wal().await_quick_sync().await;
    }

    /// Causes a small write to the log, which shows whether the disk works.
    pub fn touch_log(&self) {
        if let Some(committed) = self.log.committed().filter(|_| !self.log.wal().is_disk_full()) {
            // If the log has failed, `failed` reports it.
            let _failed = self.log.wal().committed(&super::convert::log_id_record(&committed));
        }
    }

    /// Stops the group. Its open proposals end with `Unknown`.
    pub async fn shutdown(&self) {
        self.peers.unregister(self.spec.shard);
        self.stopped.notify_all();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = self.spec.shard.0, "openraft did not stop in order: {error}");
        }
    }

    /// Starts two tasks: one takes a snapshot when many bytes have been applied, the other purges
    /// the log after each snapshot.
    fn start_snapshots(&self) {
        let (compactor, progress) = (self.compactor.clone(), self.progress.clone());
        let work = async move {
            loop {
                let version = progress.snapshot_due.version();
                progress.snapshot_due.since(version).await;
                if compactor.run().await.is_err() {
                    return;
                }
            }
        };
        drop(E::Rt::spawn(until_stopped::<E>(self.stopped.clone(), work)));
        let compactor = self.compactor.clone();
        let cutting = async move {
            // If openraft has stopped, `failed` reports it.
            let _stopped = compactor.follow().await;
        };
        drop(E::Rt::spawn(until_stopped::<E>(self.stopped.clone(), cutting)));
    }
}

pub(super) async fn until_stopped<E: Env>(stopped: Rc<Notify>, work: impl Future<Output = ()>) {
    match E::Rt::select2(stopped.since(0), work).await {
        Select2::First(()) | Select2::Second(()) => {}
    }
}

/// Makes the log fit the newest intact snapshot; fails if entries are missing between the two.
fn connect<E: Env>(
    spec: &GroupSpec,
    log: &Log<E>,
    loaded: Option<&Loaded>,
) -> Result<(), GroupError> {
    let covered = loaded.and_then(|loaded| loaded.meta.last_log_id);
    if let Some(covered) = covered {
        log.reconcile(covered)?;
    }
    if log.purged() > covered {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let (log_begins, covered) = (index(log.purged()), index(covered));
        return Err(GroupError::SnapshotMissing { shard: spec.shard, log_begins, covered });
    }
    Ok(())
}
