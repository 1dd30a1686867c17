//! The shards of one core: opens the log and the Raft groups, and starts the shards' tasks.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use leasehold_core::{Change, Changes, State};
use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::ShardId;
use openraft::AsyncRuntime as _;
use rand::Rng as _;

use super::Rt;
use super::host::Host;
use super::setup::Setup;
use crate::audited::{Audited, Source};
use crate::env::{Clock as _, Env};
use crate::error::NodeError;
use crate::lease::CoreWheel;
use crate::raft::{ApplySink, Group, Peers};
use crate::shard::{Beginning, Shard, ShardCore, run_evictions, run_wheel};
use crate::wal::{Wal, WalConfig, WalError, WalIdentity};

type Shards<E> = Vec<Rc<Shard<E>>>;

/// Opens what the disk holds of this core's shards.
pub(super) async fn open<H: Host>(
    host: &H,
    (setup, core): (&Setup, usize),
    record: &BirthRecord,
    peers: &Rc<Peers<H::Env>>,
    wheel: &CoreWheel,
) -> Result<(Wal<H::Env>, Shards<H::Env>), NodeError> {
    let disks = host.open_disks()?;
    let identity = WalIdentity {
        cluster: record.cluster,
        node: setup.me.node,
        disk: setup.me.disk,
        core: core as u32,
        cores: setup.cores as u32,
        boot: setup.boot,
    };
    let config = WalConfig { must_exist: disks.has_log, ..setup.limits.wal.clone() };
    let opened = Wal::open(config, identity, disks.log, || Rt::<H>::thread_rng().next_u64()).await;
    let (wal, mut recovered) = opened.map_err(|error| match error {
        WalError::Missing => host.log_missing(),
        error => NodeError::Damaged(error.to_string()),
    })?;
    // Must come before this node's first vote. From then on a missing log is a loss.
    host.mark_log_begun().map_err(|error| NodeError::Storage(error.to_string()))?;
    let shard_core = ShardCore {
        shards_total: record.shards,
        clock: host.clock(),
        wheel: wheel.clone(),
        metrics: setup.metrics.handle(core as u32),
        watch_sizes: setup.limits.watch_sizes,
        access: setup.access.clone(),
        state_size_max: setup.limits.state_size_max,
        ttl_ms_max: setup.start.ttl_ms_max,
        token_floor: setup.start.token_floor,
    };
    let recorded = setup.record_prefixes.union(&setup.audit_prefixes);
    let mut shards = Vec::new();
    for id in (0..record.shards).skip(core).step_by(setup.cores).map(ShardId) {
        let state = Rc::new(RefCell::new(State::new(id)));
        let audited = (!recorded.all().is_empty()).then(|| {
            let Setup { me, audit_prefixes, .. } = setup;
            let source =
                Source { cluster: record.cluster, node: me.node, shard: id, shards: record.shards };
            let log = &leasehold_log::RECORD;
            Rc::new(RefCell::new(Audited::new(
                recorded.clone(),
                audit_prefixes.clone(),
                source,
                log,
            )))
        });
        let audit = audited.clone().map(|audited| Audit {
            audited,
            state: Rc::clone(&state),
            clock: host.clock(),
        });
        let sink = Rc::new(ShardSink { audit, ..ShardSink::new(host.observer(id)) });
        let group = Group::open(
            setup.group(record.cluster, id),
            wal.shard(id),
            recovered.remove(&id).unwrap_or_default(),
            disks.snapshots.clone(),
            Rc::clone(peers),
            Rc::clone(&state),
            Rc::clone(&sink) as _,
        );
        let group = group.await.map_err(|error| NodeError::Damaged(error.to_string()))?;
        let shard = Shard::new(id, group, state, Rc::clone(peers), shard_core.clone(), audited);
        sink.connect(&shard);
        shards.push(shard);
    }
    Ok((wal, shards))
}

/// Starts the tasks of a core's shards.
pub fn start_shards<E: Env>(
    shards: &[Rc<Shard<E>>],
    beginning: Beginning,
    wheel: CoreWheel,
    clock: E::Clock,
) {
    for shard in shards {
        drop(E::Rt::spawn(Rc::clone(shard).run_proposals()));
        drop(E::Rt::spawn(Rc::clone(shard).run_deadlines()));
        drop(E::Rt::spawn(Rc::clone(shard).run_leadership(beginning)));
        drop(E::Rt::spawn(Rc::clone(shard).run_named_deadlines()));
        drop(E::Rt::spawn(Rc::clone(shard).run_watches()));
        drop(E::Rt::spawn(Rc::clone(shard).run_first_states()));
        drop(E::Rt::spawn(Rc::clone(shard).run_freshness()));
        drop(E::Rt::spawn(Rc::clone(shard).run_recall()));
    }
    drop(E::Rt::spawn(run_evictions(shards.to_vec())));
    drop(E::Rt::spawn(run_wheel(wheel, shards.to_vec(), clock)));
}

/// Passes what a group applies to its shard. A group needs its sink before that shard exists.
pub struct ShardSink<E: Env> {
    observer: Option<Rc<dyn ApplySink>>,
    shard: OnceCell<Rc<Shard<E>>>,
    audit: Option<Audit<E>>,
}

/// The audited keys. They also get what a group applies while it opens, before there is a shard.
struct Audit<E: Env> {
    audited: Rc<RefCell<Audited>>,
    state: Rc<RefCell<State>>,
    clock: E::Clock,
}

impl<E: Env> ShardSink<E> {
    /// Creates a sink that tells `observer` first.
    pub fn new(observer: Option<Rc<dyn ApplySink>>) -> Self {
        Self { observer, shard: OnceCell::new(), audit: None }
    }

    /// Tells `shard` from now on.
    pub fn connect(&self, shard: &Rc<Shard<E>>) {
        self.shard.get_or_init(|| Rc::clone(shard));
    }
}

impl<E: Env> ApplySink for ShardSink<E> {
    fn counted(&self, commands: usize) {
        self.shard.get().inspect(|shard| shard.counted(commands));
    }

    fn dated(&self, wall_ms: u64) {
        if let Some(Audit { audited, clock, .. }) = &self.audit {
            audited.borrow_mut().dated(wall_ms, || clock.wall_ms());
        }
        self.shard.get().inspect(|shard| shard.dated(wall_ms));
    }

    fn applied(&self, state: &State, events: &[Change]) {
        self.observer.as_ref().inspect(|observer| observer.applied(state, events));
        self.shard.get().inspect(|shard| shard.applied(events));
    }

    fn keep(&self, changes: &mut Changes) {
        if let Some(Audit { audited, state, .. }) = &self.audit {
            match self.shard.get() {
                Some(shard) => shard.audit(&mut audited.borrow_mut(), changes),
                None => audited.borrow_mut().applied(&state.borrow(), changes, false, |_| None),
            }
        }
        self.shard.get().inspect(|shard| shard.keep(changes));
    }

    fn answered(&self) {
        self.shard.get().inspect(|shard| shard.answered());
    }

    fn installed(&self, state: &State) {
        self.observer.as_ref().inspect(|observer| observer.installed(state));
        if let Some(Audit { audited, clock, .. }) = &self.audit {
            audited.borrow_mut().installed(state, clock.wall_ms());
        }
        self.shard.get().inspect(|shard| shard.installed());
    }
}
