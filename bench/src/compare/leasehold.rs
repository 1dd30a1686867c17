//! Leasehold as one of the systems: three nodes with default settings.

use std::io;

use super::Running;
use crate::load::tasks::Keys;
use crate::load::{self, Outcome, Plan};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};

struct Leasehold {
    cluster: Cluster,
    library: bool,
}

/// Starts a cluster, whose clients use the library or speak the protocol themselves.
pub(super) fn start(spec: Spec, library: bool) -> io::Result<Box<dyn Running>> {
    let cluster = Cluster::start(spec)?;
    Ok(Box::new(Leasehold { cluster, library }))
}

impl Running for Leasehold {
    fn run(&self, keys: Keys, plan: Plan) -> io::Result<Option<Outcome>> {
        if self.library {
            return load::library::run(&self.cluster.client_config(), plan, keys).map(Some);
        }
        if keys == Keys::One {
            return Ok(None);
        }
        let leader = self.cluster.wait_leader(0, PATIENCE)?;
        load::run(self.cluster.addresses(leader).client, plan).map(Some)
    }
}
