//! How full the nodes' bounded resources get (G9), sampled repeatedly.

use std::cell::RefCell;
use std::collections::BTreeMap;

use leasehold_check::history::Peak;
use leasehold_protocol::limits::QUEUE_LEN_MAX;
use leasehold_server::shard::UNDER_WAY_MAX;

use crate::cluster::Cluster;
use crate::node::{Core, Hosted, limits};

/// The highest value seen for each resource of a node, with its limit.
#[derive(Debug, Default)]
pub(crate) struct Bounds {
    peaks: RefCell<BTreeMap<Thing, (u64, u64)>>,
}

/// A node and the name of a bounded resource.
type Thing = (u64, &'static str);

impl Bounds {
    /// Samples all nodes.
    pub(crate) fn look(&self, cluster: &Cluster) {
        let waiters_max = cluster.params.keys as usize * QUEUE_LEN_MAX;
        let limits = limits(&cluster.params);
        for machine in &cluster.machines() {
            let Some(node) = machine.running() else { continue };
            let saw = |what, seen, limit| self.saw(machine.node, what, seen, limit);
            for Core { wal, connections, .. } in &node.cores {
                saw("connections", connections.len(), limits.connections.served);
                let wal = wal.metrics();
                saw("segments of the log", wal.segments, limits.wal.segments_max + 1);
                let staged_max = limits.wal.staged_len_max as usize + (1 << 20);
                saw("bytes that wait for the log", wal.staged_bytes as usize, staged_max);
            }
            for Hosted { shard, .. } in &node.shards {
                saw("requests under way", shard.under_way_len(), UNDER_WAY_MAX);
                saw("waiters of a shard", shard.waiters_len(), waiters_max);
            }
        }
    }

    fn saw(&self, node: u64, what: &'static str, seen: usize, limit: usize) {
        let mut peaks = self.peaks.borrow_mut();
        let peak = peaks.entry((node, what)).or_insert((0, limit as u64));
        peak.0 = peak.0.max(seen as u64);
    }

    /// Returns all peaks for the checker.
    pub(crate) fn peaks(&self) -> Vec<Peak> {
        let peak = |(&(node, name), &(seen, limit)): (&Thing, &(u64, u64))| Peak {
            node,
            name: name.to_owned(),
            seen,
            limit,
        };
        self.peaks.borrow().iter().map(peak).collect()
    }
}
