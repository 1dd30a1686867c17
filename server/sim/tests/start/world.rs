//! Machines and clusters, the steps that they take by themselves, and what a new cluster owes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use leasehold_protocol::birth::{BirthMember, BirthRecord, Plan};
use leasehold_protocol::codec;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_protocol::member::SEATS;
use leasehold_server::identity::{
    Decision, Edition, Facts, Heritage, Offer, PATIENCE, Reason, Report, Roster, Settings, Stage,
    decide,
};

/// The start of 2027, in Unix milliseconds.
pub(crate) const START_MS: u64 = 1_798_761_600_000;
pub(crate) const TTL_MS: u32 = 10_000;

/// Data directories by configured id.
pub(crate) type Voters = BTreeMap<NodeId, DiskId>;
/// What has happened, and the result.
pub(crate) type Step = (String, World);

/// The rules of 0.6.0 are planted by hiding from the nodes what that release did not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    Production,
    /// `keep-dir` has no members.
    PeersFound,
    /// There is neither `ephemeral` nor `leaseholdd found`.
    AllMustMeet,
    /// The token bound has no date.
    Undated,
}

#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) is_up: bool,
    /// Its files and settings.
    pub(crate) own: Report,
    /// A data directory that is not mounted.
    pub(crate) shelved: Option<(BirthMember, Stage)>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) voters: Voters,
    /// The voters after the change that is under way, if any.
    pub(crate) next: Voters,
    pub(crate) version: u64,
    pub(crate) policy: (u64, u64),
    pub(crate) token: u64,
    quarantine_ms: u32,
}

/// What the cluster that worked last has given its clients.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Owed {
    by: [u8; 16],
    pub(crate) token: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) policy: (u64, u64),
}

#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) rules: Rules,
    pub(crate) machines: Vec<Machine>,
    pub(crate) clusters: Vec<Cluster>,
    pub(crate) now_ms: u64,
    pub(crate) owed: Owed,
    /// The cluster and the token in the only backup.
    pub(crate) backup: (ClusterId, u64),
    pub(crate) births: u8,
    pub(crate) has_lost_keep_dir: bool,
    pub(crate) violation: Option<String>,
}

pub(crate) fn seat(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

impl Machine {
    pub(crate) fn settings(&mut self) -> &mut Settings {
        self.own.settings.as_mut().expect("all are of this release")
    }

    pub(crate) fn belongs_to(&self, cluster: &Cluster) -> bool {
        self.own.is_member() && self.own.record().is_some_and(|it| it.cluster == cluster.id)
    }

    /// A member opens its shards once it has stored its longest TTL.
    pub(crate) fn runs_in(&self, cluster: &Cluster) -> bool {
        let (own, disk) = (&self.own, self.own.member.disk);
        self.is_up
            && self.belongs_to(cluster)
            && cluster.voters.values().chain(cluster.next.values()).any(|it| *it == disk)
            && own.settings.is_some_and(|it| it.ttl_ms_max <= own.heritage.ttl_ms)
    }
}

impl World {
    /// Returns a cluster that has just been founded. Nobody ever updates `peers` on a running machine.
    pub(crate) fn new(rules: Rules, is_ephemeral: bool, members: u64, spares: u64) -> Self {
        let is_ephemeral = is_ephemeral && rules != Rules::AllMustMeet;
        let machine = |node: u64| {
            let own = Report {
                member: BirthMember {
                    node: NodeId(node),
                    disk: DiskId([node as u8; 16]),
                    peer_addr: String::new(),
                    client_addr: String::new(),
                },
                plan: Plan {
                    name: String::new(),
                    nodes: (1..=members.max(node)).map(NodeId).collect(),
                    shards: 1,
                    key_hash: 1,
                },
                // Tokens that are ahead of the clock rise only if their bound is inherited.
                settings: Some(Settings {
                    join: node > members,
                    rejoin: true,
                    has_keep_dir: true,
                    is_ephemeral,
                    ttl_ms_max: TTL_MS,
                    token_floor: 1 << 52,
                }),
                stage: Stage::Empty,
                lacks_vote: false,
                has_quorum: false,
                heritage: Heritage::none(""),
                fault: None,
                has_consent: false,
                offer: Offer::default(),
            };
            Machine { is_up: node <= members, own, shelved: None }
        };
        let machines = (1..=members + spares).map(machine).collect();
        let mut world = Self {
            rules,
            machines,
            clusters: Vec::new(),
            now_ms: START_MS,
            owed: Owed::default(),
            backup: (ClusterId::UNKNOWN, 0),
            births: 0,
            has_lost_keep_dir: false,
            violation: None,
        };
        world.settle();
        world.machines.iter_mut().for_each(|it| it.settings().token_floor = 0);
        Self { backup: (world.clusters[0].id, world.owed.token), births: 0, ..world }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for it in &self.machines {
            (it.is_up, codec::encode(&it.own), it.shelved.as_ref().map(codec::encode))
                .hash(&mut hasher);
        }
        (
            &self.clusters,
            self.now_ms,
            self.owed,
            self.births,
            self.has_lost_keep_dir,
            &self.violation,
        )
            .hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn has_majority(&self, voters: &Voters, counts: impl Fn(&Machine) -> bool) -> bool {
        let present = voters.iter().map(|(seat, disk)| (&self.machines[seat.0 as usize - 1], disk));
        2 * present.filter(|(it, disk)| it.own.member.disk == **disk && counts(it)).count()
            > voters.len()
    }

    /// Returns the index of the cluster that works.
    pub(crate) fn working(&self) -> Option<usize> {
        self.clusters
            .iter()
            .position(|cluster| self.has_majority(&cluster.voters, |it| it.runs_in(cluster)))
    }

    pub(crate) fn judge(&mut self) {
        // A machine that seems dead may only be cut off.
        let lives =
            |cluster: &&Cluster| self.has_majority(&cluster.voters, |it| it.belongs_to(cluster));
        let (living, owed) = (self.clusters.iter().filter(lives).count(), self.owed);
        let Some(cluster) = self.working().map(|it| &self.clusters[it]) else { return };
        let is_new = cluster.id.0 != owed.by;
        let checks = [
            (living > 1, "two clusters"),
            (is_new && cluster.token < owed.token, "a lower token"),
            (is_new && cluster.quarantine_ms < owed.ttl_ms, "too short a quarantine"),
            (is_new && cluster.policy < owed.policy, "an older policy"),
        ];
        if let Some((_, what)) = checks.iter().find(|it| it.0) {
            self.violation = Some((*what).to_owned());
        }
        let running = self.machines.iter().filter(|it| it.runs_in(cluster));
        let ttl_ms = running
            .filter_map(|it| it.own.settings)
            .map(|it| it.ttl_ms_max)
            .fold(owed.ttl_ms, u32::max);
        self.owed = Owed { by: cluster.id.0, token: cluster.token, ttl_ms, policy: cluster.policy };
    }

    /// Returns all that can happen next without a fault.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let of_machine = |at| [self.act(at, None).ok(), self.store(at), self.come_back(at)];
        (0..self.machines.len())
            .flat_map(of_machine)
            .chain([self.finish_change(), self.consent()])
            .flatten()
            .collect()
    }

    pub(crate) fn after(&self, name: String, change: impl FnOnce(&mut Self)) -> Step {
        let mut next = self.clone();
        change(&mut next);
        (name, next)
    }

    fn report(&self, at: usize, asker: usize) -> Report {
        let mut report = self.machines[at].own.clone();
        match self.rules {
            Rules::PeersFound => report.heritage.roster = None,
            Rules::Undated => report.heritage.dated_ms = 0,
            _ => {}
        }
        let mut named =
            self.clusters.iter().flat_map(|it| it.voters.values().chain(it.next.values()));
        report.lacks_vote = report.is_member() && named.all(|it| *it != report.member.disk);
        report.heritage = report.heritage.as_of(self.now_ms, START_MS);
        if let Some(cluster) =
            self.working().map(|it| &self.clusters[it]).filter(|it| self.machines[at].runs_in(it))
        {
            let lost = cluster
                .voters
                .get(&seat(asker))
                .filter(|disk| **disk != self.machines[asker].own.member.disk);
            (report.has_quorum, report.offer.id) =
                (true, lost.map(|_| NodeId(seat(asker).0 + SEATS)));
        }
        report
    }

    /// A node asks its `peers`, and the members that it hears of.
    fn answers(&self, at: usize, me: &Report, unheard: Option<usize>) -> BTreeMap<NodeId, Report> {
        let mut answers = BTreeMap::<NodeId, Report>::new();
        loop {
            let (before, roster) =
                (answers.len(), me.heritage.merge(answers.values().map(|it| &it.heritage)).roster);
            for peer in roster
                .iter()
                .flat_map(Roster::lists)
                .flatten()
                .map(|it| it.0)
                .chain(me.plan.nodes.clone())
            {
                let other = peer.0 as usize - 1;
                if other != at && Some(other) != unheard && self.machines[other].is_up {
                    answers.entry(peer).or_insert_with(|| self.report(other, at));
                }
            }
            if answers.len() == before {
                return answers;
            }
        }
    }

    /// Lets a node decide whose patience has run out, and carries that out. Fails if nothing changes.
    pub(crate) fn act(&self, at: usize, unheard: Option<usize>) -> Result<Step, Option<Reason>> {
        let me = &self.report(at, at);
        if !self.machines[at].is_up || me.has_quorum {
            return Err(None);
        }
        let facts = Facts {
            configured_id: seat(at),
            me,
            peers: &me.plan.nodes.iter().map(|it| (*it, String::new())).collect(),
            answers: &self.answers(at, me, unheard),
            is_first_start: self.owed.token == 0,
            waited: 10 * PATIENCE,
            wall_ms: self.now_ms,
            build_ms: START_MS,
            new_cluster: ClusterId(
                (u128::from(self.now_ms) << 8 | u128::from(self.births)).to_le_bytes(),
            ),
        };
        let ttl_ms = me.settings.map_or(0, |it| it.ttl_ms_max);
        let step = |what: &str, change: &dyn Fn(&mut Self)| {
            Ok(self.after(format!("node {} {what}", seat(at)), change))
        };
        match decide(&facts).expect("no directory loses a single file") {
            Decision::Run if me.heritage.ttl_ms < ttl_ms && me.fault.is_none() => {
                step("runs", &|it| it.machines[at].own.heritage.ttl_ms = ttl_ms)
            }
            Decision::Run => Err(None),
            Decision::Wait(reason) => Err(Some(reason)),
            Decision::NewId(node) => {
                step(&format!("starts again as {node}"), &|it| it.empty(at, node))
            }
            Decision::FetchPolicy(peer) => step("fetches the policy", &|it| {
                it.machines[at].own.heritage.policy = facts.answers[&peer].heritage.policy;
            }),
            Decision::Promise(record, heritage) => step("promises", &|it| {
                it.births = it.births.wrapping_add((record.cluster == facts.new_cluster).into());
                it.save(
                    at,
                    Stage::Promised(record.clone()),
                    record.is_restored().then_some(&heritage),
                );
            }),
            Decision::Bootstrap(record, heritage) => {
                step("founds", &|it| it.found(at, &record, &heritage))
            }
            Decision::Join(reason) => self.admit(at, &facts).ok_or(Some(reason)),
        }
    }

    /// The policy is a file of its own.
    fn save(&mut self, at: usize, stage: Stage, heritage: Option<&Heritage>) {
        let own = &mut self.machines[at].own;
        own.heritage =
            Heritage { policy: own.heritage.policy, ..heritage.unwrap_or(&own.heritage).clone() };
        own.stage = stage;
        own.has_consent &= !own.is_member();
    }

    fn found(&mut self, at: usize, record: &BirthRecord, heritage: &Heritage) {
        self.save(at, Stage::Member(Some(record.clone())), Some(heritage));
        let Edition { number, upload } = self.machines[at].own.heritage.policy;
        if self.clusters.iter().all(|it| it.id != record.cluster) {
            self.clusters.push(Cluster {
                id: record.cluster,
                voters: record.members.iter().map(|it| (it.node, it.disk)).collect(),
                next: Voters::new(),
                version: 0,
                policy: (number, upload),
                token: record.token_base,
                quarantine_ms: record.restored.map_or(0, |it| it.quarantine_ms),
            });
        }
    }

    /// A rejoin aborts any other change of the members.
    fn admit(&self, at: usize, facts: &Facts<'_>) -> Option<Step> {
        let (index, me) = (self.working()?, &facts.me.member);
        let member = facts.answers.values().find(|it| it.has_quorum)?;
        let rejoins = member.offer.id == Some(me.node);
        let record = BirthRecord { members: vec![me.clone()], ..member.record()?.clone() };
        (rejoins || self.clusters[index].next.get(&seat(at)) == Some(&me.disk)).then(|| {
            self.after(format!("node {} joins", me.node), |it| {
                let cluster = &mut it.clusters[index];
                if rejoins {
                    cluster.version += u64::from(!std::mem::take(&mut cluster.next).is_empty());
                    cluster.voters.insert(seat(at), me.disk);
                }
                let heritage = (facts.me.heritage.cluster != record.cluster)
                    .then(|| facts.heritage_as_newcomer(&record));
                it.save(at, Stage::Member(Some(record)), heritage.as_ref());
            })
        })
    }

    /// Gives a machine an empty directory, with the lowest id that nothing refers to.
    pub(crate) fn empty(&mut self, at: usize, node: NodeId) {
        let shelved = self.machines.iter().filter_map(|it| match &it.shelved {
            Some((_, Stage::Member(record))) => record.as_ref(),
            _ => None,
        });
        let records = self
            .machines
            .iter()
            .filter_map(|it| it.own.record())
            .chain(shelved)
            .flat_map(|it| &it.members);
        let mut used: Vec<_> = records
            .chain(self.machines[at].shelved.iter().map(|it| &it.0))
            .map(|it| it.disk)
            .collect();
        used.extend(self.clusters.iter().flat_map(|it| it.voters.values().chain(it.next.values())));
        let mut disks = (0..25).map(|life| DiskId([10 * life + seat(at).0 as u8; 16]));
        let own = &mut self.machines[at].own;
        (own.member.node, own.stage) = (node, Stage::Empty);
        own.member.disk = disks.find(|it| !used.contains(it)).expect("there are enough");
    }

    /// A node writes what it has learnt to `keep-dir`.
    pub(crate) fn store(&self, at: usize) -> Option<Step> {
        let machine = Some(&self.machines[at])
            .filter(|it| it.is_up && it.own.fault.is_none() && it.own.heritage.is_known())?;
        let mut new = machine.own.heritage.clone();
        let others =
            self.machines.iter().filter(|it| it.is_up && it.own.member != machine.own.member);
        let announced = others.filter_map(|it| it.own.settings);
        new.ttl_ms = announced.map(|it| it.ttl_ms_max).fold(new.ttl_ms, u32::max);
        if let Some(cluster) =
            self.working().map(|it| &self.clusters[it]).filter(|it| machine.runs_in(it))
        {
            let [voters, next] = [&cluster.voters, &cluster.next]
                .map(|it| it.keys().map(|seat| (*seat, String::new())).collect());
            new.roster = Some(Roster { version: cluster.version, voters, next });
            new.policy = Edition { number: cluster.policy.0, upload: cluster.policy.1 };
        }
        (new != machine.own.heritage).then(|| {
            self.after(format!("node {} stores", seat(at)), |it| it.machines[at].own.heritage = new)
        })
    }

    fn finish_change(&self) -> Option<Step> {
        let index = self.working()?;
        let cluster = &self.clusters[index];
        let has_stored = |it: &Machine| {
            it.own.heritage.roster.as_ref().is_some_and(|it| it.version == cluster.version)
        };
        let mut newcomers = cluster.next.keys().filter(|seat| !cluster.voters.contains_key(seat));
        let is_due = newcomers.all(|seat| self.machines[seat.0 as usize - 1].runs_in(cluster))
            && self.has_majority(&cluster.next, |it| it.runs_in(cluster))
            && self.has_majority(&cluster.voters, has_stored);
        is_due.then(|| {
            self.after("the change takes effect".to_owned(), |it| {
                let cluster = &mut it.clusters[index];
                (cluster.voters, cluster.version) =
                    (std::mem::take(&mut cluster.next), cluster.version + 1);
            })
        })
    }
}
