//! What happens to the machines, and what operators do unasked.

use leasehold_server::identity::{Heritage, Loaded, is_ahead};

use crate::machine::{Machine, Policy, id_of};
use crate::world::{Step, TTL_MS, World};

/// The time before each fault, in which a working cluster grants a million locks a second.
const PAUSE_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// One machine loses its data.
    Reboot,
    /// All do.
    PowerCut,
    /// One stops or is cut off, with its data. It may come back at any time, or never.
    Die,
    /// One decides once without the answer of another.
    Deaf,
    /// One can make no connections, until that is repaired.
    Mute,
    /// One starts without its volume, which may come back.
    Unmount,
    /// A new machine, with the present members as `peers`, takes the place of one. This happens once.
    LoseKeepDir,
    FillKeepDir,
    /// The machines up to one get `keep-dir`, and restart.
    SetKeepDir,
    /// All get `rejoin`.
    SetRejoin,
    /// One has `join`, as if it had once replaced another.
    SetJoin,
    RaiseTtl,
    /// A new policy reaches the `keep-dir` of a majority.
    Revoke,
    /// All are emptied, and the backup is restored.
    Restore,
    /// The same without their `keep-dir`.
    RestoreOnNewMachines,
    /// In an outage, one runs `recover --old-cluster-silent-for`. The others return, and it gets its old
    /// directory back.
    CallOffRecovery,
    /// The same, but it is left as it is, and switched off.
    ForgetRecovery,
    /// One runs `leaseholdd bootstrap` unasked, even if a volume can return.
    Bootstrap,
    /// The disks of all machines are copied.
    TakeImage,
    /// That copy is put back, or one from before the first cluster was opened.
    OldImage,
    UnopenedImage,
    /// The operator's directory is replaced by a copy from before that opening.
    OldDirectory,
    Add,
    Remove,
    Replace,
}

impl World {
    /// Returns each way in which a fault can happen now.
    pub(crate) fn suffer(&self, fault: Fault) -> Vec<Step> {
        let mut later = self.clone();
        later.now_ms += PAUSE_MS;
        if let Some(index) = self.granting() {
            later.clusters[index].token += 1_000 * PAUSE_MS;
            later.judge();
        }
        let all = 0..self.machines.len();
        let mut steps = Vec::new();
        for at in all.clone().filter(|at| self.machines[*at].is_up) {
            if let Fault::Deaf = fault {
                let others = all.clone().filter(|other| *other != at);
                steps.extend(others.filter_map(|other| later.act(at, Some(other)).ok()));
                continue;
            }
            let mut world = later.clone();
            let was_possible = world.strike(fault, at).is_some();
            if was_possible {
                world.judge();
                steps.push(Step { name: format!("{fault:?} at node {}", id_of(at)), world });
            }
        }
        steps
    }

    /// Returns `None` if the fault cannot happen at this machine now.
    fn strike(&mut self, fault: Fault, at: usize) -> Option<()> {
        let machine = &mut self.machines[at];
        let has_volume = !machine.settings().is_ephemeral && machine.own.is_member();
        let has_pending_restore = machine.own.heritage.restore.is_some();
        let has_lowest_id = machine.own.plan.nodes[0] == id_of(at);
        match fault {
            Fault::Reboot => self.lose_data(at),
            Fault::PowerCut => (0..self.machines.len()).for_each(|at| self.lose_data(at)),
            Fault::Die => machine.is_up = false,
            Fault::Mute => machine.is_mute = true,
            Fault::Unmount if has_volume => {
                machine.unmounted = Some(Box::new(Machine { unmounted: None, ..machine.clone() }));
                self.lose_data(at);
            }
            Fault::LoseKeepDir if !self.has_lost_keep_dir && !has_pending_restore => self.renew(at),
            Fault::FillKeepDir => machine.own.fault = Some(String::new()),
            Fault::SetKeepDir => self.set_keep_dirs(at)?,
            Fault::SetRejoin => {
                self.machines.iter_mut().for_each(|machine| machine.settings_mut().rejoin = true);
            }
            Fault::SetJoin if !has_lowest_id => machine.settings_mut().join = true,
            Fault::RaiseTtl => machine.settings_mut().ttl_ms_max = 2 * TTL_MS,
            Fault::Revoke => self.revoke(at)?,
            Fault::Restore if has_lowest_id => self.restore(at, self.backup),
            Fault::RestoreOnNewMachines if has_lowest_id => {
                self.machines
                    .iter_mut()
                    .for_each(|machine| machine.own.heritage = Heritage::none(""));
                self.restore(at, self.backup);
            }
            // Without `keep-dir`, the command writes only to the new directory.
            Fault::CallOffRecovery if has_lowest_id && machine.is_kept => {
                self.working()?;
                self.run_restore(at, self.data_of(at)?, PAUSE_MS);
            }
            Fault::ForgetRecovery if has_lowest_id => {
                let data = self.data_of(at)?;
                self.reboot(at);
                self.working()?;
                self.run_restore(at, data, PAUSE_MS);
                self.machines[at].is_up = false;
            }
            Fault::Bootstrap if !machine.own.is_member() => self.consent(at),
            Fault::TakeImage => self.images[1] = Some(self.image()),
            Fault::OldImage => self.put_back(&*self.images[1].clone()?),
            Fault::UnopenedImage => self.put_back(&*self.images[0].clone()?),
            Fault::OldDirectory => self.put_back_directory(),
            Fault::Add => self.change(true, None)?,
            Fault::Remove => self.change(false, Some(at))?,
            Fault::Replace => self.change(true, Some(at))?,
            _ => return None,
        }
        Some(())
    }

    fn all_have_keep_dir(&self) -> bool {
        self.machines.iter().all(|machine| machine.settings().has_keep_dir)
    }

    /// Without `keep-dir` on every node, tokens that are ahead of the clock fall when the last data goes.
    fn lose_data(&mut self, at: usize) {
        self.reboot(at);
        let has_last_data = |machine: &Machine| {
            machine.own.is_member()
                && machine.own.record().map(|record| record.cluster) == self.owed.by
        };
        let is_forgotten = !self.all_have_keep_dir() && !self.machines.iter().any(has_last_data);
        if is_forgotten && is_ahead(self.owed.token, self.now_ms, 0) {
            self.owed.token = 0;
        }
    }

    /// Empties a machine's data directory.
    pub(crate) fn reboot(&mut self, at: usize) {
        self.empty(at, id_of(at));
        let machine = &mut self.machines[at];
        machine.own.has_consent = false;
        if !machine.settings().has_keep_dir {
            machine.own.heritage = Heritage::none("");
        } else if !machine.is_kept {
            machine.keep(Heritage::none(""));
        }
    }

    /// Puts a new machine in the place of one.
    pub(crate) fn renew(&mut self, at: usize) {
        self.reboot(at);
        self.has_lost_keep_dir = true;
        let machine = &mut self.machines[at];
        machine.is_up = true;
        machine.is_mute = false;
        machine.unmounted = None;
        machine.own.heritage = Heritage::none("");
        machine.own.fault = None;
        let voters = &self.clusters.last().expect("the first").voters;
        if voters.contains_key(&id_of(at)) {
            machine.own.plan.nodes = voters.keys().copied().collect();
        }
    }

    /// A rolling restart needs healthy nodes.
    fn set_keep_dirs(&mut self, last: usize) -> Option<()> {
        let cluster = &self.clusters[self.working()?];
        for machine in self.machines[..=last].iter_mut().filter(|machine| !machine.is_kept) {
            if !machine.runs_in(cluster) {
                return None;
            }
            machine.settings_mut().has_keep_dir = true;
            let loaded = Loaded::of(None, Some(machine.own.heritage.clone()), "");
            if loaded.needs_storing {
                machine.keep(loaded.heritage);
            }
        }
        Some(())
    }

    /// A machine, its connections or its volume return.
    pub(crate) fn come_back(&self, at: usize) -> Option<Step> {
        let mut machine = self.machines[at].clone();
        if self.is_spare(at) {
            return None;
        } else if !machine.is_up {
            machine.is_up = true;
        } else if machine.is_mute {
            machine.is_mute = false;
        } else {
            let volume = machine.unmounted.take()?;
            if !machine.settings().has_keep_dir || !machine.own.heritage.is_known() {
                machine.own.heritage = volume.own.heritage.clone();
            }
            if machine.own.heritage.refuses(volume.own.record()?, false) {
                return None;
            }
            machine.standing = volume.standing;
            machine.own.member = volume.own.member;
            machine.enter(volume.own.stage, None);
        }
        Some(
            self.after(format!("node {} is back", id_of(at)), |world| world.machines[at] = machine),
        )
    }

    pub(crate) fn is_spare(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        let mut lists = self.clusters.iter().flat_map(|cluster| [&cluster.voters, &cluster.next]);
        let is_listed = lists.any(|voters| voters.contains_key(&id_of(at)));
        !is_listed && !machine.is_up && !machine.own.heritage.is_known()
    }

    /// The machine `late` does not store the new policy yet.
    fn revoke(&mut self, late: usize) -> Option<()> {
        let index = self.granting()?;
        let policy = Policy { number: self.clusters[index].policy.number + 1, upload: self.now_ms };
        self.clusters[index].policy = policy;
        for at in (0..self.machines.len()).filter(|at| *at != late) {
            if let Some(step) = self.store(at) {
                *self = step.world;
            }
        }
        self.has_majority(&self.clusters[index].voters, |voter| Policy::of(voter) == policy)
            .then_some(())
    }

    fn change(&mut self, adds: bool, leaves: Option<usize>) -> Option<()> {
        let index = self.working()?;
        let cluster = &self.clusters[index];
        if !cluster.next.is_empty() || cluster.learner.is_some() {
            return None;
        }
        let mut next = cluster.voters.clone();
        if let Some(at) = leaves {
            next.remove(&id_of(at))?;
        }
        if adds {
            let at = (0..self.machines.len()).find(|at| self.is_spare(*at))?;
            next.insert(id_of(at), self.machines[at].own.member.disk);
            self.machines[at].is_up = true;
            self.machines[at].own.plan.nodes = next.keys().copied().collect();
        }
        if next.is_empty() {
            return None;
        }
        self.clusters[index].version += 1;
        self.clusters[index].next = next;
        Some(())
    }
}
