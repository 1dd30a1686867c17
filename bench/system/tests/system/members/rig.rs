//! Shared parts of the membership tests: the command line, and the load with its checks.

use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_check::Needs;
use leasehold_check::history::Recorder;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::contention::{Contention, Plan};
use leasehold_harness::finals;
use leasehold_harness::judge::judge;
use leasehold_harness::process::Process;
use serde_json::Value;

/// Time limit for a membership change on a busy machine.
pub(crate) const CHANGE_LIMIT: Duration = Duration::from_mins(1);

/// Returns a `leasehold` command for these nodes.
pub(crate) fn cli(cluster: &Cluster, nodes: &[u64], args: &[&str]) -> Command {
    let list: Vec<String> = nodes.iter().map(|id| cluster.endpoint(*id).to_string()).collect();
    let mut command = cluster.command_line().expect("built");
    command.arg("--endpoints").arg(list.join(",")).arg("--json").args(args);
    command.stdin(Stdio::null());
    command
}

/// Runs a command. Returns its JSON object and its exit code.
pub(crate) fn run(cluster: &Cluster, nodes: &[u64], args: &[&str]) -> (Value, i32) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (out, err) = (dir.path().join("out"), dir.path().join("err"));
    let file = |path| std::fs::File::create(path).expect("a file");
    let mut command = cli(cluster, nodes, args);
    command.stdout(file(&out)).stderr(file(&err));
    let mut process = Process::spawn(command).expect("it starts");
    let status = process.wait(CHANGE_LIMIT);
    let text = |path| std::fs::read_to_string(path).unwrap_or_default();
    let status =
        status.unwrap_or_else(|error| panic!("{args:?}: {error}: {} {}", text(&out), text(&err)));
    let object = text(&out).lines().last().and_then(|line| serde_json::from_str(line).ok());
    let object = object.unwrap_or_else(|| panic!("{args:?}: {status}: {}", text(&err)));
    (object, status.code().unwrap_or(-1))
}

/// Runs a command that must succeed, and returns its JSON object.
pub(crate) fn done(cluster: &Cluster, nodes: &[u64], args: &[&str]) -> Value {
    let (object, code) = run(cluster, nodes, args);
    assert_eq!(code, 0, "{args:?}: {object}");
    object
}

/// Runs a command that must be refused, and returns the error's name.
pub(crate) fn refused(cluster: &Cluster, nodes: &[u64], args: &[&str]) -> String {
    let (object, code) = run(cluster, nodes, args);
    assert_eq!(code, 123, "{args:?}: {object}");
    object["error"].as_str().unwrap_or_default().to_owned()
}

/// Returns the nodes with the given standing.
pub(crate) fn standing(members: &Value, standing: &str) -> Vec<u64> {
    let all = members["members"].as_array().expect("a list");
    let those = all.iter().filter(|member| member["standing"] == standing);
    those.map(|member| member["node"].as_u64().expect("a number")).collect()
}

/// Starts another node and waits until it is ready for admission.
pub(crate) fn spare(cluster: &mut Cluster) -> u64 {
    let node = cluster.add_joining().expect("ports");
    cluster.spawn(node).expect("started");
    waits_for_admission(cluster, node);
    node
}

/// Waits until a started node reports that it waits for admission.
pub(crate) fn waits_for_admission(cluster: &Cluster, node: u64) {
    let waits = || matches!(cluster.admin(node, "/readyz"), Ok((503, text)) if text.contains("waiting for admission"));
    leasehold_harness::bare::until("the new node waits for admission", waits);
}

fn peer(cluster: &Cluster, node: u64) -> String {
    cluster.addresses(node).peer.to_string()
}

/// Starts a node and adds it to the cluster.
pub(crate) fn add(cluster: &mut Cluster, ask: &[u64]) -> u64 {
    let node = spare(cluster);
    let peer = peer(cluster, node);
    let members = done(cluster, ask, &["member", "add", &node.to_string(), "--peer", &peer]);
    assert!(standing(&members, "voter").contains(&node), "{members}");
    node
}

/// Starts a node and replaces `old` with it.
pub(crate) fn replace(cluster: &mut Cluster, ask: &[u64], old: u64) -> u64 {
    let node = spare(cluster);
    let (peer, new) = (peer(cluster, node), node.to_string());
    let args = ["member", "replace", &old.to_string(), &new, "--peer", &peer];
    let members = done(cluster, ask, &args);
    let voters = standing(&members, "voter");
    assert!(voters.contains(&node) && !voters.contains(&old), "{members}");
    node
}

/// Removes a node, waits until it knows of its removal, and terminates it.
pub(crate) fn remove(cluster: &mut Cluster, ask: &[u64], node: u64) {
    let members = done(cluster, ask, &["member", "remove", &node.to_string()]);
    assert!(standing(&members, "removed").contains(&node), "{members}");
    bury(cluster, node);
}

/// Waits until a removed node no longer serves requests, and terminates it. The pause in between
/// gives its clients time to notice.
pub(crate) fn bury(cluster: &mut Cluster, node: u64) {
    // A node that heard of its removal just before it was killed does not start again.
    let refused_to_start = || cluster.log(node).contains("which was removed from its cluster");
    let out = || matches!(cluster.admin(node, "/readyz"), Ok((503, text)) if text.contains("removed from the cluster"));
    leasehold_harness::bare::until("the removed node knows", || out() || refused_to_start());
    if refused_to_start() {
        assert!(!cluster.wait_exit(node, PATIENCE).expect("ended").success());
    } else {
        std::thread::sleep(Duration::from_secs(2));
        cluster.terminate(node, PATIENCE).expect("ended");
    }
    cluster.forget(node);
}

/// Recorded clients of both kinds.
pub(crate) struct Load {
    pub(crate) recorder: Recorder,
    pub(crate) load: Contention,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let recorder = Recorder::new();
        let plan = Plan { clients: 6, keys: 3, hold_ms_max: 10, learns: true, ..Plan::default() };
        let mut load = Contention::start(&cluster.endpoints(), &recorder, &plan);
        let library = Plan { clients: 3, first_client: 50, ..plan };
        load.add_library_clients(&cluster.endpoints(), &recorder, &library);
        let load = Self { recorder, load };
        load.goes_on();
        load
    }

    /// Checks that the load makes progress.
    pub(crate) fn goes_on(&self) {
        assert!(self.load.progress(30, PATIENCE), "no grants");
    }

    /// Ends the load and checks that no session was lost, no call is stuck, all nodes agree and no
    /// checker reports a violation.
    pub(crate) fn end(self, cluster: &Cluster) {
        let lost = self.load.lost();
        assert_eq!(lost, 0, "lost sessions");
        self.end_after_an_outage(cluster);
    }

    /// Like [`Self::end`], after a time without a majority, in which sessions may have expired.
    pub(crate) fn end_after_an_outage(self, cluster: &Cluster) {
        self.goes_on();
        self.load.freeze();
        finals::record(cluster, &self.recorder);
        assert_eq!(self.load.stuck(), 0, "calls without an answer");
        self.load.end();
        let nodes = cluster.ids().count() as u64;
        let needs = Needs { handovers: 50, tokens: 100, acked: 100, nodes, ..Needs::default() };
        let report = judge(&self.recorder, &needs).unwrap_or_else(|report| panic!("\n{report}"));
        println!("{report}");
        leasehold_harness::bare::assert_no_panic(cluster);
    }
}
