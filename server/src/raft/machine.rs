//! The state machine that openraft drives: committed entries become outcomes and events.
//!
//! Applies each command once, in log order, and passes its events to the sink. The proposal is
//! answered once its whole entry is applied. Nothing is decided here. An entry that cannot be
//! decoded stops the group: another build wrote it, and a guess would let the replicas' states
//! diverge.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use leasehold_core::{BatchView, Change, Changes, State};
use leasehold_protocol::command::ArchivedCommand;
use openraft::AsyncRuntime;
use openraft::EntryPayload;
use openraft::Instant as _;
use openraft::storage::{EntryResponder, RaftStateMachine};

use super::rounds::Rounds;
use super::snapshot::{Builder, Built, Loaded, SnapshotFile, Snapshots};
use super::storage::Log;
use super::types::{Applied, Entry, EntryData, LogId, RaftTypes, SnapshotMeta, StoredMembership};
use crate::env::channels::Notify;
use crate::env::{Env, give_way};

/// Number of applied commands and their events after which other tasks get their turn. One command
/// may hand keys over to `leasehold_core::GRANTS_MAX` waiters, or end a lease with thousands of holds,
/// so the turn may end within an entry.
pub(super) const STEPS_PER_TURN: usize = 4096;
/// A turn also ends after this time, because a step takes several times longer in a large state.
const TURN_MAX: Duration = Duration::from_millis(1);
/// Number of steps between two readings of the clock.
const STEPS_PER_READING: usize = 64;
/// If there was nothing to apply for this long, other tasks have had their turn.
const PAUSE_MIN: Duration = Duration::from_micros(50);
/// A state of several times this size lets as many times more entries pass between two snapshots, so
/// that what they cost for each entry does not grow with it.
pub(super) const STATE_SIZE_PER_INTERVAL: usize = 16 * 1024 * 1024;

/// Receives what happened to the state, in the same step in which it happened. Must not borrow the
/// state mutably and should return quickly.
pub trait ApplySink: 'static {
    /// Announces how many commands will be applied together, before `applied` is called for each.
    fn counted(&self, _commands: usize) {}
    /// Announces the proposer's wall time of these commands, in Unix milliseconds.
    fn dated(&self, _wall_ms: u64) {}
    /// Reports one applied command: `state` is the state right after it, and `events` are its own.
    fn applied(&self, state: &State, events: &[Change]);
    /// Offers the events that `applied` has reported since the last call, for what can follow the
    /// replies. Called after each entry, and before other tasks run within one.
    fn keep(&self, _changes: &mut Changes) {}
    /// Reports that the outcomes of an entry's commands were sent to the proposer, if it is on this
    /// node.
    fn answered(&self);
    /// Reports that a snapshot replaced the state. Whatever happened in between is part of the new
    /// state, but of no event.
    fn installed(&self, state: &State);
}

/// State shared between the group and its state machine.
pub(crate) struct Progress {
    /// Raised when `snapshot_bytes` have been applied since the last snapshot was started.
    pub(crate) snapshot_due: Notify,
    snapshot_bytes: u64,
    /// Why an entry could not be decoded, once that has happened.
    not_understood: RefCell<Option<String>>,
}

impl Progress {
    pub(crate) fn new(snapshot_bytes: u64) -> Rc<Self> {
        let (snapshot_due, not_understood) = (Notify::default(), RefCell::default());
        Rc::new(Self { snapshot_due, snapshot_bytes, not_understood })
    }

    /// Returns why an entry could not be decoded, if that has stopped the group.
    pub(crate) fn not_understood(&self) -> Option<String> {
        self.not_understood.borrow().clone()
    }

    fn applied(&self, before: u64, after: u64) {
        if before < self.snapshot_bytes && self.snapshot_bytes <= after {
            self.snapshot_due.notify_all();
        }
    }
}

/// What has been applied since other tasks last ran.
struct Turn<E: Env> {
    began: <E::Rt as AsyncRuntime>::Instant,
    steps: usize,
    is_over: bool,
}

impl<E: Env> Turn<E> {
    fn begin() -> Self {
        Self { began: <E::Rt as AsyncRuntime>::Instant::now(), steps: 0, is_over: false }
    }

    fn count(&mut self, steps: usize) {
        let reads_clock = self.steps % STEPS_PER_READING + steps >= STEPS_PER_READING;
        self.steps += steps;
        self.is_over =
            self.steps >= STEPS_PER_TURN || reads_clock && self.began.elapsed() >= TURN_MAX;
    }
}

/// Returns the number of remaining times that a command changes. These cause no events.
fn records_in(command: &ArchivedCommand) -> usize {
    match command {
        ArchivedCommand::RecordRemaining { leases } => leases.len(),
        ArchivedCommand::ForgetRemaining { leases } => leases.len(),
        _ => 0,
    }
}

/// See the module.
pub(crate) struct Machine<E: Env> {
    state: Rc<RefCell<State>>,
    sink: Rc<dyn ApplySink>,
    snapshots: Rc<Snapshots<E>>,
    log: Log<E>,
    rounds: Rc<Rounds>,
    progress: Rc<Progress>,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// What the sink has not been offered yet.
    changes: Changes,
    turn: Turn<E>,
    /// When `apply` last ran out of entries.
    paused: <E::Rt as AsyncRuntime>::Instant,
    /// How often the number of entries has called for a snapshot since the last one.
    intervals: usize,
}

impl<E: Env> Machine<E> {
    /// Creates a state machine that starts with `loaded` or, without it, with `state` as it is.
    pub(crate) fn new(
        state: Rc<RefCell<State>>,
        sink: Rc<dyn ApplySink>,
        snapshots: Rc<Snapshots<E>>,
        log: Log<E>,
        progress: Rc<Progress>,
        loaded: Option<Loaded>,
    ) -> Self {
        let rounds = log.rounds().clone();
        let (applied, membership) = (None, StoredMembership::default());
        let mut this = Self {
            state,
            sink,
            snapshots,
            log,
            rounds,
            progress,
            applied,
            membership,
            changes: Changes::default(),
            turn: Turn::begin(),
            paused: <E::Rt as AsyncRuntime>::Instant::now(),
            intervals: 0,
        };
        if let Some(Loaded { meta, state }) = loaded {
            this.replace(&meta, state);
        }
        this
    }

    fn replace(&mut self, meta: &SnapshotMeta, state: State) {
        let former = self.state.replace(state);
        drop(E::Rt::spawn(free::<E>(former.into_pieces())));
        self.applied = meta.last_log_id;
        meta.last_log_id.iter().for_each(|last| self.rounds.applied(last));
        self.membership = meta.last_membership.clone();
        self.log.snapshot_membership(self.applied, &self.membership);
        self.snapshots.logged.set(0);
        self.sink.installed(&self.state.borrow());
    }

    async fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let outcomes = match entry.payload {
            EntryPayload::Blank => Applied::default(),
            EntryPayload::Normal(data) => self.apply_batch(entry.log_id, &data).await?,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Applied::default()
            }
        };
        self.applied = Some(entry.log_id);
        Ok(outcomes)
    }

    async fn apply_batch(&mut self, at: LogId, data: &EntryData) -> io::Result<Applied> {
        let batch = BatchView::of(data.bytes()).map_err(|error| {
            let text = format!(
                "the entry at {at} is not understood: {error}; if a newer version wrote it, run \
                 that version on this node"
            );
            self.progress.not_understood.replace(Some(text.clone()));
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?;
        self.sink.counted(batch.commands.len());
        self.sink.dated(batch.wall_ms);
        let mut outcomes = Vec::with_capacity(batch.commands.len());
        for command in batch.commands {
            if self.turn.is_over {
                self.offer_changes();
                give_way::<E>().await;
                self.turn = Turn::begin();
            }
            let (changes, mut state) = (&mut self.changes, self.state.borrow_mut());
            let before = changes.list.len();
            outcomes.push(state.apply_archived(batch.grants_max, batch.wall_ms, command, changes));
            drop(state);
            let events = &changes.list[before..];
            self.sink.applied(&self.state.borrow(), events);
            self.turn.count(1 + events.len() + records_in(command));
        }
        let logged = &self.snapshots.logged;
        let before = logged.replace(logged.get() + data.bytes().len() as u64);
        self.progress.applied(before, logged.get());
        Ok(Applied(outcomes))
    }

    fn offer_changes(&mut self) {
        self.sink.keep(&mut self.changes);
        self.changes.clear();
    }
}

/// Frees the pieces of a state or a log, and lets other tasks run in between, however many they are.
pub(super) async fn free<E: Env>(mut pieces: impl Iterator) {
    const FREED_PER_TURN: usize = 2048;
    while pieces.by_ref().take(FREED_PER_TURN).count() == FREED_PER_TURN {
        give_way::<E>().await;
    }
}

impl<E: Env> RaftStateMachine<RaftTypes<E>> for Machine<E> {
    type SnapshotData = SnapshotFile<E>;
    type SnapshotBuilder = Builder<E>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes<E>>>> + Unpin,
    {
        // The core submits a sync or an answer only between its tasks. The leader waits for those, and
        // not for what a follower applies.
        if self.rounds.leadership().is_none() {
            if self.log.has_started_large_sync() {
                give_way::<E>().await;
            } else {
                E::after_output().await;
            }
        }
        if self.paused.elapsed() >= PAUSE_MIN {
            self.turn = Turn::begin();
        }
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let at = entry.log_id;
            let applied = self.apply_entry(entry).await?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
            self.offer_changes();
            self.sink.answered();
            self.rounds.applied(&at);
        }
        self.paused = <E::Rt as AsyncRuntime>::Instant::now();
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<E>> {
        self.intervals += 1;
        let is_due = self.intervals >= self.state.borrow().size() / STATE_SIZE_PER_INTERVAL;
        if self.snapshots.is_needed.take() || is_due || force {
            return Some(self.get_snapshot_builder().await);
        }
        None
    }

    async fn get_snapshot_builder(&mut self) -> Builder<E> {
        self.intervals = 0;
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        Builder::new(self.snapshots.clone(), meta, &self.state.borrow())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile<E>,
    ) -> io::Result<()> {
        let state = self.snapshots.adopt(meta, snapshot).await?;
        self.replace(meta, state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Built<E>>> {
        Ok(self.snapshots.current())
    }
}
