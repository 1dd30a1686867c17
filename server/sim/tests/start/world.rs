//! All machines and clusters, the steps that a cluster takes by itself, and what a new cluster owes.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_server::identity::{Installation, Settings, Stage, least_counter};

use crate::copies::Image;
use crate::machine::{Cluster, Machine, Policy, Standing, Voters, id_of, index_of};

/// The start of 2027, in Unix milliseconds.
pub(crate) const START_MS: u64 = 1_798_761_600_000;
pub(crate) const TTL_MS: u32 = 10_000;

/// What has happened, and the result.
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) world: World,
}

/// The rules of earlier releases are planted by hiding from the nodes what those did not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Rules {
    Production,
    /// `keep-dir` has no members.
    PeersDecide,
    /// There is neither `ephemeral` nor `leaseholdd bootstrap`.
    AllMustMeet,
    /// The token bound has no date.
    Undated,
    /// Only a new cluster looks at the clock.
    NoRaise,
    /// An installer opens whatever has started on empty disks.
    Unnamed,
    /// A copy of the directory counts as the original.
    AnyCopy,
}

/// The settings with which all nodes begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// `keep-dir`, `rejoin` and `ephemeral`.
    Ephemeral,
    /// `keep-dir` and `rejoin`.
    Kept,
    /// None of them, as after a plain `init`.
    Plain,
    /// The same, but the tokens are ahead of the clock, and no `token-floor` says so.
    PlainAhead,
}

/// What the cluster that worked last has given its clients.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Owed {
    pub(crate) by: Option<ClusterId>,
    pub(crate) token: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) policy: Policy,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct World {
    pub(crate) rules: Rules,
    pub(crate) machines: Vec<Machine>,
    pub(crate) clusters: Vec<Cluster>,
    pub(crate) now_ms: u64,
    pub(crate) owed: Owed,
    /// What the first cluster owed at its start, when the only backup was made.
    pub(crate) backup: Owed,
    /// The number of records that were written for new clusters.
    pub(crate) bootstraps: u8,
    pub(crate) has_lost_keep_dir: bool,
    /// The disks of all machines before the first cluster was opened, and at a later moment.
    pub(crate) images: [Option<Rc<Image>>; 2],
    /// What the operator's directory knows.
    pub(crate) installation: Installation,
    /// Whether that directory is a copy from before the first opening, and so lacks every revocation.
    pub(crate) is_directory_old: bool,
    pub(crate) violation: Option<&'static str>,
}

impl World {
    /// Returns a cluster that has just begun. Nobody ever updates `peers` on a running machine.
    pub(crate) fn new(rules: Rules, storage: Storage, members: u64, spares: u64) -> Self {
        let is_plain = matches!(storage, Storage::Plain | Storage::PlainAhead);
        let settings = Settings {
            join: false,
            rejoin: !is_plain,
            has_keep_dir: !is_plain,
            is_ephemeral: storage == Storage::Ephemeral && rules != Rules::AllMustMeet,
            ttl_ms_max: TTL_MS,
            // Tokens that are ahead of the clock rise only if their bound is inherited.
            token_floor: if storage == Storage::Plain { 0 } else { 1 << 52 },
        };
        let mut world = Self {
            rules,
            machines: (1..=members + spares)
                .map(|node| Machine::new(node, members, settings))
                .collect(),
            clusters: Vec::new(),
            now_ms: START_MS,
            owed: Owed::default(),
            backup: Owed::default(),
            bootstraps: 0,
            has_lost_keep_dir: false,
            images: [None, None],
            installation: Installation::Unopened,
            is_directory_old: false,
            violation: None,
        };
        world.settle();
        assert!(world.clusters[0].is_closed(), "only an operator opens a new installation");
        world.images[0] = Some(world.image());
        world = world.run_installer().expect("it opens").world;
        world.settle();
        for machine in &mut world.machines {
            machine.settings_mut().token_floor = 0;
        }
        Self { backup: world.owed, bootstraps: 0, ..world }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn has_majority(&self, voters: &Voters, counts: impl Fn(&Machine) -> bool) -> bool {
        let is_present = |(node, disk): &(&NodeId, &DiskId)| {
            let machine = &self.machines[index_of(**node)];
            machine.own.member.disk == **disk && counts(machine)
        };
        2 * voters.iter().filter(is_present).count() > voters.len()
    }

    /// Returns the index of the cluster that works.
    pub(crate) fn working(&self) -> Option<usize> {
        let works =
            |cluster: &Cluster| self.has_majority(&cluster.voters, |voter| voter.runs_in(cluster));
        self.clusters.iter().position(works)
    }

    /// Returns the index of the cluster that works, and does not wait for an operator.
    pub(crate) fn granting(&self) -> Option<usize> {
        self.working().filter(|index| !self.clusters[*index].is_closed())
    }

    /// Whether a cluster could still work. A machine that seems dead may only be cut off.
    pub(crate) fn lives(&self, cluster: &Cluster) -> bool {
        self.has_majority(&cluster.voters, |voter| voter.belongs_to(cluster))
    }

    /// Checks the working cluster against its predecessor, and notes what it owes in turn.
    pub(crate) fn judge(&mut self) {
        for cluster in &mut self.clusters {
            let running = self.machines.iter().filter(|machine| machine.runs_in(cluster));
            cluster.has_leader &= running.count() > 1;
        }
        let Some(index) = self.working() else { return };
        let cluster = &mut self.clusters[index];
        let has_resumed = !std::mem::replace(&mut cluster.has_leader, true);
        if cluster.is_closed() {
            return;
        }
        let is_new = Some(cluster.id) != self.owed.by;
        if (has_resumed || is_new) && self.rules != Rules::NoRaise {
            cluster.token =
                cluster.token.max(least_counter(cluster.token, self.now_ms, self.now_ms, 0));
        }
        let cluster = &self.clusters[index];
        let violations = [
            ("two clusters", self.clusters.iter().filter(|other| self.lives(other)).count() > 1),
            ("a lower token", cluster.token < self.owed.token),
            ("too short a quarantine", is_new && cluster.quarantine_ms < self.owed.ttl_ms),
            ("an older policy", is_new && cluster.policy < self.owed.policy),
        ];
        if let Some((what, _)) = violations.into_iter().find(|(_, has_happened)| *has_happened) {
            self.violation = Some(what);
        }
        let running = self.machines.iter().filter(|machine| machine.runs_in(cluster));
        let ttls_ms = running.map(|machine| machine.settings().ttl_ms_max);
        self.owed = Owed {
            by: Some(cluster.id),
            token: cluster.token,
            ttl_ms: ttls_ms.fold(self.owed.ttl_ms, u32::max),
            policy: cluster.policy,
        };
    }

    /// Returns all that can happen next without a fault.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let of_machine = |at| [self.act(at, None).ok(), self.store(at), self.come_back(at)];
        let of_cluster = [self.finish_change(), self.finish_rejoin(), self.lose_leader()];
        let all = (0..self.machines.len()).flat_map(of_machine).chain(of_cluster);
        all.chain([
            self.advised_bootstrap(),
            self.reopen(),
            self.run_installer(),
            self.repeat_claim(),
        ])
        .flatten()
        .collect()
    }

    /// Returns one step that the nodes take by themselves.
    pub(crate) fn own_step(&self) -> Option<Step> {
        let of_machine = |at| self.store(at).or_else(|| self.act(at, None).ok());
        (0..self.machines.len()).find_map(of_machine).or_else(|| self.finish_rejoin())
    }

    /// Lets the nodes do all that they can by themselves.
    pub(crate) fn settle(&mut self) {
        while let Some(step) = self.own_step() {
            *self = step.world;
        }
    }

    pub(crate) fn after(&self, name: impl Into<String>, change: impl FnOnce(&mut Self)) -> Step {
        let mut world = self.clone();
        change(&mut world);
        world.judge();
        Step { name: name.into(), world }
    }

    /// Gives a machine an empty directory. Its id is the lowest that nothing refers to, so that equal
    /// states are recognised.
    pub(crate) fn empty(&mut self, at: usize, node: NodeId) {
        let unmounted = || self.machines.iter().filter_map(|machine| machine.unmounted.as_deref());
        let records =
            self.machines.iter().chain(unmounted()).filter_map(|machine| machine.own.record());
        let mut used: Vec<_> =
            records.flat_map(|record| &record.members).map(|member| member.disk).collect();
        used.extend(self.clusters.iter().flat_map(Cluster::disks));
        let mut disks = (0..25).map(|life| DiskId([10 * life + id_of(at).0 as u8; 16]));

        let machine = &mut self.machines[at];
        machine.standing = Standing::Ordinary;
        machine.own.stage = Stage::Empty;
        machine.own.member.node = node;
        machine.own.member.disk =
            disks.find(|disk| !used.contains(disk)).expect("there are enough");
    }

    fn finish_change(&self) -> Option<Step> {
        let index = self.working()?;
        let cluster = &self.clusters[index];
        let has_stored = |voter: &Machine| {
            let roster = voter.own.heritage.roster.as_ref();
            roster.is_some_and(|roster| roster.version == cluster.version)
        };
        let mut newcomers = cluster.next.keys().filter(|node| !cluster.voters.contains_key(node));
        let is_due = newcomers.all(|node| self.machines[index_of(*node)].runs_in(cluster))
            && self.has_majority(&cluster.next, |voter| voter.runs_in(cluster))
            && self.has_majority(&cluster.voters, has_stored);
        is_due.then(|| {
            self.after("the change takes effect", |world| {
                let cluster = &mut world.clusters[index];
                cluster.voters = std::mem::take(&mut cluster.next);
                cluster.version += 1;
            })
        })
    }

    fn finish_rejoin(&self) -> Option<Step> {
        let index = self.working()?;
        let (node, disk) = self.clusters[index].learner?;
        let learner = &self.machines[index_of(node)];
        (learner.own.member.disk == disk && learner.runs_in(&self.clusters[index])).then(|| {
            self.after(format!("node {node} gets its vote"), |world| {
                world.machines[index_of(node)].standing = Standing::Ordinary;
                world.clusters[index].voters.insert(node, disk);
                world.clusters[index].learner = None;
            })
        })
    }

    fn lose_leader(&self) -> Option<Step> {
        let mut stopped = (0..self.clusters.len()).filter(|index| Some(*index) != self.working());
        let index = stopped.find(|index| self.clusters[*index].has_leader)?;
        Some(self.after("the leader restarts", |world| world.clusters[index].has_leader = false))
    }
}
