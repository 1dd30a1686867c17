//! At the end of some runs the cluster is lost, and another one is created from its last backup,
//! with any number of nodes and shards. It uses the server's own plan and heritage, but no files and
//! no messages between the founders. The new cluster must satisfy:
//!
//! - its tokens are above every token that the old cluster ever granted, also after the backup; so
//!   are its lease ids and revisions;
//! - it has no leases, holds or waiters, and knows no session of the old cluster, whose clients it
//!   refuses;
//! - it grants nothing until the waiting time has passed since its leader began, whichever node
//!   leads.

use std::rc::Rc;
use std::time::Duration;

use leasehold_core::backup::Contents;
use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{ClusterId, HoldSetVersion, LeaseId, Number, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{RenewItem, RenewRequest, Request};
use leasehold_protocol::shard::shard_of;
use leasehold_server::env::Clock;
use leasehold_server::identity::{Edition, Heritage, PendingRestore, RestorePlan};
use leasehold_sim_env::rt::{SimClock, SimRt};
use leasehold_testkit::plain;
use openraft_rt::AsyncRuntime;

use crate::asker::{Asker, TIMEOUT_MS};
use crate::cluster::{Cluster, Death};
use crate::coverage::Seen;
use crate::ledger::Ledger;
use crate::link::Link;
use crate::node::{CLUSTER, record};
use crate::params::{Params, RATE_PPM_MAX};

/// Id of the new cluster.
const RESTORED: ClusterId = ClusterId([2; 16]);

/// Simulated time, in addition to the waiting time of two leaders, within which it must serve.
const LIMIT: Duration = Duration::from_mins(1);

/// Maximum delay until the simulator notices that a leader has begun.
const SEEN_LATE: Duration = Duration::from_millis(20);

const SECRET: Secret = Secret([7; 16]);
const KEYS: u64 = 6;

/// The highest values that the old cluster ever reached.
struct Highest {
    token: u64,
    lease: u64,
    revision: u64,
}

impl Highest {
    fn of(ledger: &Ledger) -> Self {
        let mut highest = Self { token: 0, lease: 0, revision: 0 };
        for shard in ledger.shards() {
            let log = ledger.shard(shard);
            highest.revision = highest.revision.max(log.latest());
            for event in log.events() {
                match event.kind {
                    EventKind::Granted { token, .. } => highest.token = highest.token.max(token.0),
                    EventKind::LeaseOpened { lease, .. } => {
                        highest.lease = highest.lease.max(lease.0);
                    }
                    _ => {}
                }
            }
        }
        highest
    }
}

/// Ends the old cluster and starts another one from its backup. Violations of the new cluster are
/// reported as those of the old one.
pub(crate) async fn restore(old: &Rc<Cluster>, contents: &Contents) {
    for machine in old.machines() {
        machine.lose(true);
        old.crash(&machine, Death::Killed, Duration::ZERO);
    }
    let rng = old.world.rng();
    let wait_ms = 300 + rng.below(2_500);
    let nodes = [1, 3, 3][rng.below(3) as usize];
    let params = Params { nodes, shards: 1 + rng.below(4) as u32, ..old.params };
    let born = born(contents, &params, wait_ms as u32);
    old.timeline.note(format!("RESTORED into {nodes} nodes, {} shards", params.shards));
    let new = Cluster::start_as(&old.world, &params, born);
    let domain = old.world.add_domain(Duration::from_secs(1), 0);
    let asker = Asker { host: new.net.host(domain), cluster: RESTORED, rng: rng.fork() };
    let probe = Probe { old, new: &new, asker, nodes: (1..=nodes).collect(), wait_ms };
    if SimRt::timeout(LIMIT, probe.run()).await.is_err() {
        new.violations.add("G8", &format!("a restored cluster does not serve within {LIMIT:?}"));
    }
    for violation in new.violations.list() {
        old.violations.add("restored", &violation);
    }
}

/// Returns the record that the founders agree on.
fn born(contents: &Contents, params: &Params, wait_ms: u32) -> BirthRecord {
    let plan = RestorePlan::new(contents, SimClock.wall_ms(), 0, wait_ms)
        .expect("no counter is at its end");
    let heritage =
        Heritage::of_restore(PendingRestore { plan, ttl_ms: u32::MAX }, Edition::default());
    let (token_base, restored) = heritage.terms(None);
    let restored = Some(restored);
    BirthRecord { cluster: RESTORED, restored, ..record(params.nodes, params.shards, token_base) }
}

struct Probe<'a> {
    old: &'a Rc<Cluster>,
    new: &'a Rc<Cluster>,
    asker: Asker,
    nodes: Vec<u64>,
    wait_ms: u64,
}

impl Probe<'_> {
    async fn run(&self) {
        let highest = Highest::of(&self.old.ledger);
        self.new.form().await;
        for shard in self.new.shards() {
            self.is_empty(shard, &highest).await;
            self.knows_nobody(shard).await;
        }
        if Link::open_to(&self.asker.host, CLUSTER, 1).await.is_some() {
            self.wrong("a client of the old cluster is let in");
        }
        self.change_leader().await;
        for key in 0..KEYS {
            self.first_grant(format!("key/{key}").as_bytes(), &highest).await;
        }
        self.new.coverage.count(Seen::Restored);
        self.old.coverage.count(Seen::Restored);
        while !self.new.agrees() {
            SimRt::sleep(Duration::from_millis(5)).await;
        }
    }

    fn wrong(&self, what: &str) {
        self.new.violations.add("restore", what);
    }

    /// Checks that a shard begins empty and above the old cluster's highest revision.
    async fn is_empty(&self, shard: ShardId, highest: &Highest) {
        loop {
            let leader = self.new.leader(shard).and_then(|leader| leader.running());
            if let Some(node) = leader {
                let state = node.shard(shard).state.borrow();
                if state.begun() {
                    let (keys, leases) = (state.list(b"", b"", 1).0, state.leases_len());
                    if !keys.is_empty() || leases > 0 {
                        self.wrong(&format!("shard {shard} begins with {keys:?}, {leases} leases"));
                    }
                    if state.revision().0 <= highest.revision {
                        self.wrong(&format!("shard {shard} begins at {:?}", state.revision()));
                    }
                    return;
                }
            }
            SimRt::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Checks that sessions of the old cluster are dead in the new one.
    async fn knows_nobody(&self, shard: ShardId) {
        for lease in (1..=5).map(LeaseId) {
            let item = RenewItem { lease, secret: SECRET, version: HoldSetVersion(0) };
            let renew = RenewRequest { shard, timeout_ms: TIMEOUT_MS, items: vec![item] };
            let reply = self.asker.ask(&self.nodes, &Request::Renew(renew)).await;
            let Reply::Renewed(renewed) = &reply else {
                return self.wrong(&format!("a renewal of an old lease gave {reply:?}"));
            };
            if renewed.results[0].error != Some(ErrorCode::LEASE_DEAD) {
                self.wrong(&format!("a renewal of an old lease gave {renewed:?}"));
            }
        }
    }

    /// Occasionally kills a leader while nothing is granted yet.
    async fn change_leader(&self) {
        SimRt::sleep(Duration::from_millis(self.asker.rng.below(self.wait_ms / 2))).await;
        let leader = self.new.leader(ShardId(0)).filter(|_| self.asker.rng.chance(500));
        if let Some(leader) = leader {
            self.old.timeline.note(format!("RESTORED: node {} dies", leader.node));
            self.old.coverage.count(Seen::RestoredUnderAnother);
            self.new.crash(
                &leader,
                Death::Killed,
                Duration::from_millis(self.asker.rng.below(1_000)),
            );
        }
    }

    async fn first_grant(&self, key: &[u8], highest: &Highest) {
        let shard = shard_of(key, self.new.born.shards);
        let open = Command::Open { ttl_ms: 60_000, secret: SECRET, label: b"probe".to_vec() };
        let opened = self.command(shard, open).await;
        let Some(Outcome::Opened { lease, .. }) = opened else {
            return self.wrong(&format!("an opening gave {opened:?}"));
        };
        if lease.0 <= highest.lease {
            self.wrong(&format!("lease {} was the old cluster's", lease.0));
        }
        let caller =
            Caller { lease, secret: SECRET, number: Number(1), floor: Number(0), acks: vec![] };
        let acquire = plain::acquire(caller, key, vec![], 0);
        let granted = self.command(shard, acquire).await;
        let Some(Outcome::Granted(grant)) = granted else {
            return self.wrong(&format!("an acquire gave {granted:?}"));
        };
        if grant.token.0 <= highest.token {
            let (token, highest) = (grant.token.0, highest.token);
            self.wrong(&format!("token {token} is not above the old cluster's {highest}"));
        }
        self.waited(shard, grant.revision.0);
    }

    /// Checks that the grant came after the waiting time of the leader that gave it, unless an earlier
    /// leader had ended the quarantine.
    fn waited(&self, shard: ShardId, revision: u64) {
        let log = self.new.ledger.shard(shard);
        let events = log.events();
        let end = events.iter().find(|event| event.kind == EventKind::QuarantineEnded);
        let ended_ns = end.and_then(|end| log.applied_ns(end.revision.0));
        let granted_ns = log.applied_ns(revision);
        let (Some(granted_ns), Some(led_ns)) = (granted_ns, self.new.led_ns(shard)) else { return };
        if ended_ns.is_some_and(|ended_ns| ended_ns < led_ns) {
            return;
        }
        let Some(waited_ns) = granted_ns.checked_sub(led_ns) else { return };
        let waited = Duration::from_nanos(waited_ns) + SEEN_LATE;
        let wait = Duration::from_millis(self.wait_ms);
        if waited + wait.mul_f64(RATE_PPM_MAX as f64 / 1e6) < wait {
            self.wrong(&format!(
                "shard {shard} grants {waited:?} after its leader began, not {wait:?}"
            ));
        }
    }

    /// Returns the outcome of a command; `None` if it was refused for good.
    async fn command(&self, shard: ShardId, command: Command) -> Option<Outcome> {
        self.asker.command(&self.nodes, shard, command).await
    }
}
