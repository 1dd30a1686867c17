//! `leaseholdd restore` and `recover`.

use leasehold_core::backup::{Contents, ShardContents};
use leasehold_protocol::backup::BackupHeader;
use leasehold_protocol::ids::{LeaseId, Revision, ShardId, Token};
use leasehold_protocol::reply::BackupShard;
use leasehold_server::identity::{Edition, Heritage, PendingRestore, RestorePlan, quarantine_ms};

use crate::machine::{Policy, id_of, index_of};
use crate::world::{Owed, START_MS, World};

impl World {
    /// Returns what `recover` reads from a machine's data directory.
    pub(crate) fn data_of(&self, at: usize) -> Option<Owed> {
        let machine = &self.machines[at];
        let id = machine.own.record()?.cluster;
        let cluster = self.clusters.iter().find(|cluster| cluster.id == id)?;
        Some(Owed {
            by: Some(cluster.id),
            token: cluster.token,
            ttl_ms: 0,
            policy: Policy::of(machine),
        })
    }

    /// Follows the manual: every old node is stopped first, and the new ones have the settings of `at`.
    pub(crate) fn restore(&mut self, at: usize, source: Owed) {
        let nodes = self.machines[at].own.plan.nodes.clone();
        for other in 0..self.machines.len() {
            self.reboot(other);
            let machine = &mut self.machines[other];
            machine.is_up = nodes.contains(&id_of(other));
            machine.unmounted = None;
            machine.own.fault = None;
            if machine.is_up {
                machine.own.plan.nodes.clone_from(&nodes);
            }
        }
        self.run_restore(index_of(nodes[0]), source, 0);
    }

    /// Runs the command on one machine. `silent_ms` is its option `--old-cluster-silent-for`.
    pub(crate) fn run_restore(&mut self, at: usize, source: Owed, silent_ms: u64) {
        let about = BackupShard {
            shard: ShardId(0),
            revision: Revision(1),
            last_token: Token(source.token),
            last_lease: LeaseId(1),
            leases: 0,
            keys: 0,
        };
        let cluster = source.by.expect("it is of a cluster");
        let contents = Contents {
            header: BackupHeader { cluster, wall_ms: START_MS, shards: 1, key_hash: 1 },
            shards: vec![ShardContents { about, holds: 0, waiters: 0, ttl_ms_max: 0 }],
            policy: None,
            limits: Vec::new(),
        };
        let wait_ms = quarantine_ms(self.owed.ttl_ms, silent_ms);
        let floor = self.machines[at].settings().token_floor;
        let restore = PendingRestore {
            plan: RestorePlan::new(&contents, self.now_ms, floor, wait_ms)
                .expect("tokens are left"),
            ttl_ms: if silent_ms > 0 { u32::MAX } else { self.owed.ttl_ms },
        };
        let policy = Edition { number: source.policy.number, upload: source.policy.upload };

        let machine = &mut self.machines[at];
        let kept = Heritage { restore: None, ..machine.own.heritage.as_of(self.now_ms, START_MS) };
        let heritage = kept.merge([&Heritage::of_restore(restore, policy)]);
        machine.own.heritage.policy = heritage.policy;
        machine.keep(heritage);
    }
}
