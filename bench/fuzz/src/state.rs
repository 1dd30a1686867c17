//! What becomes a shard's state: batches, snapshot files and backups.

use leasehold_core::backup::Inspector;
use leasehold_core::snapshot::{Decoder, Encoder};
use leasehold_core::{Batch, State, invariants};
use leasehold_protocol::command::{Caller, Command, Level, Want};
use leasehold_protocol::ids::{ClusterId, LeaseId, Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::request::Request;
use leasehold_server::identity::RestorePlan;
use leasehold_server::raft::remains;
use leasehold_server::wal::Recovered;
use leasehold_sim_env::SimEnv;
use leasehold_testkit::samples::requests;

use crate::log::{on_disk, write};
use crate::{golden, without_checksums};

const SECRET: Secret = Secret([0; 16]);
const SNAPSHOT: &str =
    "snapshot-00000-00000000000000000169-00000000000000000001-00000000000000000001.snap";
/// It has a resized semaphore, a waiter for several keys, and a short TTL.
const LEVEL_2_SNAPSHOT: &str =
    "snapshot-00001-00000000000000000099-00000000000000000005-00000000000000000002.snap";

/// Returns commands after which one lease holds two keys, and two others wait for them.
fn contention() -> Vec<Command> {
    let mut commands =
        vec![Command::Begin { token_base: Token(0) }, Command::Upgrade { to: Level::V2 }];
    for lease in 1..=3 {
        let caller = Caller {
            lease: LeaseId(lease),
            secret: SECRET,
            number: Number(1),
            floor: Number(0),
            acks: Vec::new(),
        };
        commands.push(Command::Open { ttl_ms: 5_000, secret: SECRET, label: Vec::new() });
        let want = |key: &[u8]| Want {
            key: key.to_vec(),
            mode: Mode::EXCLUSIVE,
            limit: 0,
            reentrant: false,
        };
        let wants = vec![want(b"a"), want(b"b")];
        commands.push(Command::AcquireAll {
            caller,
            wants,
            own: None,
            value: Vec::new(),
            wait_ms: 1_000,
            delay_ms: 0,
        });
    }
    commands
}

pub(crate) fn batches() -> Vec<Vec<u8>> {
    let commands = requests().into_iter().filter_map(|(_, request)| match request {
        Request::Command(request) => Some(request.command),
        _ => None,
    });
    commands
        .map(|last| Batch { wall_ms: 1, commands: [contention(), vec![last]].concat() }.encode())
        .collect()
}

/// A valid batch leads to a sound state, which survives a snapshot.
pub(crate) fn check_batch(input: &[u8]) -> bool {
    let Ok(batch) = Batch::decode(input) else { return false };
    assert_eq!(Batch::decode(&batch.encode()).as_ref(), Ok(&batch));
    let mut state = State::new(ShardId(0));
    for command in &batch.commands {
        state.apply(batch.wall_ms, command, &mut Vec::new());
    }
    check_state(&state);
    true
}

pub(crate) fn check_state(state: &State) {
    invariants::check(state).expect("a sound state");
    let mut decoder = Decoder::new();
    Encoder::new(state).for_each(|chunk| decoder.feed(&chunk).expect("a sound chunk"));
    assert_eq!(decoder.finish().expect("a sound snapshot").digest(), state.digest());
}

pub(crate) fn snapshots() -> Vec<Vec<u8>> {
    let files = [
        format!("f5a26d6/stored/node1/core-0/{SNAPSHOT}"),
        format!("a0df6476/stored/node5/core-0/{LEVEL_2_SNAPSHOT}"),
    ];
    files.map(|path| without_checksums(golden(&path), check_snapshot)).into()
}

pub(crate) fn check_snapshot(input: &[u8]) -> bool {
    // The reader expects the shard and the cluster that the header names.
    let (shard, name) = if input.get(12) == Some(&1) {
        (ShardId(1), LEVEL_2_SNAPSHOT)
    } else {
        (ShardId(0), SNAPSHOT)
    };
    let cluster =
        ClusterId(input.get(16..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default());
    let state = on_disk(async |disk| {
        write(disk, name, input).await;
        remains::<SimEnv>(disk, cluster, shard, Recovered::default()).await
    });
    // A damaged snapshot is passed over, which leaves an empty state.
    state.inspect(check_state).is_ok_and(|state| state.digest() != State::new(shard).digest())
}

pub(crate) fn backups() -> Vec<Vec<u8>> {
    let files = ["40add644/stored/backup", "40add644/policy/backup", "a0df6476/stored/backup"];
    files.map(|path| without_checksums(golden(path), check_backup)).into()
}

pub(crate) fn check_backup(input: &[u8]) -> bool {
    let mut inspector = Inspector::new();
    inspector.feed(input).is_ok()
        && inspector.finish().is_ok_and(|old| RestorePlan::new(&old, old.header.wall_ms, 0).is_ok())
}
