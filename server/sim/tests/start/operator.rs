//! An operator who takes only the steps that the nodes name. No dead machine or volume returns meanwhile.
//!
//! Every such step must be safe, and lead to a working cluster. It may cost a TTL that no running machine
//! knows any more, but never a revocation or the order of the tokens. The search also takes none of them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::quarantine::Quarantine;
use leasehold_server::identity::{Edition, Missing, Reason, Remedy};

use crate::machine::{id_of, index_of};
use crate::world::{Rules, Step, World};

/// More steps than any way out needs.
const STEPS_MAX: usize = 100;

impl World {
    /// Returns what each node waits for. An operator sees that a node is wrong about a running peer.
    fn reasons(&self) -> impl Iterator<Item = (usize, Reason)> {
        let is_out = |node: &NodeId| {
            let machine = &self.machines[index_of(*node)];
            !machine.is_up || machine.own.fault.is_some()
        };
        (0..self.machines.len()).filter_map(move |at| match self.act(at, None).err()?? {
            Reason::Missing(missing) if !missing.silent.iter().all(is_out) => None,
            reason => Some((at, reason)),
        })
    }

    /// Runs `leaseholdd bootstrap`.
    pub(crate) fn consent(&mut self, at: usize) {
        self.machines[at].own.has_consent = self.rules != Rules::AllMustMeet;
        // Only a missing machine may still have the last TTL then.
        if self.has_lost_keep_dir {
            self.owed.ttl_ms = 0;
        }
    }

    /// Unlike the other advice, this one can be followed by further faults, and by machines that return.
    pub(crate) fn advised_bootstrap(&self) -> Option<Step> {
        let (at, reason) = self.reasons().find(|(_, reason)| {
            matches!(reason, Reason::Missing(Missing { remedy: Remedy::Bootstrap, .. }))
        })?;
        self.follow(at, &reason)
    }

    /// Runs `leaseholdd reopen`, whose directory has the last policy unless it is old. It is for data that cannot come back.
    pub(crate) fn reopen(&self) -> Option<Step> {
        let index = self.working().filter(|index| self.clusters[*index].is_closed())?;
        Some(self.after("the operator reopens", |world| {
            world.accept_losses();
            if world.is_directory_old {
                world.write_off_policy();
            }
            let cluster = &mut world.clusters[index];
            cluster.quarantine_ms = Quarantine::decode(cluster.quarantine_ms).wait_ms;
            if !world.is_directory_old {
                cluster.policy = cluster.policy.max(world.owed.policy);
            }
            for machine in &mut world.machines {
                machine.unmounted = None;
                if machine.runs_in(cluster) {
                    let (number, upload) = (cluster.policy.number, cluster.policy.upload);
                    machine.own.heritage.policy = Edition { number, upload };
                }
            }
        }))
    }

    /// Writes off what only dead machines know.
    fn accept_losses(&mut self) {
        let running = || self.machines.iter().filter(|machine| machine.is_up);
        let ttl_ms = running().map(|machine| machine.own.heritage.ttl_ms).max().unwrap_or(0);
        self.owed.ttl_ms = self.owed.ttl_ms.min(ttl_ms);
    }

    /// Takes the step that a node names, if it names one.
    fn follow(&self, at: usize, reason: &Reason) -> Option<Step> {
        let mut world = self.clone();
        match reason {
            Reason::Missing(missing) => world.apply_remedy(at, missing),
            Reason::Superseded(node) | Reason::Restore(node) => world.reboot(index_of(*node)),
            Reason::Stalled(nodes) => {
                let mute = nodes.iter().find(|node| self.machines[index_of(**node)].is_mute)?;
                world.repair(index_of(*mute));
            }
            Reason::KeepDir(_) => world.machines[at].own.fault = None,
            Reason::TokenFloor(floor) => {
                world.machines.iter_mut().for_each(|it| it.settings_mut().token_floor = *floor);
            }
            Reason::Conflict(_) => {
                let nodes = &self.machines[at].own.plan.nodes;
                for node in nodes {
                    world.machines[index_of(*node)].own.plan.nodes.clone_from(nodes);
                }
            }
            _ => return None,
        }
        world.judge();
        Some(Step { name: format!("node {} advises {reason:?}", id_of(at)), world })
    }

    fn apply_remedy(&mut self, at: usize, missing: &Missing) {
        // Each remedy has the condition that no volume can come back.
        self.machines.iter_mut().for_each(|machine| machine.unmounted = None);
        match missing.remedy {
            Remedy::Bootstrap => self.consent(index_of(missing.empty[0])),
            Remedy::Recover(survivor) => {
                self.accept_losses();
                self.restore(at, self.data_of(index_of(survivor)).expect("a survivor has data"));
            }
            Remedy::Restore => {
                self.accept_losses();
                self.restore(at, self.backup);
            }
            Remedy::EmptySurvivors => {
                missing.survivors.iter().for_each(|node| self.reboot(index_of(*node)));
            }
            Remedy::MoreMachines => {
                missing.silent.iter().for_each(|node| self.repair(index_of(*node)));
            }
        }
    }

    /// Replaces a dead machine, or gives a running one back its `keep-dir` and its connections.
    fn repair(&mut self, at: usize) {
        if self.machines[at].is_up {
            self.machines[at].own.fault = None;
            self.machines[at].is_mute = false;
        } else {
            self.accept_losses();
            self.renew(at);
        }
    }

    fn advice(&self) -> impl Iterator<Item = Step> {
        self.reasons().filter_map(|(at, reason)| self.follow(at, &reason)).chain(self.reopen())
    }

    /// `status` names members that are unreachable, have broken links, or cannot write to `keep-dir`.
    fn repair_what_status_names(&self) -> Option<Step> {
        // While a bootstrap is said to be under way, an operator waits.
        if self.reasons().any(|(_, reason)| reason.is_bootstrap()) {
            return None;
        }
        let is_sick = |at: &usize| {
            let machine = &self.machines[*at];
            !machine.is_up && !self.is_spare(*at) || machine.own.fault.is_some() || machine.is_mute
        };
        let at = (0..self.machines.len()).find(is_sick)?;
        Some(self.after(format!("node {} is repaired", id_of(at)), |world| world.repair(at)))
    }

    /// Judges waiting, and each step that any node advises now. `sound` saves judging a state twice.
    pub(crate) fn judge_advice(&self, sound: &mut BTreeSet<u64>) -> Result<(), Finding> {
        if self.granting().is_some() {
            return Ok(());
        }
        let wait = Step { name: "the operator waits".to_owned(), world: self.clone() };
        std::iter::once(wait).chain(self.advice()).try_for_each(|step| find_way_out(step, sound))
    }
}

/// What has gone wrong, and the steps that have led there.
pub(crate) struct Finding {
    pub(crate) what: String,
    pub(crate) path: String,
}

fn find_way_out(mut step: Step, sound: &mut BTreeSet<u64>) -> Result<(), Finding> {
    let mut path = String::new();
    let mut passed = Vec::new();
    while passed.len() < STEPS_MAX {
        let world = &step.world;
        write!(path, "\n  {}", step.name).expect("a string has room");
        if let Some(what) = world.violation {
            return Err(Finding { what: what.to_owned(), path });
        }
        let fingerprint = world.fingerprint();
        if world.granting().is_some() || sound.contains(&fingerprint) {
            sound.extend(passed);
            return Ok(());
        }
        if passed.contains(&fingerprint) {
            break;
        }
        passed.push(fingerprint);
        let next = world.own_step().or_else(|| world.advice().next());
        let Some(next) = next.or_else(|| world.repair_what_status_names()) else { break };
        step = next;
    }
    let reasons: Vec<_> = step.world.reasons().collect();
    Err(Finding { what: format!("no way out of {reasons:?}"), path })
}
