//! What happens to the machines, and what operators do unasked.

use leasehold_core::backup::{Contents, ShardContents};
use leasehold_protocol::backup::BackupHeader;
use leasehold_protocol::ids::{LeaseId, Revision, ShardId, Token};
use leasehold_protocol::reply::BackupShard;
use leasehold_server::identity::{
    Edition, Heritage, PendingRestore, RestorePlan, Stage, quarantine_ms,
};

use crate::world::{START_MS, Step, TTL_MS, World, seat};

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
    /// One decides without the answer of another.
    Deaf,
    /// One starts without its disk, which may come back.
    Unmount,
    /// A new machine, with the present members as `peers`, takes the place of one. This happens once.
    LoseKeepDir,
    FillKeepDir,
    RaiseTtl,
    /// A new policy reaches the `keep-dir` of a majority.
    Revoke,
    /// All are emptied, with or without `keep-dir`, and a backup of the first cluster is restored.
    Restore,
    Add,
    Remove,
    Replace,
}

impl World {
    /// Returns each way in which a fault can happen now.
    pub(crate) fn suffer(&self, fault: Fault) -> Vec<Step> {
        let (mut later, all) = (self.clone(), 0..self.machines.len());
        later.now_ms += PAUSE_MS;
        if let Some(index) = self.working() {
            later.clusters[index].token += 1_000 * PAUSE_MS;
            later.judge();
        }
        let strike = |(at, other)| {
            let mut next = later.clone();
            next.strike(fault, at, other)
                .map(|()| (format!("{fault:?} at node {} ({other})", seat(at)), next))
        };
        let variants = match fault {
            Fault::Deaf => all.len(),
            Fault::Restore => 2,
            _ => 1,
        };
        let running = all.filter(|at| self.machines[*at].is_up);
        running
            .flat_map(|at| (0..variants).map(move |other| (at, other)))
            .filter_map(strike)
            .collect()
    }

    fn strike(&mut self, fault: Fault, at: usize, other: usize) -> Option<()> {
        let machine = &mut self.machines[at];
        let is_ephemeral = machine.settings().is_ephemeral;
        match fault {
            Fault::Reboot => self.reboot(at),
            Fault::PowerCut => (0..self.machines.len()).for_each(|at| self.reboot(at)),
            Fault::Die => machine.is_up = false,
            Fault::Deaf => *self = self.act(at, Some(other)).ok().filter(|_| other != at)?.1,
            Fault::Unmount if !is_ephemeral && machine.own.is_member() => {
                machine.shelved = Some((machine.own.member.clone(), machine.own.stage.clone()));
                self.reboot(at);
            }
            Fault::LoseKeepDir
                if !self.has_lost_keep_dir && machine.own.heritage.restore.is_none() =>
            {
                self.renew(at);
            }
            Fault::Unmount | Fault::LoseKeepDir => return None,
            Fault::FillKeepDir => machine.own.fault = Some(String::new()),
            Fault::RaiseTtl => machine.settings().ttl_ms_max = 2 * TTL_MS,
            Fault::Revoke => self.revoke(at)?,
            Fault::Restore => self.restore(at, other == 1)?,
            Fault::Add => self.change(true, None)?,
            Fault::Remove => self.change(false, Some(at))?,
            Fault::Replace => self.change(true, Some(at))?,
        }
        Some(())
    }

    pub(crate) fn reboot(&mut self, at: usize) {
        self.empty(at, seat(at));
        self.machines[at].own.has_consent = false;
    }

    pub(crate) fn renew(&mut self, at: usize) {
        self.reboot(at);
        let (machine, voters) =
            (&mut self.machines[at], &self.clusters.last().expect("the first").voters);
        (machine.is_up, machine.shelved, self.has_lost_keep_dir) = (true, None, true);
        (machine.own.heritage, machine.own.fault) = (Heritage::none(""), None);
        if voters.contains_key(&seat(at)) {
            machine.own.plan.nodes = voters.keys().copied().collect();
        }
    }

    /// A machine or a disk returns. `DataDir::open` refuses the disk of a cluster that was replaced.
    pub(crate) fn come_back(&self, at: usize) -> Option<Step> {
        let (machine, name) = (&self.machines[at], format!("node {} is back", seat(at)));
        if !machine.is_up {
            return (!self.is_spare(at))
                .then(|| self.after(name, |it| it.machines[at].is_up = true));
        }
        let (member, stage) = machine.shelved.clone()?;
        matches!(&stage, Stage::Member(Some(record)) if !machine.own.heritage.supersedes(record))
            .then(|| {
                self.after(name, |it| {
                    let machine = &mut it.machines[at];
                    (machine.own.member, machine.own.stage, machine.shelved) =
                        (member, stage, None);
                })
            })
    }

    pub(crate) fn is_spare(&self, at: usize) -> bool {
        let is_listed = self
            .clusters
            .iter()
            .any(|it| it.voters.contains_key(&seat(at)) || it.next.contains_key(&seat(at)));
        !is_listed && !self.machines[at].is_up && !self.machines[at].own.heritage.is_known()
    }

    fn revoke(&mut self, late: usize) -> Option<()> {
        let index = self.working()?;
        self.clusters[index].policy = (self.clusters[index].policy.0 + 1, self.now_ms);
        for at in (0..self.machines.len()).filter(|at| *at != late) {
            if let Some((_, next)) = self.store(at) {
                *self = next;
            }
        }
        self.has_majority(&self.clusters[index].voters, |it| {
            it.own.heritage.policy.upload == self.now_ms
        })
        .then_some(())
    }

    fn change(&mut self, adds: bool, leaves: Option<usize>) -> Option<()> {
        let index = self.working().filter(|it| self.clusters[*it].next.is_empty())?;
        let mut next = self.clusters[index].voters.clone();
        if let Some(at) = leaves {
            next.remove(&seat(at))?;
        }
        if adds {
            let at = (0..self.machines.len()).find(|at| self.is_spare(*at))?;
            next.insert(seat(at), self.machines[at].own.member.disk);
            self.machines[at].is_up = true;
            self.machines[at].own.plan.nodes = next.keys().copied().collect();
        }
        self.clusters[index].version += 1;
        (!next.is_empty()).then(|| self.clusters[index].next = next)
    }

    /// Follows the manual: every old node is stopped first, and the new ones have the same settings.
    fn restore(&mut self, at: usize, on_new_machines: bool) -> Option<()> {
        let nodes = self.machines[at].own.plan.nodes.clone();
        (nodes[0] == seat(at)).then_some(())?;
        let ttl_ms = self.owed.ttl_ms;
        for other in 0..self.machines.len() {
            self.reboot(other);
            let machine = &mut self.machines[other];
            (machine.is_up, machine.shelved, machine.own.fault) =
                (nodes.contains(&seat(other)), None, None);
            if machine.is_up {
                machine.own.plan.nodes.clone_from(&nodes);
            }
            if on_new_machines {
                (machine.own.heritage, self.owed.policy) = (Heritage::none(""), (0, 0));
            }
        }
        let about = BackupShard {
            shard: ShardId(0),
            revision: Revision(1),
            last_token: Token(self.backup.1),
            last_lease: LeaseId(1),
            leases: 0,
            keys: 0,
        };
        let header =
            BackupHeader { cluster: self.backup.0, wall_ms: START_MS, shards: 1, key_hash: 1 };
        let shards = vec![ShardContents { about, holds: 0, waiters: 0, ttl_ms_max: 0 }];
        let plan = RestorePlan::new(
            &Contents { header, shards, policy: None },
            self.now_ms,
            quarantine_ms(ttl_ms, 0),
        )
        .ok()?;
        let own = &mut self.machines[at].own.heritage;
        *own = own
            .as_of(self.now_ms, START_MS)
            .merge([&Heritage::of_restore(PendingRestore { plan, ttl_ms }, Edition::default())]);
        Some(())
    }
}
