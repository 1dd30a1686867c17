//! What `node::start` does around the functions of `identity`: it asks, and carries their results out.

use std::collections::BTreeMap;

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::member::SEATS;
use leasehold_protocol::quarantine::Quarantine;
use leasehold_server::identity::{
    Decision, Edition, Facts, Heritage, Learnt, PATIENCE, Reason, Report, Roster, Stage, decide,
};

use crate::machine::{Cluster, Machine, Policy, Standing, Voters, id_of, index_of};
use crate::world::{Rules, START_MS, Step, World};

/// A node's step, or else what it waits for, if anything.
pub(crate) type Acted = Result<Step, Option<Reason>>;

impl World {
    /// Returns the cluster whose leader a node hears. Only that leader knows whether it has a majority.
    fn heard_cluster(&self, at: usize) -> Option<&Cluster> {
        let index = self.clusters.iter().position(|cluster| self.machines[at].runs_in(cluster))?;
        let cluster = &self.clusters[index];
        let can_lead =
            |voter: &Machine| voter.runs_in(cluster) && voter.standing == Standing::Ordinary;
        let leader = self.machines.iter().position(can_lead)?;
        (self.working() == Some(index) || cluster.has_leader && leader != at).then_some(cluster)
    }

    fn is_listed(&self, machine: &Machine) -> bool {
        self.clusters.iter().flat_map(Cluster::disks).any(|disk| disk == machine.own.member.disk)
    }

    fn report(&self, at: usize, asker: usize) -> Report {
        let machine = &self.machines[at];
        let mut report = machine.own.clone();
        match self.rules {
            Rules::PeersDecide => report.heritage.roster = None,
            Rules::Undated => report.heritage.dated_ms = 0,
            _ => {}
        }
        let was_removed = report.is_member() && !self.is_listed(machine);
        report.lacks_vote = was_removed || machine.standing != Standing::Ordinary;
        report.heritage = report.heritage.as_of(self.now_ms, START_MS);
        if let Some(cluster) = self.heard_cluster(at) {
            report.has_quorum = true;
            let asker_disk = self.machines[asker].own.member.disk;
            if cluster.voters.get(&id_of(asker)).is_some_and(|disk| *disk != asker_disk) {
                report.offer.id = Some(NodeId(id_of(asker).0 + SEATS));
            }
        }
        report
    }

    /// A node asks its `peers`, and the members that it hears of.
    fn answers(&self, at: usize, me: &Report, unheard: Option<usize>) -> BTreeMap<NodeId, Report> {
        let mut answers = BTreeMap::<NodeId, Report>::new();
        if self.machines[at].is_mute {
            return answers;
        }
        loop {
            let before = answers.len();
            let roster = me.heritage.merge(answers.values().map(|report| &report.heritage)).roster;
            let members = roster.iter().flat_map(Roster::lists).flatten().map(|(node, _)| node);
            for peer in members.chain(&me.plan.nodes) {
                let other = index_of(*peer);
                if other != at && Some(other) != unheard && self.machines[other].is_up {
                    answers.entry(*peer).or_insert_with(|| self.report(other, at));
                }
            }
            if answers.len() == before {
                break;
            }
        }
        answers
    }

    /// Lets a node decide whose patience has run out, without the answer of `unheard`.
    pub(crate) fn act(&self, at: usize, unheard: Option<usize>) -> Acted {
        let machine = &self.machines[at];
        let me = &self.report(at, at);
        if !machine.is_up || !me.needs_answers() {
            return Err(None);
        }
        let answers = &self.answers(at, me, unheard);
        let new_cluster = u128::from(self.now_ms) << 8 | u128::from(self.bootstraps);
        let facts = Facts {
            configured_id: id_of(at),
            me,
            peers: &me.plan.nodes.iter().map(|node| (*node, String::new())).collect(),
            answers,
            earlier_answers: answers,
            is_rejoin_aborted: machine.standing == Standing::Rejoining && !self.is_listed(machine),
            is_retired: machine.standing == Standing::Retired,
            is_disposable: false,
            has_permissions: true,
            waited: 10 * PATIENCE,
            wall_ms: self.now_ms,
            build_ms: START_MS,
            new_cluster: ClusterId(new_cluster.to_le_bytes()),
        };
        let step = self.carry_out(at, &facts)?;
        Ok(Step { name: format!("node {} {}", id_of(at), step.name), ..step })
    }

    fn carry_out(&self, at: usize, facts: &Facts<'_>) -> Acted {
        let own = &self.machines[at].own;
        if facts.sees_working_cluster() {
            let updated =
                own.heritage.updated(Learnt { has_seen_quorum: true, ..Learnt::default() });
            if own.has_consent || updated != own.heritage {
                return Ok(self.after("drops the operator's statement", |world| {
                    world.machines[at].own.has_consent = false;
                    world.machines[at].keep(updated);
                }));
            }
        }
        Ok(match decide(facts).expect("no directory loses a single file") {
            Decision::Run => {
                let needed = facts.heritage_to_run(&own.heritage, own.record().expect("a member"));
                if needed == own.heritage || own.fault.is_some() {
                    return Err(None);
                }
                self.after("runs", |world| world.machines[at].keep(needed))
            }
            Decision::AskAgain => unreachable!("all answers are of one moment"),
            Decision::Wait(reason) => return Err(Some(reason)),
            Decision::NewId(node) => self.after(format!("starts again as {node}"), |world| {
                world.check_withdrawal(at);
                world.empty(at, node);
            }),
            Decision::Retire => self.after("retires", |world| {
                world.check_withdrawal(at);
                world.machines[at].standing = Standing::Retired;
            }),
            Decision::FetchPolicy(peer) => self.after("fetches the policy", |world| {
                world.machines[at].own.heritage.policy = facts.answers[&peer].heritage.policy;
            }),
            Decision::Promise(record, heritage) => self.after("promises", |world| {
                let is_new_record = record.cluster == facts.new_cluster;
                world.bootstraps = world.bootstraps.wrapping_add(is_new_record.into());
                world.machines[at].enter(Stage::Promised(record), heritage);
            }),
            Decision::Bootstrap(record, heritage) => {
                self.after("bootstraps", |world| world.bootstrap(at, &record, heritage))
            }
            Decision::Join(reason) => self.admit(at, facts).ok_or(Some(reason))?,
        })
    }

    /// Of its own accord, no voter may leave a cluster that could still have lock holders.
    fn check_withdrawal(&mut self, at: usize) {
        let machine = &self.machines[at];
        let votes_in = |cluster: &Cluster| {
            machine.belongs_to(cluster)
                && cluster.voters.get(&id_of(at)) == Some(&machine.own.member.disk)
        };
        if self.clusters.iter().any(|cluster| votes_in(cluster) && self.lives(cluster)) {
            self.violation = Some("a voter leaves a living cluster");
        }
    }

    fn bootstrap(&mut self, at: usize, record: &BirthRecord, heritage: Heritage) {
        self.machines[at].enter(Stage::Member(Some(record.clone())), Some(heritage));
        if self.clusters.iter().all(|cluster| cluster.id != record.cluster) {
            self.clusters.push(Cluster {
                id: record.cluster,
                voters: record.members.iter().map(|member| (member.node, member.disk)).collect(),
                next: Voters::new(),
                learner: None,
                has_leader: false,
                version: 1,
                policy: Policy::of(&self.machines[at]),
                token: record.token_base,
                quarantine_ms: record.restored.map_or(0, |restored| restored.quarantine_ms),
            });
        }
    }

    fn admit(&self, at: usize, facts: &Facts<'_>) -> Option<Step> {
        let index = self.working()?;
        let cluster = &self.clusters[index];
        let me = &facts.me.member;
        let is_running = |node: NodeId| self.machines[index_of(node)].runs_in(cluster);
        let (_, member) = facts.answers.iter().find(|(peer, _)| is_running(**peer))?;

        let is_busy = cluster.learner.is_some_and(|(learner, _)| is_running(learner));
        let rejoins = member.offer.id == Some(me.node) && !is_busy;
        let was_added = cluster.next.get(&id_of(at)) == Some(&me.disk);
        if !rejoins && !was_added {
            return None;
        }
        let record = BirthRecord { members: vec![me.clone()], ..member.record()?.clone() };
        Some(self.after("joins", |world| {
            let machine = &mut world.machines[at];
            if rejoins {
                // That aborts any other change of the members.
                let cluster = &mut world.clusters[index];
                cluster.version += u64::from(!cluster.next.is_empty());
                cluster.next.clear();
                cluster.learner = Some((id_of(at), me.disk));
                machine.standing = Standing::Rejoining;
            }
            let heritage = facts.heritage_on_admission(&record);
            machine.enter(Stage::Member(Some(record)), heritage);
        }))
    }

    /// A node writes what it has learnt.
    pub(crate) fn store(&self, at: usize) -> Option<Step> {
        let machine = &self.machines[at];
        let stored = &machine.own.heritage;
        if !machine.is_up || machine.own.fault.is_some() || !stored.is_known() {
            return None;
        }
        let announces = |other: &&Machine| {
            let is_peer = other.own.member != machine.own.member;
            is_peer && other.is_up && !other.is_mute && other.settings().has_keep_dir
        };
        let ttls_ms = self.machines.iter().filter(announces).map(|peer| peer.settings().ttl_ms_max);
        let mut learnt = Learnt {
            announced_ttl_ms: ttls_ms.max().unwrap_or(0),
            is_member: machine.own.is_member(),
            ..Learnt::default()
        };
        let mut policy = stored.policy;
        if let Some(cluster) = self.working().map(|index| &self.clusters[index])
            && machine.runs_in(cluster)
        {
            let list = |voters: &Voters| voters.keys().map(|node| (*node, String::new())).collect();
            let version = cluster.version;
            learnt.roster =
                Some(Roster { version, voters: list(&cluster.voters), next: list(&cluster.next) });
            learnt.is_current = true;
            learnt.quarantine = Some(Quarantine::decode(cluster.quarantine_ms));
            policy = Edition { number: cluster.policy.number, upload: cluster.policy.upload };
        }
        let updated = stored.updated(learnt);
        (updated != *stored || policy != stored.policy).then(|| {
            self.after(format!("node {} stores", id_of(at)), |world| {
                if updated != *stored {
                    world.machines[at].keep(updated);
                }
                world.machines[at].own.heritage.policy = policy;
            })
        })
    }
}
