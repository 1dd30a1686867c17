//! A cluster of nodes with little memory, and a client that must be served whatever others do.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use leasehold_bench::cgroup::Group;
use leasehold_bench::cluster::{Cluster, PATIENCE, Spec};
use leasehold_bench::wire::Wire;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;

use crate::bare::{self, Lease};

/// The memory of one node.
pub(crate) const MEMORY: u64 = 512 << 20;
/// No lease expires during a test.
pub(crate) const TTL_MS: u32 = 600_000;
/// How often a witness can check the cluster.
const CHECKS_MAX: u64 = 8;

/// A cluster whose nodes run in control groups of their own.
pub(crate) struct Rig {
    /// Dropped first, because a group can only be removed when its processes have ended.
    pub(crate) cluster: Cluster,
    groups: BTreeMap<u64, Group>,
}

impl Rig {
    /// Starts the nodes; `None` where the memory of processes cannot be limited.
    pub(crate) fn start(spec: Spec) -> Option<Self> {
        let cluster = Cluster::prepare(spec).expect("a cluster");
        let group = |id| Group::with_memory(MEMORY).map(|group| (id, group));
        let groups = match cluster.ids().map(group).collect::<io::Result<_>>() {
            Ok(groups) => groups,
            Err(error) => {
                leasehold_bench::process::skipped(&format!(
                    "the memory of nodes cannot be limited here: {error}"
                ));
                return None;
            }
        };
        let mut rig = Self { cluster, groups };
        rig.start_all();
        Some(rig)
    }

    pub(crate) fn start_node(&mut self, id: u64) {
        let command = self.cluster.command(id).expect("it was built");
        self.cluster.spawn_as(id, self.groups[&id].start(&command)).expect("started");
    }

    fn start_all(&mut self) {
        for id in self.cluster.ids() {
            self.start_node(id);
        }
        self.cluster.wait_ready(PATIENCE).expect("all nodes start in their memory");
    }

    /// Kills all nodes at once and starts them again.
    pub(crate) fn restart(&mut self) {
        self.cluster.kill_all().expect("killed");
        self.start_all();
    }

    pub(crate) fn leader(&self) -> u64 {
        self.cluster.wait_leader(0, PATIENCE).expect("a leader")
    }

    pub(crate) fn connect(&self, id: u64) -> Wire {
        bare::connect(self.cluster.addresses(id).client)
    }

    /// Checks that every node still runs, and prints what it takes.
    pub(crate) fn check_nodes(&mut self, when: &str) {
        for id in self.cluster.ids() {
            let running = self.cluster.is_running(id).expect("it was started");
            assert!(running, "{when}: node {id} ended; its log:\n{}", self.cluster.log(id));
            let pid = self.cluster.pid(id).expect("it runs");
            let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
            let own = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
            println!("{when}: node {id} takes {}", own.unwrap_or("?").trim());
        }
    }
}

/// A client that came before the others: it holds keys for which another session waits.
pub(crate) struct Witness {
    holder: Lease,
    waiter: Lease,
    /// The tokens of the holds that were not released yet, by the numbers of both acquires.
    held: BTreeMap<u64, Token>,
}

impl Witness {
    pub(crate) fn new(rig: &Rig) -> Self {
        let mut wire = rig.connect(rig.leader());
        let [holder, waiter] = [(); 2].map(|()| bare::open_lease(&mut wire, TTL_MS));
        let hold = |number| {
            let token = bare::grant(&mut wire, &holder, number, &key(number)).token;
            let queued = bare::outcome(&mut wire, &waiter.acquire(number, &key(number), TTL_MS));
            assert!(matches!(queued, Outcome::Queued { .. }), "{queued:?}");
            (number, token)
        };
        let held = (0..CHECKS_MAX).map(|check| 1 + 3 * check).map(hold).collect();
        Self { holder, waiter, held }
    }

    /// Renews both sessions, releases a key, and sees that it was passed on.
    pub(crate) fn check(&mut self, rig: &Rig) {
        let mut wire = rig.connect(rig.leader());
        let renewed = bare::call(&mut wire, &bare::renewal(&[self.holder, self.waiter]));
        let Reply::Renewed(renewed) = renewed else { panic!("not renewed: {renewed:?}") };
        assert!(renewed.results.iter().all(|result| result.error.is_none()), "{renewed:?}");
        let (number, token) = self.held.pop_first().expect("few checks");
        let released =
            bare::outcome(&mut wire, &self.holder.release(number + 2, &key(number), token));
        assert!(matches!(released, Outcome::Released { .. }), "{released:?}");
        // Sent again, the acquire gets the outcome of its wait.
        let granted = bare::outcome(&mut wire, &self.waiter.acquire(number, &key(number), TTL_MS));
        assert!(matches!(granted, Outcome::Granted { .. }), "{granted:?}");
    }
}

fn key(number: u64) -> String {
    format!("witness/{number}")
}
