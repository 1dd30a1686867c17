//! Clusters for tests that load one node as the leader. On a slow machine, a busy leader would otherwise
//! hand over by itself.

use leasehold_harness::bare;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::wire::Wire;

pub(crate) fn spec(spec: Spec) -> Spec {
    spec.flag("auto-transfer", false)
}

pub(crate) fn with_leader(given: Spec) -> (Cluster, u64) {
    bare::with_leader(spec(given))
}

pub(crate) fn at_leader(given: Spec) -> (Cluster, u64, Wire) {
    bare::at_leader(spec(given))
}
