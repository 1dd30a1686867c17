//! Runs openraft's own storage test suite over our log, state machine and snapshots, on a simulated
//! disk.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::FutureExt as _;
use leasehold_core::{Batch, Change, State};
use leasehold_protocol::command::Command;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, Secret, ShardId, Token};
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{AsyncRuntime, EntryPayload, StorageError};

use super::machine::{ApplySink, Machine, Progress, STATE_SIZE_PER_INTERVAL, STEPS_PER_TURN, free};
use super::rounds::Rounds;
use super::snapshot::{Owner, Snapshots};
use super::spec::Timings;
use super::storage::Log;
use super::types::{Entry, EntryData, LeaderId, LogId, RaftTypes};
use crate::env::give_way;
use crate::wal::{Recovered, Wal, WalConfig, WalIdentity};
use leasehold_sim_env::SimEnv;
use leasehold_sim_env::disk::{SimDisk, SimDiskConfig};
use leasehold_sim_env::rt::{SimRt, WorldConfig};

struct Deaf;

impl ApplySink for Deaf {
    fn applied(&self, _state: &State, _events: &[Change]) {}
    fn answered(&self) {}
    fn installed(&self, _state: &State) {}
}

/// Opens a state machine on an empty disk.
async fn open() -> (Log<SimEnv>, Rc<Snapshots<SimEnv>>, Rc<RefCell<State>>, Machine<SimEnv>) {
    let disk = SimDisk::new(1, SimDiskConfig::default());
    let cluster = ClusterId([1; 16]);
    let identity =
        WalIdentity { cluster, node: NodeId(1), disk: DiskId([1; 16]), core: 0, cores: 1, boot: 1 };
    let config = WalConfig { segment_len: 64 * 1024, ..WalConfig::default() };
    let opened = Wal::<SimEnv>::open(config, identity, disk.clone(), || 7).await;
    let (wal, _) = opened.expect("an empty disk opens");
    let shard = ShardId(0);
    let rounds = |vote: Option<&_>| Rounds::new(NodeId(1), Timings::default(), vote);
    let log = Log::open(wal.shard(shard), Recovered::default(), rounds, Box::new(|_| {}));
    let log = log.expect("nothing is damaged");
    let owner = Owner { cluster, shard };
    let (snapshots, _) = Snapshots::open(disk, wal.shard(shard), owner).await.expect("no file");
    let state = Rc::new(RefCell::new(State::new(shard)));
    let progress = Progress::new(u64::MAX);
    let machine =
        Machine::new(state.clone(), Rc::new(Deaf), snapshots.clone(), log.clone(), progress, None);
    (log, snapshots, state, machine)
}

struct Builder;

impl StoreBuilder<RaftTypes<SimEnv>, Log<SimEnv>, Machine<SimEnv>> for Builder {
    async fn build(
        &self,
    ) -> Result<((), Log<SimEnv>, Machine<SimEnv>), StorageError<RaftTypes<SimEnv>>> {
        let (log, _, _, machine) = open().await;
        Ok(((), log, machine))
    }
}

#[test]
fn the_engines_storage_suite_passes() {
    SimRt::with_config(11, WorldConfig::default()).block_on(async {
        Suite::test_all(Builder).await.expect("every case passes");
    });
}

/// A task that counts its turns.
fn count_turns() -> Rc<Cell<usize>> {
    let turns = Rc::new(Cell::new(0));
    let counted = turns.clone();
    drop(SimRt::spawn(async move {
        loop {
            counted.set(counted.get() + 1);
            give_way::<SimEnv>().await;
        }
    }));
    turns
}

#[test]
fn other_tasks_run_while_a_long_entry_is_applied_and_a_state_is_freed() {
    SimRt::with_config(1, WorldConfig::default()).block_on(async {
        let ((), _log, mut machine) = Builder.build().await.expect("an empty disk opens");
        let open = Command::Open { ttl_ms: 5_000, secret: Secret([1; 16]), label: vec![] };
        let mut commands = vec![open; 4 * STEPS_PER_TURN];
        commands[0] = Command::Begin { token_base: Token(1) };
        let mut state = State::new(ShardId(0));
        for command in &commands {
            state.apply(1, command, &mut Vec::new());
        }
        let turns = count_turns();
        apply(&mut machine, 1, commands).await;
        let applied = turns.get();
        assert!(applied >= 4, "{applied} turns while it was applied");
        free::<SimEnv>(state.into_pieces()).await;
        assert!(turns.get() >= applied + 2, "{} turns in all", turns.get());
    });
}

/// Applies the commands as the entry of this index.
async fn apply(machine: &mut Machine<SimEnv>, index: u64, commands: Vec<Command>) {
    let data = EntryData::from(Batch { wall_ms: 1, commands }.encode());
    let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    let entry = Entry { log_id, payload: EntryPayload::Normal(data) };
    machine.apply(futures_util::stream::iter([Ok((entry, None))])).await.expect("sound");
}

#[test]
fn lone_commands_never_pause_but_entries_without_a_gap_do() {
    SimRt::with_config(1, WorldConfig::default()).block_on(async {
        let ((), _log, mut machine) = Builder.build().await.expect("an empty disk opens");
        let (turns, steps) = (count_turns(), STEPS_PER_TURN as u64);
        for index in 1..=2 * steps {
            give_way::<SimEnv>().await;
            let lone = apply(&mut machine, index, vec![Command::HandOver]);
            assert!(lone.now_or_never().is_some(), "entry {index} waited");
        }
        let before = turns.get();
        for index in 2 * steps + 1..=5 * steps {
            apply(&mut machine, index, vec![Command::HandOver]).await;
        }
        assert!(turns.get() > before);
    });
}

#[test]
fn a_large_state_lets_more_entries_pass_between_snapshots_unless_the_log_needs_one() {
    SimRt::with_config(1, WorldConfig::default()).block_on(async {
        let (_log, snapshots, state, mut machine) = open().await;
        assert!(machine.try_create_snapshot_builder(false).await.is_some(), "the state is small");
        let open = Command::Open { ttl_ms: 5_000, secret: Secret([1; 16]), label: vec![b'l'; 128] };
        state.borrow_mut().apply(1, &Command::Begin { token_base: Token(1) }, &mut Vec::new());
        while state.borrow().size() < 3 * STATE_SIZE_PER_INTERVAL {
            state.borrow_mut().apply(1, &open, &mut Vec::new());
        }
        let mut taken = Vec::new();
        for attempt in 0..7 {
            snapshots.is_needed.set(attempt == 3);
            taken.push(machine.try_create_snapshot_builder(false).await.is_some());
        }
        assert_eq!(taken, [false, false, true, true, false, false, true]);
    });
}
