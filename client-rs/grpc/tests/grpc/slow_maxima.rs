//! The documented maxima in combination. Each row of the table builds a state with the longest keys
//! and labels, makes the largest step of one kind, and passes both through every consumer.

mod readers;
mod scene;
mod watchers;

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold::Client;
use leasehold_harness::cluster::Spec;
use leasehold_protocol::ids::Mode;
use leasehold_protocol::limits::{
    KEY_LEN_MAX, LEASE_CLAIMS_MAX, LOCK_DELAY_MS_MAX, PAGE_LEN_MAX, PERMITS_MAX, QUEUE_LEN_MAX,
    VALUE_LEN_MAX,
};
use tokio::task::JoinSet;

use self::scene::Scene;
use self::watchers::Watchers;
use crate::rig::Rig;

/// One session, the owner, holds all keys. Rivals wait for all of them.
#[derive(Clone, Copy)]
struct Row {
    /// With two, a connection may drain while a step is still being sent.
    cores: u32,
    keys: usize,
    /// Whether the keys are in all shards, and not below the group's prefix.
    is_spread: bool,
    value_len: usize,
    delay_ms: u32,
    /// The permits of each key; 0 for locks.
    limit: u32,
    rivals: usize,
    rival_mode: Mode,
    partitions: u32,
    step: Step,
    /// The holders and waiters of each key after the step.
    result: (u32, u32),
    /// Whether watches must get the step's events, and no state instead.
    is_delivered: bool,
}

#[derive(Clone, Copy)]
enum Step {
    OwnerCloses,
    OwnerExpires,
    RivalCloses,
    LimitRises,
}

const BASE: Row = Row {
    cores: 1,
    keys: LEASE_CLAIMS_MAX,
    is_spread: false,
    value_len: VALUE_LEN_MAX,
    delay_ms: 0,
    limit: 0,
    rivals: 0,
    rival_mode: Mode::SHARED,
    partitions: 2,
    step: Step::OwnerCloses,
    result: (0, 0),
    is_delivered: false,
};

macro_rules! table {
    ($($name:ident: { $($field:ident: $value:expr),* })*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "extended"]
        async fn $name() {
            Box::pin(run(Row { $($field: $value,)* ..BASE })).await;
        }
    )*};
}

table! {
    a_full_session_closes: {}
    a_full_session_expires_into_delays: { step: Step::OwnerExpires, delay_ms: LOCK_DELAY_MS_MAX }
    a_full_session_hands_over: { rivals: 1, rival_mode: Mode::EXCLUSIVE, result: (1, 0) }
    a_full_session_stops_waiting: {
        rivals: 1, step: Step::RivalCloses, result: (1, 0), is_delivered: true
    }
    more_readers_enter_than_one_step_grants: { keys: 1, rivals: 4_200, result: (4_200, 0) }
    readers_crowd_keys_of_all_shards: {
        cores: 2, keys: 64, is_spread: true, rivals: PAGE_LEN_MAX as usize,
        result: (PAGE_LEN_MAX, 0)
    }
    a_semaphore_opens_wide: {
        keys: 1, limit: 1, rivals: 2_047, rival_mode: Mode::permits(1), step: Step::LimitRises,
        result: (PERMITS_MAX, 1_024)
    }
    // A node sends slots as bits and the gateway as numbers, so only the gateway exceeds 4 MiB.
    all_permits_of_many_semaphores_move: {
        cores: 2, keys: 1_500, value_len: 0, limit: PERMITS_MAX, rivals: 1,
        rival_mode: Mode::permits(PERMITS_MAX), result: (1, 0), is_delivered: true
    }
    a_full_queue_advances: {
        keys: 1, value_len: 0, rivals: QUEUE_LEN_MAX, rival_mode: Mode::EXCLUSIVE,
        result: (1, 99_999), is_delivered: true
    }
    the_largest_group_rebalances: { cores: 2, partitions: PERMITS_MAX }
}

/// The numbers of holders and waiters of those keys of a row that have any.
#[derive(Clone, Default, PartialEq, Eq)]
struct Counts(BTreeMap<String, (u32, u32)>);

impl Counts {
    fn set(&mut self, key: &str, counts: (u32, u32)) {
        if counts == (0, 0) {
            self.0.remove(key);
        } else if key.ends_with('#') {
            self.0.insert(key.to_owned(), counts);
        }
    }
}

impl Row {
    fn key(&self, number: usize) -> String {
        let tag = if self.is_spread { "" } else { "{group}/" };
        format!("{:#<KEY_LEN_MAX$}", format!("{}/{tag}{number:04}", name()))
    }

    fn counts(&self, each: (u32, u32)) -> Counts {
        let mut counts = Counts::default();
        (0..self.keys).for_each(|number| counts.set(&self.key(number), each));
        counts
    }
}

/// The longest name of a group, and the prefix of all keys.
fn name() -> String {
    "n".repeat(480)
}

const STATE_MIB_MAX: u64 = 256;
/// Only a consumer that is stuck takes this long.
const STUCK: Duration = Duration::from_mins(2);

async fn completes<T>(consumer: &str, work: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(STUCK, work).await;
    result.unwrap_or_else(|_| panic!("{consumer} is stuck"))
}

async fn run(row: Row) {
    let spec = Spec { nodes: 1, shards: 2, ..Spec::default() };
    let mut rig = Rig::of(spec.flag("cores", row.cores).flag("state-max-mib", STATE_MIB_MAX), &[]);
    let mut scene = Scene::build(&rig.cluster, row);
    let client = Client::with_config(rig.cluster.client_config()).await.expect("connected");
    let mut workers = JoinSet::new();
    completes("a group", add_worker(&client, row, &mut workers)).await;
    let watchers = completes("a state", Watchers::begin(&rig, &client, row)).await;

    scene.step(&rig.cluster);
    watchers.check(&rig, &client, row).await;
    completes("a group after the step", add_worker(&client, row, &mut workers)).await;
    readers::gateway(&rig, row).await;
    readers::command_line(&rig.cluster, row);
    readers::backup(&rig.cluster);
    readers::restarts(&mut rig.cluster, row);
}

/// Starts a worker, and waits until all workers have equal shares.
async fn add_worker(
    client: &Client,
    row: Row,
    workers: &mut JoinSet<Result<(), leasehold::Error>>,
) {
    let group = client.group(name(), row.partitions).ttl(Duration::from_mins(10));
    workers.spawn(group.run_until(std::future::pending(), |partition| async move {
        partition.stopping().await;
        Ok(())
    }));
    let shares = vec![row.partitions as usize / workers.len(); workers.len()];
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let owners = client.group_status(&name()).await.expect("readable").owners;
        if owners.iter().map(|owner| owner.partitions.len()).collect::<Vec<_>>() == shares {
            return;
        }
    }
}
