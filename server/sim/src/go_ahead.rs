//! Takes the nodes at their word. When they agree that a node may be stopped, revoked or removed, or
//! that a node is ready, the simulator acts on that, and grants must resume soon enough for a lock with
//! the default TTL. In a healthy cluster, they must agree within seconds.
//!
//! What is stopped stays stopped, so each round has a cluster of its own.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::ids::{NodeId, Number, Secret, ShardId};
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_protocol::member::MemberChangeRequest;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::shard_of;
use leasehold_server::admin::Health;
use leasehold_server::env::{Clock as _, MonoTime};
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::{SimClock, SimRng, SimRt};
use leasehold_testkit::plain;
use openraft_rt::{AsyncRuntime, MpscReceiver as _};

use crate::asker::{Asker, request};
use crate::cluster::Cluster;
use crate::coverage::Seen;
use crate::harm::{Harm, any_but};
use crate::link::Link;
use crate::node::CLUSTER;
use crate::params::{Hardware, Params};
use crate::{handover, operator};

const SHARD: ShardId = ShardId(0);
const SECRET: Secret = Secret([5; 16]);
/// Time within which a healthy cluster agrees.
const AGREE: Duration = Duration::from_secs(5);
/// Time in which the nodes must notice a fault: the pause between two new connections, and the time
/// limit of one.
const SETTLE: Duration = Duration::from_secs(5);
/// Time within which grants resume. A lock with the default TTL has two thirds of 10 s left at least.
const RESUME: Duration = Duration::from_secs(5);
/// Longer than any round.
const FOR_GOOD: Duration = Duration::from_mins(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Number of largest values that keep a lagging node busy for longer than `SETTLE` and `RESUME`.
const BACKLOG: u64 = 400;

/// What a round asks for.
#[derive(Clone, Copy, Debug)]
enum Question {
    Stop,
    Revoke,
    Remove,
    Transfer,
    /// Whether a node that has just started is ready.
    Restarted,
    /// Whether a node that replaces a dead one is ready.
    Joined,
}

/// Asks each question once. Returns what was seen, or the cluster that has broken its word.
pub(crate) fn rounds(seed: u64, params: &Params) -> Result<Vec<Seen>, Rc<Cluster>> {
    use Question::{Joined, Remove, Restarted, Revoke, Stop, Transfer};
    if params.nodes == 1 || params.hardware != Hardware::Fast {
        return Ok(Vec::new());
    }
    // A backlog must stay in the log, in a few large entries.
    let params = Params {
        shards: params.shards.min(2),
        snapshot_entries: 10_000,
        segment_len: 1 << 20,
        ..*params
    };
    let seeds = SimRng::new(seed);
    let ask = |question| {
        let mut rt = SimRt::with_config(seeds.next(), params.world);
        let world = rt.world().clone();
        let (cluster, seen) = rt.block_on(async {
            let round = Round::new(Cluster::start(&world, &params));
            let seen = SimRt::timeout(FOR_GOOD / 2, round.ask(question)).await;
            (round.cluster.clone(), seen.map_err(|_| round.wrong("the round does not end")))
        });
        seen.ok().filter(|_| cluster.violations.list().is_empty()).ok_or(cluster)
    };
    [Stop, Revoke, Remove, Transfer, Restarted, Joined].into_iter().map(ask).collect()
}

struct Round {
    cluster: Rc<Cluster>,
    asker: Asker,
}

impl Round {
    fn new(cluster: Rc<Cluster>) -> Self {
        let host = cluster.net.host(cluster.world.add_domain(Duration::from_secs(1), 0));
        Self { asker: Asker { host, cluster: CLUSTER, rng: cluster.world.rng().fork() }, cluster }
    }

    fn wrong(&self, what: &str) {
        self.cluster.violations.add("go-ahead", what);
    }

    async fn ask(&self, question: Question) -> Seen {
        self.cluster.timeline.note(format!("GO-AHEAD {question:?}"));
        let leader = self.until_healthy().await;
        let is_given = match question {
            Question::Stop => self.stop(leader).await,
            Question::Revoke => self.revoke(leader).await,
            Question::Remove => self.remove(leader).await,
            Question::Transfer => return self.transfer(leader).await,
            Question::Restarted => self.restart(leader).await,
            Question::Joined => self.join(leader).await,
        };
        if !is_given {
            return Seen::GoAheadRefused;
        }
        for shard in self.cluster.shards() {
            if SimRt::timeout(RESUME, self.take_locks(shard, 1, 0)).await.is_err() {
                self.wrong(&format!(
                    "after {question:?}, shard {shard} grants nothing for {RESUME:?}"
                ));
            }
        }
        match question {
            Question::Stop => Seen::StoppedBesideFaults,
            Question::Revoke => Seen::RevokedBesideFaults,
            Question::Remove => Seen::RemovedBesideFaults,
            _ => Seen::StoppedAfterReadiness,
        }
    }

    /// Takes locks until every node may stop, and returns the leader.
    async fn until_healthy(&self) -> u64 {
        self.cluster.form().await;
        for node in 1..=self.cluster.params.nodes {
            let agrees = async {
                while !self.may_stop(node).await {
                    self.take_locks(SHARD, 4, 0).await;
                    SimRt::sleep(10 * LOOK_EVERY).await;
                }
            };
            if SimRt::timeout(AGREE, agrees).await.is_err() {
                self.wrong(&format!("node {node} of a healthy cluster may not stop"));
            }
        }
        self.cluster.form().await;
        self.cluster.leader(SHARD).expect("it has just been seen").node
    }

    /// Begins a hidden fault for each node that the cluster can spare, and up to as many plain ones.
    async fn harm(&self, leader: u64, plain_permille: u64) {
        let (cluster, spare) = (&self.cluster, self.cluster.params.nodes / 2);
        let hidden: Vec<_> = (0..spare).map(|_| Harm::draw_hidden(cluster, leader)).collect();
        self.begin(&hidden);
        // In a cluster that hardly commits any more, a part of the backlog is enough.
        let lags = hidden.iter().any(|harm| matches!(harm, Harm::Lags(_)));
        let backlog = self.take_locks(SHARD, if lags { BACKLOG } else { 1 }, VALUE_LEN_MAX);
        let _ = SimRt::timeout(RESUME, backlog).await;
        let plain = (0..spare).filter(|_| self.asker.rng.chance(plain_permille));
        self.begin(&Vec::from_iter(plain.map(|_| Harm::draw(cluster, leader))));
    }

    fn begin(&self, harms: &[Harm]) {
        self.cluster.timeline.note(format!("HARM {harms:?}"));
        harms.iter().for_each(|harm| harm.begin(&self.cluster, FOR_GOOD));
    }

    /// Stops the first node that agrees. The leader is asked first, because its stop demands the most.
    async fn stop(&self, leader: u64) -> bool {
        self.harm(leader, 400).await;
        SimRt::sleep(SETTLE).await;
        for node in [leader].into_iter().chain(1..=self.cluster.params.nodes) {
            if self.may_stop(node).await {
                self.begin(&[Harm::Dead(node)]);
                return true;
            }
        }
        false
    }

    /// Simulated nodes have no certificates. So the leader is asked as for a revocation, and the node
    /// is then killed.
    async fn revoke(&self, leader: u64) -> bool {
        self.harm(leader, 400).await;
        SimRt::sleep(SETTLE).await;
        let node = self.any_node();
        let may_go =
            self.look(leader, move |it, now| it.can_spare(&[NodeId(node)], &[], now).is_ok());
        let may_go = may_go.await;
        if may_go {
            self.begin(&[Harm::Dead(node)]);
        }
        may_go
    }

    async fn remove(&self, leader: u64) -> bool {
        self.harm(leader, 400).await;
        SimRt::sleep(SETTLE).await;
        let is_begun = self.change_members(None, self.any_node()).await;
        if is_begun {
            SimRt::sleep(SETTLE).await;
        }
        is_begun
    }

    /// A leader whose disk hangs also hands over by itself.
    async fn transfer(&self, leader: u64) -> Seen {
        self.harm(leader, 300).await;
        let by_hand = self.asker.rng.chance(500);
        if !by_hand {
            self.begin(&[Harm::HungDisk(leader)]);
        }
        handover::check(&self.cluster, leader, by_hand, handover::WATCH_LONG).await;
        Seen::WatchedBesideHiddenFaults
    }

    /// Starts a node that has a backlog, and stops the leader as soon as that node is ready.
    async fn restart(&self, leader: u64) -> bool {
        let node = any_but(&self.cluster, leader);
        self.cluster.machine(node).lose(true);
        Harm::Dead(node).begin(&self.cluster, Duration::ZERO);
        self.take_locks(SHARD, BACKLOG / 2, VALUE_LEN_MAX).await;
        self.begin(&[Harm::Lags(node)]);
        self.cluster.machine(node).lose(false);
        if SimRt::timeout(SETTLE, self.until_ready(node)).await.is_err() {
            Harm::Lags(node).end(&self.cluster);
        }
        self.stop_others_when_ready(node, leader).await
    }

    /// Replaces a dead node, and stops the leader as soon as the new one is ready. Slow disks stretch
    /// the time in which it has the whole log, but no vote.
    async fn join(&self, leader: u64) -> bool {
        let old = any_but(&self.cluster, leader);
        self.begin(&[Harm::Dead(old)]);
        let sync = Duration::from_millis(self.asker.rng.below(100));
        let slow = SimDiskConfig { sync_min: sync, sync_max: sync, ..self.cluster.params.disk };
        self.cluster.members().iter().for_each(|machine| machine.mend_disk(slow));
        let new = self.cluster.set_up(None).node;
        while !self.change_members(Some(new), old).await {
            SimRt::sleep(LOOK_EVERY).await;
        }
        self.stop_others_when_ready(new, leader).await
    }

    /// Stops as many nodes as the cluster can spare only if `node` does its part.
    async fn stop_others_when_ready(&self, node: u64, first: u64) -> bool {
        self.until_ready(node).await;
        let others = self.living().into_iter().filter(|other| ![first, node].contains(other));
        let stopped =
            [first].into_iter().chain(others).take(self.cluster.params.nodes as usize / 2);
        self.begin(&Vec::from_iter(stopped.map(Harm::Dead)));
        true
    }

    async fn until_ready(&self, node: u64) {
        while !self.look(node, |health, _| health.unready().is_empty()).await {
            SimRt::sleep(LOOK_EVERY).await;
        }
    }

    async fn change_members(&self, add: Option<u64>, remove: u64) -> bool {
        let change = operator::change(add, Some(remove));
        self.cluster.timeline.note(format!("OPERATOR asks for {change:?}"));
        let request = Request::MemberChange(MemberChangeRequest { change, timeout_ms: 3_000 });
        let reply = SimRt::timeout(SETTLE, self.asker.ask(&self.living(), &request)).await;
        matches!(reply, Ok(Reply::MemberChanged(_)))
    }

    fn any_node(&self) -> u64 {
        1 + self.asker.rng.below(self.cluster.params.nodes)
    }

    fn living(&self) -> Vec<u64> {
        let machines = self.cluster.machines().into_iter();
        machines.filter(|machine| machine.is_serving()).map(|machine| machine.node).collect()
    }

    async fn may_stop(&self, node: u64) -> bool {
        self.look(node, |health, now| health.may_stop(now).is_ok()).await
    }

    /// Asks what the admin port of a node would ask. A dead node says no.
    async fn look(
        &self,
        node: u64,
        agrees: impl FnOnce(&Health, MonoTime) -> bool + 'static,
    ) -> bool {
        let machine = self.cluster.machine(node);
        let Some(metrics) = machine.running().and_then(|it| it.metrics.clone()) else {
            return false;
        };
        let answer = async move { agrees(metrics.health(), SimClock.now()) };
        self.cluster.world.spawn_in(machine.domain, answer).await.unwrap_or(false)
    }

    /// Takes `count` locks at once under a new lease, so that they fill few entries.
    async fn take_locks(&self, shard: ShardId, count: u64, value_len: usize) {
        let open = Command::Open { ttl_ms: 60_000, secret: SECRET, label: Vec::new() };
        let opened = self.asker.command(&self.living(), shard, open).await;
        let lease = plain::opened(&opened.expect("nothing forbids a lease"));
        let keys = (0..).map(|index| format!("{}/{index}", lease.0));
        let keys = keys.filter(|key| shard_of(key.as_bytes(), self.cluster.params.shards) == shard);
        let acquire = |(number, key): (u64, String)| {
            let caller = Caller {
                lease,
                secret: SECRET,
                number: Number(number),
                floor: Number(0),
                acks: vec![],
            };
            plain::acquire(caller, key, vec![0; value_len], 0)
        };
        let mut acquires: Vec<_> = (1..=count).zip(keys).map(acquire).collect();
        let last = acquires.pop().expect("there is at least one");
        if let Some(leader) = self.cluster.leader(shard).filter(|_| count > 1)
            && let Some(link) = Link::open(&self.asker.host, leader.node).await
        {
            let answers = acquires.into_iter().map(|it| link.request(&request(shard, it)));
            for mut answer in Vec::from_iter(answers) {
                answer.recv().await;
            }
        }
        plain::granted(
            &self.asker.command(&self.living(), shard, last).await.expect("the key is free"),
        );
    }
}
