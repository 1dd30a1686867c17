//! A short run on a cluster of its own, which follows a script and has no other clients.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::ids::{Number, Secret, ShardId};
use leasehold_protocol::member::MemberChangeRequest;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::shard_of;
use leasehold_server::admin::Health;
use leasehold_server::env::{Clock as _, MonoTime};
use leasehold_sim_env::rt::{SimClock, SimRt};
use leasehold_testkit::plain;
use openraft_rt::{AsyncRuntime, MpscReceiver as _};

use crate::asker::{Asker, request};
use crate::cluster::Cluster;
use crate::link::Link;
use crate::node::CLUSTER;
use crate::operator;
use crate::params::Params;

pub(crate) const SECRET: Secret = Secret([5; 16]);
/// Longer than any round.
pub(crate) const FOR_GOOD: Duration = Duration::from_mins(8);
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Time after which a change of the members counts as refused.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Round {
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) asker: Asker,
}

impl Round {
    /// Returns the script's result, or the cluster if it has violated anything.
    pub(crate) fn play<T>(
        seed: u64,
        params: &Params,
        script: impl AsyncFnOnce(&Self) -> T,
    ) -> Result<T, Rc<Cluster>> {
        let mut rt = SimRt::with_config(seed, params.world);
        let world = rt.world().clone();
        let (cluster, result) = rt.block_on(async {
            let round = Self::on(Cluster::start(&world, params));
            let result = SimRt::timeout(FOR_GOOD / 2, script(&round)).await;
            (round.cluster.clone(), result.map_err(|_| round.wrong("the round does not end")))
        });
        result.ok().filter(|_| cluster.violations.list().is_empty()).ok_or(cluster)
    }

    pub(crate) fn on(cluster: Rc<Cluster>) -> Self {
        let host = cluster.net.host(cluster.world.add_domain(Duration::from_secs(1), 0));
        Self { asker: Asker { host, cluster: CLUSTER, rng: cluster.world.rng().fork() }, cluster }
    }

    pub(crate) fn wrong(&self, what: &str) {
        let rule = if self.cluster.params.rejoins { "rejoin" } else { "go-ahead" };
        self.cluster.violations.add(rule, what);
    }

    pub(crate) async fn until_ready(&self, node: u64) {
        while !self.look(node, |health, _| health.unready().is_empty()).await {
            SimRt::sleep(LOOK_EVERY).await;
        }
    }

    pub(crate) async fn change_members(&self, add: Option<u64>, remove: Option<u64>) -> bool {
        let change = operator::change(add, remove);
        self.cluster.timeline.note(format!("OPERATOR asks for {change:?}"));
        let request = Request::MemberChange(MemberChangeRequest { change, timeout_ms: 3_000 });
        let reply = SimRt::timeout(CHANGE_TIMEOUT, self.asker.ask(&self.living(), &request)).await;
        matches!(reply, Ok(Reply::MemberChanged(_)))
    }

    pub(crate) fn any_node(&self) -> u64 {
        1 + self.asker.rng.below(self.cluster.params.nodes)
    }

    pub(crate) fn living(&self) -> Vec<u64> {
        let machines = self.cluster.machines().into_iter();
        machines.filter(|machine| machine.is_serving()).map(|machine| machine.node).collect()
    }

    /// Asks what the admin port of a node would ask. A dead node says no.
    pub(crate) async fn look(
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
    pub(crate) async fn take_locks(&self, shard: ShardId, count: u64, value_len: usize) {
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
            && let Some(link) =
                Link::open_to(&self.asker.host, self.asker.cluster, leader.node).await
        {
            let answers = acquires.into_iter().map(|it| link.request(&request(shard, it)));
            for mut answer in answers.collect::<Vec<_>>() {
                answer.recv().await;
            }
        }
        plain::granted(
            &self.asker.command(&self.living(), shard, last).await.expect("the key is free"),
        );
    }
}
