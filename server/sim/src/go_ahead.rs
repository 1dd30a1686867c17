//! Takes the nodes at their word. When they agree that a node may be stopped, revoked or removed, or
//! that a node is ready, the simulator acts on that, and grants must resume soon enough for a lock with
//! the default TTL. In a healthy cluster, they must agree within seconds.
//!
//! What is stopped stays stopped, so each round has a cluster of its own.

use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::rt::{SimRng, SimRt};
use openraft_rt::AsyncRuntime;

use crate::cluster::Cluster;
use crate::coverage::Seen;
use crate::handover;
use crate::harm::{FLAP, Harm, any_but};
use crate::params::{Hardware, Params};
use crate::round::{FOR_GOOD, LOOK_EVERY, Round};

const SHARD: ShardId = ShardId(0);
/// Time within which a healthy cluster agrees.
const AGREE: Duration = Duration::from_secs(5);
/// Time in which the nodes must notice a fault: the pause between two new connections, and the time
/// limit of one.
const SETTLE: Duration = Duration::from_secs(5);
/// Time within which grants resume. A lock with the default TTL has two thirds of 10 s left at least.
const RESUME: Duration = Duration::from_secs(5);
/// Number of largest values that keep a lagging node busy for longer than `SETTLE` and `RESUME`.
const BACKLOG: u64 = 400;

/// What a round asks for.
#[derive(Clone, Copy, Debug)]
enum Question {
    Stop,
    /// The same again and again, beside faults that come and go.
    Insist,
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
    use Question::{Insist, Joined, Remove, Restarted, Revoke, Stop, Transfer};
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
    let ask =
        |question| Round::play(seeds.next(), &params, async |round| round.ask(question).await);
    [Stop, Revoke, Remove, Transfer, Restarted, Joined, Insist].into_iter().map(ask).collect()
}

impl Round {
    async fn ask(&self, question: Question) -> Seen {
        self.cluster.timeline.note(format!("GO-AHEAD {question:?}"));
        let leader = self.until_healthy().await;
        let is_given = match question {
            Question::Stop => self.stop(leader).await,
            Question::Insist => self.insist(leader).await,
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
            Question::Stop | Question::Insist => Seen::StoppedBesideFaults,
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
        self.begin(&plain.map(|_| Harm::draw(cluster, leader)).collect::<Vec<_>>());
    }

    fn begin(&self, harms: &[Harm]) {
        self.cluster.timeline.note(format!("HARM {harms:?}"));
        for harm in harms {
            harm.begin(&self.cluster, FOR_GOOD);
        }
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

    /// Asks the leader until it agrees, as a rollout does. Grants must go on after that good moment.
    async fn insist(&self, leader: u64) -> bool {
        let spare = 0..self.cluster.params.nodes / 2;
        self.begin(&spare.map(|_| Harm::draw_recurring(&self.cluster, leader)).collect::<Vec<_>>());
        SimRt::sleep(SETTLE).await;
        let agrees = async {
            while !self.may_stop(leader).await {
                SimRt::sleep(LOOK_EVERY).await;
            }
        };
        let is_given = SimRt::timeout(FLAP[0], agrees).await.is_ok();
        if is_given {
            self.begin(&[Harm::Dead(leader)]);
            SimRt::sleep(FLAP[1]).await;
        }
        is_given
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
        let is_begun = self.change_members(None, Some(self.any_node())).await;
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
        while !self.change_members(Some(new), Some(old)).await {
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
        self.begin(&stopped.map(Harm::Dead).collect::<Vec<_>>());
        true
    }

    async fn may_stop(&self, node: u64) -> bool {
        self.look(node, |health, now| health.may_stop(now).is_ok()).await
    }
}
