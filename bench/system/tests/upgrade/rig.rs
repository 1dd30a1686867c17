//! A cluster whose nodes may differ in version, and the events that must work across versions.
//!
//! On a busy machine an unplanned election can come between a step and the check of its result. So
//! a step is repeated until it has provably happened as planned, and fails if it never does.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_check::history::{FaultKind, Recorder};
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::{POLL, Process};
use leasehold_protocol::member::seat_of;
use leasehold_protocol::reply::ShardStatus;

use crate::version::Version;
use leasehold_harness::pipe::Pipe;

/// Attempts at a step that only an unplanned election can spoil.
pub(crate) const ATTEMPTS: usize = 5;
/// Attempts at an election, which either of two nodes may win.
const ELECTIONS: usize = 40;

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) recorder: Recorder,
    versions: BTreeMap<u64, Version>,
    /// Whether new nodes get `rollback-to`.
    pub(crate) keeps_way_back: bool,
    /// Rigs take turns, because the load of one would cause elections in another.
    _turn: MutexGuard<'static, ()>,
}

impl Rig {
    /// The last release founds the cluster, as in every upgrade.
    pub(crate) fn start(version: Version, spec: Spec) -> Self {
        static TURN: Mutex<()> = Mutex::new(());
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let programs = Version::Old.programs();
        let spec = spec.flag("snapshot-entries", 50);
        let cluster = Cluster::start_with(spec, |cluster| {
            cluster.use_programs(&programs);
            Ok(())
        });
        let cluster = cluster.expect("a cluster");
        let versions = cluster.ids().map(|node| (node, Version::Old)).collect();
        let mut rig = Self {
            cluster,
            recorder: Recorder::new(),
            versions,
            keeps_way_back: true,
            _turn: turn,
        };
        if version == Version::New {
            (1..=3).for_each(|node| rig.replace(node, version));
        }
        rig
    }

    /// Makes the next programs that are started those of this version.
    pub(crate) fn select(&mut self, version: Version) {
        let is_held_back = self.keeps_way_back && version == Version::New;
        self.cluster.set_flag("rollback-to", is_held_back.then_some("0.11.0"));
        self.cluster.use_programs(&version.programs());
    }

    pub(crate) fn version(&self, node: u64) -> Version {
        self.versions[&node]
    }

    /// Returns `None` if all nodes have the same version.
    pub(crate) fn only_node_of_its_version(&self) -> Option<u64> {
        let count = |version| self.versions.values().filter(|other| **other == version).count();
        self.cluster.ids().find(|node| count(self.version(*node)) == 1)
    }

    /// Starts a session of this version's client, with the default TTL.
    pub(crate) fn pipe(&mut self, version: Version) -> Pipe {
        self.select(version);
        Pipe::start(&self.cluster, &[1, 2, 3])
    }

    /// Returns this version's `leasehold`.
    pub(crate) fn command_line(&mut self, version: Version) -> Command {
        self.select(version);
        self.cluster.command_line().expect("it is built")
    }

    /// Restarts a node with another version. It leads when it is stopped, which is the harder case.
    pub(crate) fn replace(&mut self, node: u64, version: Version) {
        self.make_leader(node);
        self.stop(node);
        self.versions.insert(node, version);
        self.restart(node);
    }

    /// Kills a node, and starts this version with an empty data directory.
    pub(crate) fn restart_empty(&mut self, node: u64, version: Version) {
        self.versions.insert(node, version);
        self.select(version);
        self.cluster.wipe(node).expect("it starts");
    }

    /// Has `from` hand the leadership to `to`, which must not need a timeout to take it.
    pub(crate) fn transfer(&mut self, from: u64, to: u64) {
        self.repeat(ATTEMPTS, &format!("a transfer from node {from} to node {to}"), |rig| {
            let term = rig.make_leader(from);
            let timeouts = rig.election_timeouts(to);
            rig.request_transfer(to)
                && rig.leadership() == (to, term + 1)
                && rig.election_timeouts(to) == timeouts
        });
        self.recorder.fault(FaultKind::LeaderMoved, to);
    }

    /// Keeps `to` down until it needs a snapshot, which it must get from `from`.
    pub(crate) fn send_snapshot(&mut self, from: u64, to: u64) {
        self.repeat(ATTEMPTS, &format!("a snapshot from node {from} to node {to}"), |rig| {
            let term = rig.make_leader(from);
            rig.stop(to);
            let behind = rig.status(from).last_index;
            until("the log is purged", || {
                rig.metric(from, "leasehold_shard_purged_index", "") > behind
            });
            rig.restart(to);
            until("a snapshot is installed", || {
                rig.metric(to, "leasehold_snapshots_total", "installed") > 0
            });
            rig.leadership() == (from, term)
        });
        self.recorder.fault(FaultKind::SnapshotInstalled, to);
    }

    /// Kills `victim` while it leads, until `winner` succeeds it with the third node's vote. It
    /// must win the very next term: if votes are refused at first, every failover is slow.
    pub(crate) fn elect(&mut self, winner: u64, victim: u64) {
        self.repeat(ELECTIONS, &format!("an election that node {winner} wins at once"), |rig| {
            let term = rig.make_leader(victim);
            rig.recorder.fault(FaultKind::LeaderKilled, victim);
            rig.cluster.kill(victim).expect("it ends");
            let (successor, next_term) = rig.leadership();
            // The successor must commit, too, while it depends on the third node.
            let written = rig.status(successor).last_index;
            until("the successor commits", || rig.status(successor).applied_index > written);
            rig.restart(victim);
            (successor, next_term) == (winner, term + 1)
        });
    }

    /// Starts a node that waits for admission, and returns its id.
    pub(crate) fn start_joining(&mut self, version: Version) -> u64 {
        let node = self.cluster.add_joining().expect("ports");
        self.versions.insert(node, version);
        self.select(version);
        self.cluster.spawn(node).expect("it starts");
        until("the node waits for admission", || {
            self.cluster.admin(node, "/readyz").is_ok_and(|page| page.1.contains("admission"))
        });
        node
    }

    /// Removes `old` and admits `new` in one operation, with the command line of `operator`.
    pub(crate) fn change_members(&mut self, operator: Version, old: Option<u64>, new: Option<u64>) {
        let joining =
            new.map(|node| format!("{node} --peer {}", self.cluster.addresses(node).peer));
        let args = match (old, joining) {
            (None, joining) => format!("member add {}", joining.expect("a change")),
            (Some(old), None) => format!("member remove {old}"),
            (Some(old), Some(joining)) => {
                self.recorder.fault(FaultKind::Replaced, old);
                format!("member replace {old} {joining}")
            }
        };
        let mut command = self.command_line(operator);
        command.args(args.split(' ')).stdin(Stdio::null());
        let status = Process::spawn(command).and_then(|mut change| change.wait(2 * PATIENCE));
        assert!(status.expect(&args).success(), "{args}: {:?}", self.versions);
        if let Some(old) = old {
            let mark = self.cluster.data_dir(old).join("removed");
            until("the node knows of its removal", || mark.exists());
            self.cluster.kill(old).expect("it ends");
            self.assert_no_panic();
            self.cluster.forget(old);
            self.versions.remove(&old);
        }
        self.cluster.wait_ready(PATIENCE).expect("all members are ready");
        assert_eq!(self.voters(operator), self.cluster.ids().collect::<Vec<_>>(), "after {args}");
    }

    /// Returns the voters' real ids, as the command line of `operator` lists them.
    pub(crate) fn voters(&mut self, operator: Version) -> Vec<u64> {
        let table =
            self.command_line(operator).args(["--json", "member", "list"]).succeeds().json();
        let members = table["members"].as_array().expect("a list").iter();
        members
            .filter(|it| it["standing"] == "voter")
            .filter_map(|it| it["node"].as_u64())
            .collect()
    }

    pub(crate) fn assert_no_panic(&self) {
        for node in self.cluster.ids() {
            let log = self.cluster.log(node);
            assert!(!log.contains("panicked"), "node {node} panicked:\n{log}");
        }
    }

    pub(crate) fn repeat(
        &mut self,
        attempts: usize,
        what: &str,
        mut step: impl FnMut(&mut Self) -> bool,
    ) {
        let happened = (0..attempts).any(|_| step(self));
        assert!(happened, "{what} did not happen in {attempts} attempts: {:?}", self.versions);
    }

    fn stop(&mut self, node: u64) {
        self.recorder.fault(FaultKind::Terminated, node);
        let status = self.cluster.terminate(node, PATIENCE).expect("it ends");
        assert!(status.success(), "node {node} ended with {status}");
    }

    fn restart(&mut self, node: u64) {
        let programs = self.version(node).programs();
        self.select(self.version(node));
        self.cluster.revive(node).expect("all nodes are ready");
        let pid = self.cluster.pid(node).expect("it runs");
        let running = std::fs::read_link(format!("/proc/{pid}/exe")).expect("its program");
        assert_eq!(running, programs.join("leaseholdd").canonicalize().expect("it exists"));
        let written = self.status(self.leadership().0).last_index;
        until("the node catches up", || self.status(node).applied_index >= written);
    }

    /// Moves the leadership to a node, and returns its term.
    pub(crate) fn make_leader(&mut self, node: u64) -> u64 {
        for _ in 0..ATTEMPTS {
            match self.leadership() {
                (leader, term) if leader == node => return term,
                _ => self.request_transfer(node),
            };
        }
        panic!("node {node} does not become the leader: {:?}", self.versions);
    }

    fn request_transfer(&mut self, to: u64) -> bool {
        let mut command = self.command_line(self.version(to));
        command.args(["transfer-leader", "--to", &to.to_string()]);
        let output = command.output().expect("it starts");
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.success()
    }

    /// Waits for a leader, and returns it with its term.
    pub(crate) fn leadership(&self) -> (u64, u64) {
        let leader = self.cluster.wait_leader(0, PATIENCE).expect("a leader");
        (leader, self.status(leader).term)
    }

    /// Returns how often a node has stood for election because it missed a leader.
    fn election_timeouts(&self, node: u64) -> usize {
        self.cluster.log(node).matches(": election").count()
    }

    pub(crate) fn status(&self, node: u64) -> ShardStatus {
        let mut own = None;
        until("a status", || {
            let nodes = self.cluster.status_of(node).into_iter().flat_map(|status| status.nodes);
            own = nodes
                .filter(|other| seat_of(other.node).0 == node)
                .flat_map(|own| own.shards)
                .next();
            own.is_some()
        });
        own.expect("it was found")
    }

    fn metric(&self, node: u64, name: &str, label: &str) -> u64 {
        // Rendering the page is expensive, and its values change only four times a second.
        std::thread::sleep(10 * POLL);
        self.cluster.metric(node, name, label).expect("the metrics") as u64
    }
}
