//! An operator who takes only the steps that the nodes name. No dead machine or disk returns meanwhile.

use std::collections::BTreeSet;

use leasehold_protocol::ids::NodeId;
use leasehold_server::identity::{Missing, Reason, Remedy};

use crate::world::{Rules, Step, World, seat};

/// More steps than any way out needs.
const STEPS_MAX: usize = 100;

impl World {
    /// Returns the next step of the first node that has one.
    fn next(&self) -> Option<Self> {
        (0..self.machines.len())
            .find_map(|at| self.store(at).or_else(|| self.act(at, None).ok()))
            .map(|it| it.1)
    }

    /// Lets the nodes do all that they can by themselves.
    pub(crate) fn settle(&mut self) {
        while let Some(next) = self.next() {
            *self = next;
            self.judge();
        }
    }

    fn reasons(&self) -> impl Iterator<Item = (usize, Reason)> {
        (0..self.machines.len()).filter_map(|at| Some((at, self.act(at, None).err()??)))
    }

    /// Runs `leaseholdd found`, which is the operator's word that no disk returns.
    pub(crate) fn consent(&self) -> Option<Step> {
        let at = self.reasons().find_map(|(_, reason)| match reason {
            Reason::Missing(Missing { remedy: Remedy::Bootstrap, empty, .. }) => {
                Some(empty[0].0 as usize - 1)
            }
            _ => None,
        })?;
        (self.rules != Rules::AllMustMeet).then(|| {
            self.after(format!("`found` on node {}", seat(at)), |it| {
                it.machines[at].own.has_consent = true;
                it.machines.iter_mut().for_each(|it| it.shelved = None);
                // Only a missing machine may still have the last policy and TTL then, as the manual warns.
                if it.has_lost_keep_dir {
                    (it.owed.policy, it.owed.ttl_ms) = Default::default();
                }
            })
        })
    }

    fn follow_advice(&self) -> Option<Self> {
        let (mut next, index) = (self.clone(), |node: &NodeId| (node.0 % 1_000) as usize - 1);
        for (at, reason) in self.reasons() {
            match reason {
                Reason::Missing(Missing { remedy: Remedy::Bootstrap, .. }) => {
                    return self.consent().map(|it| it.1);
                }
                Reason::Missing(Missing { remedy: Remedy::EmptySurvivors, survivors, .. }) => {
                    for it in &survivors {
                        next.reboot(index(it));
                    }
                }
                Reason::Missing(Missing { silent, .. }) => {
                    for it in &silent {
                        next.renew(index(it));
                    }
                }
                Reason::Superseded(node) | Reason::Restore(node) => next.reboot(index(&node)),
                Reason::KeepDir(_) => next.machines[at].own.fault = None,
                Reason::Conflict(_) => {
                    let nodes = &self.machines[at].own.plan.nodes;
                    for it in nodes {
                        next.machines[index(it)].own.plan.nodes.clone_from(nodes);
                    }
                }
                _ => continue,
            }
            return Some(next);
        }
        // `status` names members that are unreachable, or cannot write to `keep-dir`.
        let is_sick = |at: &usize| {
            !self.machines[*at].is_up && !self.is_spare(*at)
                || self.machines[*at].own.fault.is_some()
        };
        let waits = self.reasons().any(|it| matches!(it.1, Reason::Birth(_)));
        next.renew((0..self.machines.len()).find(is_sick).filter(|_| !waits)?);
        Some(next)
    }

    /// Says where the operator ends, unless that is a working cluster. `healable` saves repeating that.
    pub(crate) fn stuck(&self, healable: &mut BTreeSet<u64>) -> Option<String> {
        let (mut world, mut passed) = (self.clone(), Vec::new());
        for _ in 0..STEPS_MAX {
            let print = world.working().is_none().then(|| world.fingerprint());
            let Some(print) = print.filter(|it| !healable.contains(it)) else {
                healable.extend(passed);
                return None;
            };
            passed.push(print);
            let Some(next) = world.next().or_else(|| world.follow_advice()) else { break };
            world = next;
        }
        Some(format!("no way out of {:?}", world.reasons().collect::<Vec<_>>()))
    }
}
