//! A cluster of nodes with little memory, and a client that must be served whatever others do.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use leasehold_harness::cgroup::Group;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{RequestId, Token};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use rustix::process::Signal;

use leasehold_harness::bare::{self, Lease, Patient as _};

/// The memory of one node.
pub(crate) const MEMORY: u64 = 512 << 20;
/// No lease expires during a test.
pub(crate) const TTL_MS: u32 = 600_000;
/// How often a witness can check the cluster.
const CHECKS_MAX: u64 = 8;

/// A cluster of one node, for limits in which other nodes have no part.
pub(crate) fn single() -> Spec {
    Spec { nodes: 1, ..Spec::default() }
}

/// Returns the next reply.
pub(crate) fn receive(wire: &mut Wire) -> (RequestId, Reply) {
    wire.recv(Deadline::after(PATIENCE)).expect("connected").expect("an answer")
}

/// Waits until the node has read all that was sent. Returns the replies that came before.
pub(crate) fn flush(wire: &mut Wire) -> Vec<(RequestId, Reply)> {
    let ping = wire.send(&Request::Ping).expect("sent");
    std::iter::repeat_with(|| receive(wire)).take_while(|(id, _)| *id != ping).collect()
}

/// Sends a request many times, and waits until the node has read them. Returns the refusals so far.
pub(crate) fn flood(wire: &mut Wire, request: &Request, times: usize) -> Vec<ErrorCode> {
    for _ in 0..times {
        wire.send_patiently(request);
    }
    // A request that needs a task of its own is refused after the first ping is answered.
    let replies = [flush(wire), flush(wire)].concat();
    replies.iter().filter_map(|(_, reply)| refusal(reply)).collect()
}

/// Sends a request until the answer is `busy`.
pub(crate) fn flood_until_busy(wire: &mut Wire, request: &Request) {
    let refused = (0..100).find_map(|_| flood(wire, request, 50).pop());
    assert_eq!(refused, Some(ErrorCode::BUSY));
}

/// A cluster whose nodes run in control groups of their own.
pub(crate) struct Rig {
    /// Dropped first, because a group can only be removed when its processes have ended.
    pub(crate) cluster: Cluster,
    groups: BTreeMap<u64, Group>,
}

impl Rig {
    /// Starts the nodes; `None` where the memory of processes cannot be limited.
    pub(crate) fn start(spec: Spec) -> Option<Self> {
        let cluster = Cluster::prepare(crate::steady::spec(spec)).expect("a cluster");
        let group = |id| Group::with_memory(MEMORY).map(|group| (id, group));
        let groups = match cluster.ids().map(group).collect::<io::Result<_>>() {
            Ok(groups) => groups,
            Err(error) => {
                leasehold_harness::skip::unavailable("memory limits", &error);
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

    /// Stops nodes, and waits until all their threads stand still.
    pub(crate) fn freeze(&mut self, nodes: &[u64]) {
        for id in nodes {
            self.cluster.signal(*id, Signal::STOP).expect("frozen");
            bare::until("it stands still", || {
                let stats = self.threads(*id).map(|thread| fs::read_to_string(thread.join("stat")));
                stats.flatten().all(|stat| stat.contains(") T "))
            });
        }
    }

    pub(crate) fn thaw(&mut self, nodes: &[u64]) {
        for id in nodes {
            self.cluster.signal(*id, Signal::CONT).expect("thawed");
        }
    }

    /// Returns the directories of a node's threads, oldest first.
    pub(crate) fn threads(&self, id: u64) -> impl Iterator<Item = PathBuf> {
        let pid = self.cluster.pid(id).expect("it runs");
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
        threads.flatten().map(|thread| thread.path())
    }

    pub(crate) fn followers(&self) -> Vec<u64> {
        let leader = self.leader();
        self.cluster.ids().filter(|id| *id != leader).collect()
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

    /// Renews both sessions at the leader, releases a key, and sees that it was passed on.
    pub(crate) fn check(&mut self, rig: &Rig) {
        let mut wire = rig.connect(rig.leader());
        // A leader that was just elected does not serve yet.
        bare::key(&mut wire, "any");
        self.check_on(&mut wire, || {});
    }

    /// Restarts all nodes, and checks that they serve.
    pub(crate) fn check_restart(&mut self, rig: &mut Rig) {
        rig.check_nodes("before a restart");
        rig.restart();
        self.check(rig);
    }

    /// Like `check`, on a given connection. Calls `unblock` when the node has read the renewal and the
    /// release. Neither is sent twice, so they must not be refused even once.
    pub(crate) fn check_on(&mut self, wire: &mut Wire, unblock: impl FnOnce()) {
        let (number, token) = self.held.pop_first().expect("few checks");
        let renewal = wire.send_patiently(&bare::renewal(&[self.holder, self.waiter]));
        let release = wire.send_patiently(&self.holder.release(number + 2, &key(number), token));
        let mut replies = BTreeMap::from_iter(flush(wire));
        unblock();
        while !(replies.contains_key(&renewal) && replies.contains_key(&release)) {
            replies.extend([receive(wire)]);
        }
        let (renewed, released) = (&replies[&renewal], &replies[&release]);
        let Reply::Renewed(renewed) = renewed else { panic!("not renewed: {renewed:?}") };
        assert!(renewed.results.iter().all(|result| result.error.is_none()), "{renewed:?}");
        assert_eq!(refusal(released), None, "not released");
        // Sent again, the acquire gets the outcome of its wait.
        let granted = bare::outcome(wire, &self.waiter.acquire(number, &key(number), TTL_MS));
        assert!(matches!(granted, Outcome::Granted { .. }), "{granted:?}");
    }
}

fn key(number: u64) -> String {
    format!("witness/{number}")
}
