//! Nodes and clients that know each other only by name, while DNS is slow, fails or is wrong.

use std::net::TcpListener;
use std::process::{Command, Output};
use std::time::Duration;

use leasehold_harness::bare::{self, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::keys::CLIENT;
use leasehold_harness::names::Names;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process;
use serde_json::{Value, json};

/// Where nodes listen, unless they have moved.
const HOME: &str = "127.0.0.1";
const AWAY: &str = "127.0.0.2";
const SILENT: &str = "127.0.0.3";
const FOREIGN: &str = "127.0.0.4";
/// Longer than a connection may take to be set up.
const SLOW: Duration = Duration::from_millis(1_500);

fn name(id: u64) -> String {
    format!("node{id}.test")
}

struct Rig {
    cluster: Cluster,
    names: Names,
}

impl Rig {
    /// Starts no node.
    fn prepare(spec: Spec) -> Self {
        let cluster = Cluster::prepare(spec).expect("directories");
        let rig = Self { cluster, names: Names::new().expect("compiled") };
        rig.each_name(|names, name| names.set(name, &[HOME]));
        rig
    }

    fn start(&mut self) {
        self.cluster.ids().for_each(|id| self.spawn(id, &[]));
        self.cluster.wait_ready(PATIENCE).expect("ready");
    }

    fn each_name(&self, change: impl Fn(&Names, &str)) {
        self.cluster.ids().for_each(|id| change(&self.names, &name(id)));
    }

    fn ports(&self, id: u64) -> [u16; 2] {
        let addresses = self.cluster.addresses(id);
        [addresses.client.port(), addresses.peer.port()]
    }

    fn endpoint(&self, id: u64) -> String {
        format!("{}:{}", name(id), self.ports(id)[0])
    }

    fn peer(&self, id: u64) -> String {
        format!("{}:{}", name(id), self.ports(id)[1])
    }

    fn spawn(&mut self, id: u64, flags: &[String]) {
        let peers: Vec<_> =
            self.cluster.ids().map(|id| format!("{id}={}", self.peer(id))).collect();
        let peers = format!("--peers={}", peers.join(","));
        let named = [peers, format!("--client-advertise={}", self.endpoint(id))];
        let mut command = with_flags(&self.cluster, id, &[&named, flags].concat());
        self.names.apply(&mut command);
        self.cluster.spawn_as(id, command).expect("started");
    }

    fn client(&self, endpoint: &str, arguments: &[&str]) -> Command {
        let mut command = self.cluster.command_line().expect("built");
        self.names.apply(&mut command).env("LEASEHOLD_ENDPOINTS", endpoint).args(arguments);
        command
    }

    fn run(&self, endpoint: &str, arguments: &[&str]) -> Output {
        self.client(endpoint, arguments).output().expect("it runs")
    }

    /// Starts a client that holds a lock.
    fn holder(&self, id: u64) -> Holder {
        let arguments = ["pipe", "--ttl", "60s", "--timeout", "25s"];
        let mut pipe = Pipe::spawn(self.client(&self.endpoint(id), &arguments));
        let held = pipe.done(json!({"op": "acquire", "key": "held", "wait_ms": 20_000}));
        Holder { pipe, token: held["token"].clone(), grants: 0 }
    }
}

/// The command of a node, in which these flags replace those of the same name.
fn with_flags(cluster: &Cluster, id: u64, flags: &[String]) -> Command {
    let usual = cluster.command(id).expect("built");
    let key = |flag: &str| flag.split('=').next().map(str::to_owned);
    let kept = usual
        .get_args()
        .filter(|arg| flags.iter().all(|flag| key(flag) != key(&arg.to_string_lossy())));
    let mut command = Command::new(usual.get_program());
    command.args(kept).args(flags);
    command
}

fn listen_at(ip: &str, [client, peer]: [u16; 2]) -> [String; 2] {
    [format!("--client-listen={ip}:{client}"), format!("--peer-listen={ip}:{peer}")]
}

struct Holder {
    pipe: Pipe,
    token: Value,
    grants: u32,
}

impl Holder {
    /// Checks that the cluster commits, and that the lock is still held.
    fn goes_on(&mut self) {
        self.grants += 1;
        let key = format!("key-{}", self.grants);
        self.pipe.done(json!({"op": "acquire", "key": key, "wait_ms": 20_000}));
        self.pipe.done(json!({"op": "renew", "key": "held", "token": self.token}));
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn leaders_are_replaced_and_locks_kept_without_dns() {
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec::default());
    rig.start();
    let first = rig.cluster.wait_leader(0, PATIENCE).expect("a leader");
    let others: Vec<u64> = rig.cluster.ids().filter(|id| *id != first).collect();
    let mut holder = rig.holder(first);
    until("the client has looked up all nodes", || {
        others.iter().all(|id| rig.names.askers(&name(*id)).contains(&holder.pipe.pid()))
    });

    rig.each_name(Names::fail);
    rig.cluster.kill(first).expect("killed");
    holder.goes_on();
    until("a node blames the name", || {
        others.iter().any(|id| rig.cluster.log(*id).contains("the name cannot be resolved"))
    });

    // The new process gets no answer at all, and is needed for a majority.
    rig.each_name(Names::hang);
    rig.spawn(first, &[]);
    rig.cluster.wait_ready(PATIENCE).expect("ready again");
    let second = rig.cluster.wait_leader(0, PATIENCE).expect("a leader");
    rig.cluster.kill(if second == first { others[0] } else { second }).expect("killed");
    holder.goes_on();
    let restarted = rig.cluster.pid(first).expect("it runs");
    for id in others {
        let askers = rig.names.askers(&name(id));
        assert_eq!(askers.iter().filter(|pid| **pid == restarted).count(), 1, "one at a time");
    }
    bare::assert_no_panic(&rig.cluster);
}

#[test]
fn late_answers_only_delay_the_first_connection() {
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec {
        permissions: Some(format!("[{CLIENT}]\nlock = [\"*\"]\nadmin = true")),
        ..Spec::default().secure().expect("keys")
    });
    rig.each_name(|names, name| names.set_slow(name, SLOW, &[HOME]));
    rig.start();
    let locked = rig.run(&rig.endpoint(1), &["lock", "k", "--", "true"]);
    assert!(locked.status.success(), "{locked:?}");
    until("it is logged", || rig.cluster.log(1).contains("the name was resolved only after"));

    let new = rig.cluster.add_joining().expect("ports");
    rig.names.set_slow(&name(new), SLOW, &[HOME]);
    rig.spawn(new, &[]);
    until("it listens", || rig.cluster.admin(new, "/healthz").is_ok());
    let (id, peer) = (new.to_string(), rig.peer(new));
    let add = ["member", "add", &id, "--peer", &peer, "--no-wait", "--timeout", "25s"];
    let added = rig.run(&rig.cluster.endpoint_list(), &add);
    assert!(added.status.success(), "{added:?}");
}

#[test]
#[ignore = "slow"]
fn silent_and_foreign_addresses_do_not_hide_the_right_one() {
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec::default());
    let ports = rig.cluster.ids().flat_map(|id| rig.ports(id));
    // The system accepts connections for them, and nobody reads.
    let _silent: Vec<_> =
        ports.map(|port| TcpListener::bind((SILENT, port)).expect("free")).collect();
    let spec = Spec { name: "other".into(), nodes: 1, ..Spec::default() };
    let mut other = Cluster::prepare(spec).expect("directories");
    let peers = [format!("--peers=1={FOREIGN}:{}", rig.ports(2)[1])];
    let flags = [&listen_at(FOREIGN, rig.ports(2))[..], &peers].concat();
    other.spawn_as(1, with_flags(&other, 1, &flags)).expect("started");
    until("it is ready", || matches!(other.admin(1, "/readyz"), Ok((200, _))));

    rig.each_name(|names, name| names.set(name, &[SILENT, FOREIGN, HOME]));
    rig.start();
    let mut holder = rig.holder(1);
    let pinged = rig.run(&rig.endpoint(2), &["ping", "--cluster", "bench"]);
    assert!(pinged.status.success(), "{pinged:?}");

    rig.names.set(&name(2), &[FOREIGN, SILENT]);
    let refused = rig.run(&rig.endpoint(2), &["ping", "--cluster", "bench"]);
    assert!(stderr(&refused).contains("belongs to cluster \"other\""), "{refused:?}");
    rig.names.set(&name(2), &[FOREIGN, SILENT, HOME]);

    // From now on DNS has only wrong addresses of node 1, which is needed for a majority.
    rig.names.set(&name(1), &[SILENT, FOREIGN]);
    rig.cluster.kill(1).expect("killed");
    holder.goes_on();
    rig.spawn(1, &[]);
    rig.cluster.wait_ready(PATIENCE).expect("ready again");
    rig.cluster.kill(3).expect("killed");
    holder.goes_on();
}

#[test]
fn unreachable_and_silent_addresses_do_not_hide_that_the_leader_is_gone() {
    // The kernel rejects a link-local address without an interface, and sends nothing.
    const UNREACHABLE: &str = "fe80::1";
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec::default());
    let listen = |id| TcpListener::bind((SILENT, rig.ports(id)[1])).expect("free");
    let _silent: Vec<_> = rig.cluster.ids().map(listen).collect();
    rig.each_name(|names, name| names.set(name, &[UNREACHABLE, HOME, SILENT]));
    rig.start();
    // On a busy machine, a timeout may come before the evidence.
    let is_noticed = (0..5).any(|_| {
        let leader = rig.cluster.wait_leader(0, PATIENCE).expect("a leader");
        rig.cluster.kill(leader).expect("killed");
        rig.cluster.wait_ready(PATIENCE).expect("two nodes serve");
        rig.spawn(leader, &[]);
        rig.cluster.wait_ready(PATIENCE).expect("ready again");
        rig.cluster.ids().any(|id| rig.cluster.log(id).contains("the leader's process is gone"))
    });
    assert!(is_noticed, "every failover waited for a timeout");
}

#[test]
fn names_that_move_are_followed() {
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec::default());
    rig.start();
    let mut holder = rig.holder(1);
    rig.cluster.kill(3).expect("killed");
    let mut left_behind = Vec::new();
    for id in [1, 2] {
        rig.cluster.kill(id).expect("killed");
        // A pod's old address is silent; it does not refuse.
        left_behind.push(rig.ports(id).map(|port| TcpListener::bind((HOME, port)).expect("free")));
        rig.spawn(id, &listen_at(AWAY, rig.ports(id)));
        rig.names.set(&name(id), &[AWAY]);
        holder.goes_on();
    }
}

#[test]
#[ignore = "slow"]
fn errors_say_when_the_name_is_the_cause() {
    let _slot = process::beside_others();
    let mut rig = Rig::prepare(Spec::default());
    let fails = |endpoint: &str, arguments: &[&str], cause: &str| {
        let output = rig.run(endpoint, arguments);
        assert_eq!(output.status.code(), Some(122), "{output:?}");
        assert!(stderr(&output).contains(cause), "{cause}: {output:?}");
    };
    let unknown = "unknown.test:1: the name cannot be resolved: ";
    fails("unknown.test:1", &["ping"], unknown);
    fails("127.0.0.1:1,unknown.test:1", &["ping", "--timeout", "2s"], unknown);
    fails("node1.test:1", &["ping", "--timeout", "2s"], "at 127.0.0.1:1: Connection refused");
    // The program ends although the look-up never does.
    rig.names.hang(&name(2));
    fails("node2.test:1", &["ping", "--timeout", "2s"], "node2.test:1: the name is not resolved");

    rig.names.fail(&name(3));
    rig.spawn(1, &[]);
    for (id, cause) in [(2, "is not resolved yet"), (3, "cannot be resolved")] {
        let line = format!("not reached: {}: the name {cause}", rig.peer(id));
        until(&line, || rig.cluster.log(1).contains(&line));
    }
    assert!(rig.cluster.terminate(1, PATIENCE).expect("it ends").success());
}
