//! The machines: each has a disk, a clock and a supervisor that starts its node again after
//! every death. The first are the cluster's founders; an operator sets up further ones.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold_check::history::Led;
use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::member::SEATS;
use leasehold_server::admin::Metrics;
use leasehold_server::identity::{Heritage, Promise};
use leasehold_sim_env::disk::{SimDisk, SimDiskConfig, Tear};
use leasehold_sim_env::net::SimNet;
use leasehold_sim_env::rt::{DomainId, SimRt, SimWorld};
use openraft_rt::AsyncRuntime;

use crate::bounds::Bounds;
use crate::coverage::{Coverage, Seen};
use crate::history::Violations;
use crate::image::Image;
use crate::ledger::Ledger;
use crate::node::{Node, record, start};
use crate::params::{Hardware, Params, draw_rate_ppm};
use crate::tables::{Table, Tables};
use crate::timeline::Timeline;

/// Less than the shortest pause before an election.
const AT_ONCE_NS: u64 = 50_000_000;

/// How a machine's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// The process alone: what it wrote is still there, and its streams are reset.
    Killed,
    /// The machine: what was not synced may be gone, and its peers hear nothing.
    PowerLost,
    /// The machine with its disk; what comes back is an empty one.
    Wiped,
    /// The process, which has emptied its directory and given it this id.
    Discarded(u64),
}

/// One direction between two machines.
pub(crate) type Link = (DomainId, DomainId);

pub(crate) struct Machine {
    /// Its number, which also makes its addresses.
    pub(crate) node: u64,
    /// Its configured id, which is its number unless it has a copy of another configuration.
    pub(crate) seat: Cell<u64>,
    /// The id in its data directory, and the number of that directory if it is not the first.
    pub(crate) owner: Cell<(u64, u64)>,
    /// What is in its `keep-dir`.
    pub(crate) kept: RefCell<Option<Heritage>>,
    /// Whether an operator has run `leaseholdd bootstrap` there.
    pub(crate) has_consent: Cell<bool>,
    /// Those of its latest process, even if that has no cluster.
    pub(crate) metrics: RefCell<Option<Arc<Metrics>>>,
    pub(crate) domain: DomainId,
    /// One for each core.
    pub(crate) disks: RefCell<Vec<SimDisk>>,
    /// The cores whose logs are marked as begun.
    pub(crate) logs_begun: RefCell<BTreeSet<usize>>,
    /// Failures and refusals of the disk when the node was started.
    troubles: Cell<(u64, u64)>,
    boots: Cell<u64>,
    death: Cell<Death>,
    down: Cell<Duration>,
    /// When its process last ended.
    died_ns: Cell<Option<u64>>,
    /// Its disk was replaced: it is no member any more and stays outside.
    wiped: Cell<bool>,
    /// Whether its disk was put back to an earlier state.
    pub(crate) image: Cell<Image>,
    /// Where it is configured to look for its cluster.
    pub(crate) looks_for: Vec<u64>,
    /// What its directory says of its cluster.
    pub(crate) promised: RefCell<Option<Promise>>,
    /// Its directory says that the node was removed: it does not start again.
    removed: Cell<bool>,
    /// It does not come back before the operator says so.
    lost: Cell<bool>,
    /// The end of the longest log of each shard that a process of its left.
    left: RefCell<BTreeMap<ShardId, u64>>,
    running: RefCell<Option<Rc<Node>>>,
}

impl Machine {
    pub(crate) fn running(&self) -> Option<Rc<Node>> {
        self.running.borrow().clone()
    }

    /// Whether its process has started.
    pub(crate) fn is_serving(&self) -> bool {
        self.running.borrow().is_some()
    }

    pub(crate) fn boots(&self) -> u64 {
        self.boots.get()
    }

    /// Returns the disk that faults strike; on every other machine, that of the second core.
    pub(crate) fn disk(&self) -> SimDisk {
        let disks = self.disks.borrow();
        disks[self.node as usize % disks.len()].clone()
    }

    pub(crate) fn is_wiped(&self) -> bool {
        self.wiped.get()
    }

    /// Its disk was replaced or rolled back, so that it cannot take part any more.
    pub(crate) fn has_lost_log(&self) -> bool {
        self.is_wiped() || self.image.get() != Image::Current
    }

    /// Its log is lost, and of the nodes that it looks for none is a member any more: nobody tells
    /// it what has become of it.
    pub(crate) fn knows_nobody(&self, voters: &BTreeSet<u64>) -> bool {
        let gone = |node: &u64| *node == self.node || !voters.contains(node);
        self.has_lost_log() && self.looks_for.iter().all(gone)
    }

    /// Moves the data directory of another machine here, which must then be wiped.
    pub(crate) fn take_data_of(&self, other: &Self) {
        self.disks.replace(other.disks.borrow().clone());
        self.logs_begun.replace(other.logs_begun.borrow().clone());
        self.promised.replace(other.promised.borrow().clone());
        self.owner.set(other.owner.get());
    }

    /// Its directory says that the node was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.get()
    }

    /// The operator cannot reach it for as long as he likes, or can again.
    pub(crate) fn lose(&self, lost: bool) {
        self.lost.set(lost);
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.get()
    }

    /// From now on nothing is wrong with the disk.
    pub(crate) fn mend_disk(&self, config: SimDiskConfig) {
        self.disk().heal();
        self.disks.borrow().iter().for_each(|disk| disk.set_config(config));
    }

    /// True if the node runs on although its disk failed under it. It may if the disk was full: a
    /// segment that is made ahead can wait.
    pub(crate) fn outlives_its_disk(&self) -> bool {
        self.running.borrow().is_some() && self.disk().failures() > self.troubles.get().0
    }

    /// The end of the longest log of a shard that it ever had.
    pub(crate) fn reached(&self, shard: ShardId) -> u64 {
        let left = self.left.borrow().get(&shard).copied().unwrap_or(0);
        let running = self.running.borrow();
        let has = running.as_ref().map(|node| node.shard(shard).group.status().last_index);
        left.max(has.unwrap_or(0))
    }

    /// Its process has ended.
    fn end(&self) {
        if let Some(node) = &*self.running.borrow() {
            for shard in &node.shards {
                let reached = self.reached(shard.id);
                self.left.borrow_mut().insert(shard.id, reached);
            }
        }
        self.running.take();
    }

    fn disk_troubles(&self) -> (u64, u64) {
        (self.disk().failures(), self.disk().refusals())
    }
}

pub(crate) struct Cluster {
    pub(crate) world: SimWorld,
    pub(crate) net: SimNet,
    machines: RefCell<Vec<Rc<Machine>>>,
    /// What the cluster is born with.
    pub(crate) born: Rc<BirthRecord>,
    pub(crate) ledger: Rc<Ledger>,
    pub(crate) tables: Rc<Tables>,
    pub(crate) violations: Rc<Violations>,
    pub(crate) coverage: Rc<Coverage>,
    pub(crate) timeline: Rc<Timeline>,
    pub(crate) params: Params,
    /// How many faults each cut link has: it heals with the last of them.
    cuts: RefCell<BTreeMap<Link, u32>>,
    /// The newest leadership of each shard: term, node, and since when.
    led: RefCell<BTreeMap<ShardId, (u64, u64, u64)>>,
    /// The starts of all leaders' terms.
    pub(crate) leaderships: RefCell<Vec<Led>>,
    pub(crate) bounds: Bounds,
    /// All faults are taken back.
    calm: Cell<bool>,
    /// Where clients look for nodes, besides those that nodes name.
    pub(crate) directory: Rc<RefCell<BTreeSet<u64>>>,
    /// An operator has asked for other members and does not know yet what became of it.
    pub(crate) changing: Cell<bool>,
    /// Number of events so far that may cost a leader its role or a client its connections.
    disturbances: Cell<u64>,
    /// Number of active faults whose cost cannot be predicted.
    doubts: Cell<u64>,
}

impl Cluster {
    /// All founders, started for the first time; node 1 forms the groups.
    pub(crate) fn start(world: &SimWorld, params: &Params) -> Rc<Self> {
        let record = record(params.nodes, params.shards, params.token_base);
        Self::start_as(world, params, record)
    }

    /// The same of a cluster that is born so.
    pub(crate) fn start_as(world: &SimWorld, params: &Params, born: BirthRecord) -> Rc<Self> {
        let cluster = Self::without_machines(world, params, born);
        for _ in 0..cluster.born.members.len() {
            let record = (*cluster.born).clone();
            cluster.set_up(Some(Promise { record, founded: true, joined: false }));
        }
        cluster
    }

    /// The founders of a lost cluster with empty data directories. Some have taken a new id already.
    pub(crate) fn start_empty(world: &SimWorld, params: &Params, lost: &Self) -> Rc<Self> {
        let cluster = Self::without_machines(world, params, (*lost.born).clone());
        for old in lost.machines().iter().take(lost.born.members.len()) {
            let machine = cluster.set_up(None);
            // The lowest node, which founds the cluster, may have lost its `keep-dir` too.
            machine
                .kept
                .replace(old.kept.take().filter(|_| old.node > 1 || world.rng().chance(500)));
            machine.owner.set(old.owner.get());
        }
        cluster
    }

    fn without_machines(world: &SimWorld, params: &Params, born: BirthRecord) -> Rc<Self> {
        let cluster = Rc::new(Self {
            world: world.clone(),
            net: SimNet::new(world, params.net),
            machines: RefCell::default(),
            born: Rc::new(born),
            ledger: Rc::default(),
            tables: Rc::default(),
            violations: Rc::default(),
            coverage: Rc::default(),
            timeline: Rc::new(Timeline::new()),
            params: *params,
            cuts: RefCell::default(),
            led: RefCell::default(),
            leaderships: RefCell::default(),
            bounds: Bounds::default(),
            calm: Cell::new(false),
            directory: Rc::default(),
            changing: Cell::new(false),
            disturbances: Cell::new(0),
            doubts: Cell::new(0),
        });
        cluster.publish();
        cluster
    }

    /// A further machine, with a fresh disk: it waits for admission.
    pub(crate) fn set_up(self: &Rc<Self>, promise: Option<Promise>) -> Rc<Machine> {
        let (world, rng) = (&self.world, self.world.rng());
        let node = self.machines.borrow().len() as u64 + 1;
        let looks_for = self.voters().into_iter().map(|node| node % SEATS).collect();
        let machine = Rc::new(Machine {
            node,
            seat: Cell::new(node),
            owner: Cell::new((node, 0)),
            kept: RefCell::default(),
            has_consent: Cell::new(false),
            metrics: RefCell::default(),
            domain: world.add_domain(Duration::from_secs(rng.below(1_000_000)), draw_rate_ppm(rng)),
            disks: RefCell::new(self.new_disks()),
            logs_begun: RefCell::default(),
            troubles: Cell::default(),
            boots: Cell::new(0),
            death: Cell::new(Death::Killed),
            down: Cell::new(Duration::ZERO),
            died_ns: Cell::new(None),
            wiped: Cell::new(false),
            image: Cell::new(Image::Current),
            looks_for,
            promised: RefCell::new(promise),
            removed: Cell::new(false),
            lost: Cell::new(false),
            left: RefCell::default(),
            running: RefCell::default(),
        });
        self.machines.borrow_mut().push(machine.clone());
        drop(SimRt::spawn(self.clone().supervise(machine.clone())));
        machine
    }

    /// A further machine with a copy of another one's configuration.
    pub(crate) fn set_up_in_seat(self: &Rc<Self>, seat: u64) -> Rc<Machine> {
        let machine = self.set_up(None);
        machine.seat.set(seat);
        self.renew_directory(&machine, seat);
        machine
    }

    /// Gives an empty data directory a node id and a new identity.
    pub(crate) fn renew_directory(&self, machine: &Machine, node: u64) {
        machine.owner.set((node, self.world.rng().next() | 1));
    }

    /// All machines there are.
    pub(crate) fn machines(&self) -> Vec<Rc<Machine>> {
        self.machines.borrow().clone()
    }

    pub(crate) fn machine(&self, node: u64) -> Rc<Machine> {
        self.machines.borrow()[(node % SEATS) as usize - 1].clone()
    }

    /// The nodes that vote, by the newest table that any of them has.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        let founders = || self.born.members.iter().map(|member| member.node.0).collect();
        self.tables.latest().map_or_else(founders, |table| table.voters)
    }

    /// Tells clients of all who vote now, as whoever keeps their configuration does.
    pub(crate) fn publish(&self) {
        self.directory.borrow_mut().extend(self.voters());
    }

    /// The machines of those nodes, less those whose logs are lost.
    pub(crate) fn members(&self) -> Vec<Rc<Machine>> {
        let voters = self.voters().into_iter().map(|node| self.machine(node));
        voters.filter(|machine| !machine.has_lost_log()).collect()
    }

    /// Waits until the groups are formed and led.
    pub(crate) async fn form(&self) {
        while self.shards().any(|shard| self.leader(shard).is_none()) {
            SimRt::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Nothing passes the link until everyone who cut it heals it.
    pub(crate) fn cut_link(&self, link: Link) {
        *self.cuts.borrow_mut().entry(link).or_default() += 1;
        self.net.cut(link.0, link.1);
    }

    /// Takes one cut back.
    pub(crate) fn heal_link(&self, link: Link) {
        let mut cuts = self.cuts.borrow_mut();
        let left = cuts.get_mut(&link).expect("a link that is healed was cut");
        *left -= 1;
        if *left == 0 {
            cuts.remove(&link);
            self.net.heal(link.0, link.1);
        }
    }

    /// Records an event that may cause a failover.
    pub(crate) fn disturb(&self) {
        self.disturbances.set(self.disturbances.get() + 1);
    }

    /// Number of such events.
    pub(crate) fn disturbances(&self) -> u64 {
        self.disturbances.get()
    }

    /// Counts the start or the end of a fault that may make everything slow.
    pub(crate) fn hamper(&self, hampered: bool) {
        let doubts = self.doubts.get();
        self.doubts.set(if hampered { doubts + 1 } else { doubts - 1 });
    }

    /// Whether the expected behaviour is uncertain, because the members change or something is
    /// slow.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let changes = self.tables.latest().is_some_and(|table| table.operation.is_some());
        let slow = self.params.hardware != Hardware::Fast || self.doubts.get() > 0;
        changes || self.changing.get() || slow
    }

    /// True from the end of the storm on.
    pub(crate) fn storm_is_over(&self) -> bool {
        self.calm.get()
    }

    /// Takes all cuts back: the storm is over.
    pub(crate) fn heal_links(&self) {
        self.calm.set(true);
        self.doubts.set(0);
        self.cuts.borrow_mut().clear();
        self.net.heal_all();
    }

    /// Ends a machine's process and starts it again after `down`.
    pub(crate) fn crash(&self, machine: &Machine, death: Death, down: Duration) {
        if !self.world.is_alive(machine.domain) {
            return;
        }
        machine.death.set(death);
        machine.down.set(down);
        if matches!(death, Death::PowerLost | Death::Wiped) {
            self.net.power_off(machine.domain);
        }
        self.world.kill(machine.domain);
    }

    /// The same after `polls` more steps of the process, and while it is down, of its next start.
    /// Its peers hear of the end of its streams in any case.
    pub(crate) fn crash_soon(&self, machine: &Machine, death: Death, polls: u64, down: Duration) {
        if self.world.is_alive(machine.domain) {
            machine.death.set(death);
            machine.down.set(down);
        }
        self.world.kill_after_polls(machine.domain, polls);
    }

    /// False if too many logs would be gone with this one, or might be once the members have changed.
    pub(crate) fn can_spare(&self, machine: &Machine) -> bool {
        let voters = self.voters();
        let operation = self.tables.latest().and_then(|table| table.operation);
        let gone = voters.len() - self.members().len();
        let enough = 2 * (gone + 1) < voters.len() && voters.contains(&machine.node);
        let settled = !self.changing.get() && operation.is_none();
        enough && settled && !machine.has_lost_log() && self.world.is_alive(machine.domain)
    }

    /// Takes the disk of a running machine away for good.
    pub(crate) fn wipe(&self, machine: &Machine, down: Duration) {
        machine.wiped.set(true);
        machine.image.set(Image::Current);
        self.crash(machine, Death::Wiped, down);
    }

    /// The node cannot go on, as it says; a real process exits.
    pub(crate) fn exit(&self, machine: &Machine, why: &str) {
        self.timeline.note(format!("node {} exits: {why}", machine.node));
        let ((failures, refusals), before) = (machine.disk_troubles(), machine.troubles.get());
        if (failures, refusals) == before {
            self.violations.add("exit", &format!("node {}, without reason: {why}", machine.node));
        } else {
            let failed = failures > before.0;
            self.coverage.count(if failed { Seen::EioExit } else { Seen::EnospcExit });
        }
        let rng = self.world.rng();
        let death = if rng.chance(500) { Death::PowerLost } else { Death::Killed };
        self.crash(machine, death, Duration::from_millis(1 + rng.below(500)));
    }

    /// The machine that leads the shard now, as far as it knows; the newest if several think so.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<Rc<Machine>> {
        let term = |machine: &&Rc<Machine>| {
            let leadership = machine.running()?.shard(shard).group.leadership()?;
            Some(leadership.term)
        };
        let machines = self.machines();
        let leading = machines.iter().filter(|machine| term(machine).is_some());
        leading.max_by_key(term).cloned()
    }

    /// The newest leader of the shard, if it led before this time.
    pub(crate) fn led_since(&self, shard: ShardId, true_ns: u64) -> Option<Rc<Machine>> {
        let (_, node, since_ns) = *self.led.borrow().get(&shard)?;
        (since_ns < true_ns).then(|| self.machine(node))
    }

    /// Since when the newest leader of the shard leads.
    pub(crate) fn led_ns(&self, shard: ShardId) -> Option<u64> {
        self.led.borrow().get(&shard).map(|(_, _, since_ns)| *since_ns)
    }

    /// All shards.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.params.shards).map(ShardId)
    }

    /// True if all members run, have applied the same, and one leads each shard.
    pub(crate) fn agrees(&self) -> bool {
        self.shards().all(|shard| self.agrees_on(shard))
    }

    fn agrees_on(&self, shard: ShardId) -> bool {
        let look = |machine: &Rc<Machine>| {
            let node = machine.running()?;
            let shard = node.shard(shard);
            let status = shard.group.status();
            let state = shard.state.borrow();
            Some((status.applied_index, status.last_index, state.revision(), state.digest()))
        };
        let Some(looks) = self.members().iter().map(look).collect::<Option<Vec<_>>>() else {
            return false;
        };
        self.leader(shard).is_some()
            && looks[0].0 == looks[0].1
            && looks.iter().all(|look| *look == looks[0])
    }

    /// True if no change of the members is under way, every shard has the voters of the table, as
    /// each of them knows, and the removed nodes know that they are.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(newest) = self.tables.latest() else { return true };
        let voters = newest.voters.iter().map(|node| NodeId(*node)).collect();
        let knows = |machine: &Rc<Machine>| {
            machine.running().is_some_and(|node| {
                Table::of(node.shard(ShardId(0)).state.borrow().members()) == newest
                    && node.shards.iter().all(|shard| shard.group.membership().are(&voters))
            })
        };
        let leaves = |node: &u64| {
            let machine = self.machine(*node);
            machine.running().is_none_or(|running| running.is_removed())
                || machine.knows_nobody(&newest.voters)
        };
        newest.operation.is_none()
            && self.members().iter().all(knows)
            && newest.removed.iter().all(leaves)
    }

    async fn supervise(self: Rc<Self>, machine: Rc<Machine>) {
        loop {
            machine.boots.set(machine.boots.get() + 1);
            self.disturb();
            machine.troubles.set(machine.disk_troubles());
            self.timeline.note(format!("node {} starts", machine.node));
            let (cluster, starting) = (self.clone(), machine.clone());
            drop(self.world.spawn_in(machine.domain, async move { start(&cluster, &starting) }));
            self.world.killed(machine.domain).await;
            self.coverage.add(Seen::DiedInStart, u64::from(!machine.is_serving()));
            machine.end();
            machine.died_ns.set(Some(self.world.now_ns()));
            self.timeline.note(format!(
                "node {} is dead ({:?})",
                machine.node,
                machine.death.get()
            ));
            self.leave_disk(&machine);
            SimRt::sleep(machine.down.get()).await;
            while machine.lost.get() {
                SimRt::sleep(Duration::from_millis(10)).await;
            }
            if machine.is_removed() {
                return;
            }
            self.net.power_on(machine.domain);
            self.world.revive(machine.domain);
        }
    }

    pub(crate) fn mark_removed(&self, machine: &Machine) {
        self.timeline.note(format!("node {} knows that it was removed", machine.node));
        machine.removed.set(true);
    }

    /// What the death leaves on the disk.
    fn leave_disk(&self, machine: &Machine) {
        match machine.death.replace(Death::Killed) {
            Death::Killed => machine.disks.borrow().iter().for_each(SimDisk::kill_process),
            Death::PowerLost => {
                machine
                    .disks
                    .borrow()
                    .iter()
                    .for_each(|disk| disk.lose_power_at_random(Tear::Sector));
                self.coverage.count(Seen::PowerCutRecovered);
            }
            death @ (Death::Wiped | Death::Discarded(_)) => {
                machine.disks.replace(self.new_disks());
                machine.logs_begun.take();
                machine.promised.take();
                if let Death::Discarded(node) = death {
                    self.renew_directory(machine, node);
                } else if self.params.rejoins {
                    self.renew_directory(machine, machine.seat.get());
                    machine.removed.set(false);
                    machine.has_consent.set(false);
                } else {
                    machine.kept.take();
                }
            }
        }
    }

    /// Returns empty disks for all cores of a machine.
    fn new_disks(&self) -> Vec<SimDisk> {
        let disk = |_| SimDisk::new(self.world.rng().next(), self.params.disk);
        (0..self.params.cores).map(disk).collect()
    }

    /// Records that all cores of a machine's process run.
    pub(crate) fn started(self: &Rc<Self>, machine: &Rc<Machine>, node: Node) {
        self.follow_leadership(machine, &node);
        machine.running.replace(Some(Rc::new(node)));
    }

    /// Notes who leads.
    fn follow_leadership(self: &Rc<Self>, machine: &Rc<Machine>, node: &Node) {
        for hosted in &node.shards {
            let (cluster, number) = (self.clone(), machine.node);
            let (shard, group, state) = (hosted.id, hosted.group.clone(), hosted.state.clone());
            drop(self.world.spawn_in(machine.domain, async move {
                let mut before = None;
                loop {
                    let changed = group.leadership_changed();
                    let leads = group.leadership().map(|leadership| leadership.term);
                    if leads != before {
                        cluster.note_leader(shard, number, leads);
                        let inherits = !state.borrow().remaining_times().is_empty();
                        if leads.is_some() && inherits {
                            cluster.coverage.count(Seen::RemainingInherited);
                        }
                        before = leads;
                    }
                    changed.await;
                }
            }));
        }
    }

    fn note_leader(&self, shard: ShardId, node: u64, term: Option<u64>) {
        let Some(term) = term else {
            self.timeline.note(format!("shard {shard}: node {node} does not lead any more"));
            return;
        };
        self.timeline.note(format!("shard {shard}: node {node} leads in term {term}"));
        let newest = self.led.borrow().get(&shard).map(|(term, node, _)| (*term, *node));
        if newest.is_none_or(|newest| newest < (term, node)) {
            let at_ns = self.world.now_ns();
            self.led.borrow_mut().insert(shard, (term, node, at_ns));
            self.leaderships.borrow_mut().push(Led { at_ns, shard: shard.0, node });
            if shard == ShardId(0) && newest.is_some_and(|(_, former)| former != node) {
                self.tables.driver_changed();
            }
            let former = self.machines().into_iter().find(|it| newest.unzip().1 == Some(it.node));
            let died_ns = former.and_then(|former| former.died_ns.get());
            if died_ns.is_some_and(|died_ns| at_ns - died_ns < AT_ONCE_NS) {
                self.coverage.count(Seen::LeaderReplacedAtOnce);
            }
        }
        let deposed = |machine: &&Rc<Machine>| {
            let leads = |node: Rc<Node>| node.shard(shard).group.leadership().is_some();
            machine.node != node && machine.running().is_some_and(leads)
        };
        if self.machines().iter().any(|machine| deposed(&machine)) {
            self.coverage.count(Seen::LeaderReplaced);
        }
    }
}
