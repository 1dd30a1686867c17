//! Encrypted clusters of real nodes: what the wire shows, the change-over of a running cluster, new keys,
//! and connections that never finish their handshake.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::num::NonZeroU32;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold::blocking::{Client, Guard};
use leasehold::error::ErrorCode;
use leasehold::{Config, Error, HoldState};
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::keys::Keys;
use leasehold_harness::process::{self, Process, binary};
use leasehold_harness::wire::Wire;
use leasehold_protocol::request::Request;
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketType};
use rustix::process::Signal;

const NAME: &str = "prod";
const TTL: Duration = Duration::from_secs(10);
/// How long a client tries that is to fail.
const FAILS_WITHIN: Duration = Duration::from_secs(2);

fn keys() -> Keys {
    Keys::temporary(NAME).expect("`leaseholdd cert` makes them")
}

fn spec(keys: Option<&Keys>) -> Spec {
    Spec { name: NAME.to_owned(), keys: keys.cloned(), ..Spec::default() }
}

fn lock(config: Config, key: &str) -> Result<(Client, Guard), Error> {
    let client = Client::with_config(config)?;
    let guard = client.session(TTL)?.lock(key).acquire()?;
    Ok((client, guard))
}

/// Looks for a text in all traffic on loopback until it is told to stop. `None` if that is not allowed
/// here.
fn sniff(text: &'static [u8], stop: Arc<AtomicBool>) -> Option<std::thread::JoinHandle<bool>> {
    /// Packets of all protocols, as a number in the network's byte order.
    const ALL: u16 = 3_u16.to_be();
    let all = Protocol::from_raw(NonZeroU32::new(u32::from(ALL)).expect("it is not 0"));
    let socket = rustix::net::socket(AddressFamily::PACKET, SocketType::RAW, Some(all)).ok()?;
    set_socket_recv_buffer_size_force(&socket, 64 << 20).ok()?;
    set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_millis(50))).expect("a time");
    Some(std::thread::spawn(move || {
        let mut found = false;
        let mut packet = vec![0; 1 << 17];
        while !stop.load(Ordering::Relaxed) {
            if let Ok((len, _)) = rustix::net::recv(&socket, &mut packet[..], RecvFlags::empty()) {
                found |= packet[..len].windows(text.len()).any(|window| window == text);
            }
        }
        found
    }))
}

/// CVE-2018-19653 (Consul): encryption that is switched on must be used, between nodes as well.
#[test]
fn nobody_can_read_an_encrypted_cluster() {
    const KEY: &str = "a-key-that-nobody-else-uses";
    let _alone = process::alone();
    let keys = keys();
    for keys in [None, Some(&keys)] {
        let stop = Arc::new(AtomicBool::new(false));
        let Some(sniffer) = sniff(KEY.as_bytes(), Arc::clone(&stop)) else {
            leasehold_harness::skip::skipped("packets cannot be read here");
            return;
        };
        let cluster = Cluster::start(spec(keys)).expect("a cluster");
        let (client, guard) = lock(cluster.client_config(), KEY).expect("it is free");
        guard.release().expect("it is held");
        client.close().expect("an orderly end");
        // Also the commands that go to followers and their answers.
        drop(cluster);
        stop.store(true, Ordering::Relaxed);
        let found = sniffer.join().expect("it went on");
        assert_eq!(found, keys.is_none(), "encrypted: {}", keys.is_some());
    }
}

fn restart(cluster: &mut Cluster, id: u64, keys: &Keys, mode: &str) {
    cluster.terminate(id, PATIENCE).expect("it stops");
    let mut command = cluster.command(id).expect("a command");
    command.args(keys.flags()).arg(format!("--tls={mode}"));
    cluster.spawn_as(id, command).expect("it starts");
    let ready = |id| matches!(cluster.admin(id, "/readyz"), Ok((200, _)));
    until("all nodes are ready", || cluster.ids().all(ready));
}

#[test]
fn a_hello_that_gets_no_answer_names_large_packets() {
    let keys = keys();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("it is bound").port();
    for host in ["127.0.0.1", "localhost"] {
        let plain = Config::new(&format!("{host}:{port}")).expect("an address");
        let plain = plain.connect_timeout(FAILS_WITHIN / 4).call_timeout(FAILS_WITHIN);
        let why = |config| lock(config, "key").err().expect("nobody answers").to_string();
        let (encrypted, plain) = (why(keys.apply(plain.clone())), why(plain));
        assert!(encrypted.contains("MTU") && !plain.contains("MTU"), "{encrypted}; {plain}");
    }
}

/// GHSA-j86v-2vjr-fg8f (etcd): a server counted as encrypted as soon as its port answered.
#[test]
fn a_running_cluster_changes_over() {
    let _slot = process::beside_others();
    let keys = keys();
    let mut cluster = Cluster::start(spec(None)).expect("a cluster");
    let plain = cluster.client_config();
    let encrypted = keys.apply(plain.clone());
    let (old_client, old) = lock(plain.clone(), "old").expect("it is free");
    let refused = lock(encrypted.clone().call_timeout(FAILS_WITHIN), "new").err();
    let refused = refused.expect("no node uses TLS yet").to_string();
    assert!(refused.contains("does not answer TLS"), "{refused}");
    for id in cluster.ids() {
        restart(&mut cluster, id, &keys, "optional");
    }
    let (new_client, new) = lock(encrypted, "new").expect("it is free");
    assert_eq!(old.state(), HoldState::Held);
    old.release().expect("it was held all the time");
    old_client.close().expect("an orderly end");
    for id in cluster.ids() {
        restart(&mut cluster, id, &keys, "on");
    }
    assert_eq!(new.state(), HoldState::Held);
    let refused = lock(plain.call_timeout(FAILS_WITHIN), "old").err();
    let refused = refused.expect("all nodes demand TLS").to_string();
    assert!(refused.contains("accepts only TLS"), "{refused}");
    new.release().expect("it was held all the time");
    new_client.close().expect("an orderly end");
}

/// CVE-2020-13170 (Consul): a client that names its cluster takes no node of another one with the same CA.
#[test]
fn a_client_expects_a_node_of_its_own_cluster() {
    let _slot = process::beside_others();
    let keys = keys();
    let cluster = Cluster::start(Spec { nodes: 1, ..spec(Some(&keys)) }).expect("a cluster");
    let config = |name| cluster.client_config().cluster(name).call_timeout(FAILS_WITHIN);
    assert_refused(config("other"), "not that of a node of the expected cluster");
    let (client, guard) = lock(config(NAME), "a").expect("its own cluster");
    guard.release().expect("it is held");
    client.close().expect("an orderly end");
}

/// No further attempt can help, so the client does not wait for the end of its time.
fn assert_refused(config: Config, why: &str) {
    let refused = lock(config, "a").map(drop).expect_err(why);
    assert_eq!(refused.code(), ErrorCode::CERTIFICATE_REFUSED, "{refused}");
    assert!(refused.to_string().contains(why), "{refused}");
}

#[test]
fn a_certificate_of_another_ca_is_refused_by_both_sides() {
    let _slot = process::beside_others();
    let (keys, foreign) = (keys(), keys());
    let cluster = Cluster::start(spec(Some(&keys))).expect("a cluster");
    let config = cluster.client_config();
    assert_refused(config.clone().ca(foreign.path("ca.pem")), "not signed by the client's CA");
    let [certificate, key] = ["tests.pem", "tests-key.pem"].map(|name| foreign.path(name));
    assert_refused(config.certificate(certificate, key), "the node does not know its CA");
}

/// CVE-2025-68121 (Go): no old session outlives its CA. The cluster goes from one CA to the next, in the order
/// that never leaves a node or a client outside.
#[test]
fn certificates_and_ca_are_replaced_without_a_restart() {
    let _slot = process::beside_others();
    let keys = keys();
    let next = self::keys();
    let mut cluster = Cluster::start(spec(Some(&keys))).expect("a cluster");
    let (client, guard) = lock(cluster.client_config(), "a").expect("it is free");
    let reload = |cluster: &mut Cluster, replaced: bool| {
        let said = if replaced { "were replaced" } else { "not replaced" };
        for id in cluster.ids() {
            let before = cluster.log(id).matches(said).count();
            cluster.signal(id, Signal::HUP).expect("it runs");
            until(said, || cluster.log(id).matches(said).count() > before);
        }
    };
    let read = |keys: &Keys, name| fs::read(keys.path(name)).expect("readable");
    let write = |name, bytes: &[u8]| fs::write(keys.path(name), bytes).expect("writable");
    let (old_ca, new_ca) = (read(&keys, "ca.pem"), read(&next, "ca.pem"));
    let old_client = ["tests.pem", "tests-key.pem"].map(|name| read(&keys, name));

    // What cannot be used changes nothing.
    write("ca.pem", b"nonsense");
    reload(&mut cluster, false);
    assert!(cluster.metric(1, "leasehold_reload_errors_total", "").expect("a metric") > 0.0);

    write("ca.pem", &[&old_ca[..], &new_ca].concat());
    reload(&mut cluster, true);
    for name in ["node.pem", "node-key.pem", "tests.pem", "tests-key.pem"] {
        write(name, &read(&next, name));
    }
    reload(&mut cluster, true);
    write("ca.pem", &new_ca);
    reload(&mut cluster, true);

    let (new_client, other) = lock(cluster.client_config(), "b").expect("the new CA counts");
    other.release().expect("it is held");
    new_client.close().expect("an orderly end");
    // Not in the holder's files, which it reads when the nodes end its first connection.
    write("old.pem", &old_client.concat());
    let old = cluster.client_config().certificate(keys.path("old.pem"), keys.path("old.pem"));
    let refused = lock(old.call_timeout(FAILS_WITHIN), "b").err();
    let refused = refused.expect("the old CA no longer counts").to_string();
    assert!(refused.contains("refuses the client's certificate"), "{refused}");
    assert_eq!(guard.state(), HoldState::Held);
    guard.release().expect("it was held all the time");
    client.close().expect("an orderly end");
}

/// CVE-2026-73500 (etcd), CVE-2020-7219 (Consul): connections without a handshake end, and keep nobody out meanwhile.
#[test]
fn silent_connections_end_and_disturb_nobody() {
    const STRANGERS: usize = 300;
    /// A record that announces more than it has.
    const HALF: [u8; 9] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc];
    let _alone = process::alone();
    process::raise_open_files().expect("it is allowed");
    let keys = keys();
    let mut cluster = Cluster::start(spec(Some(&keys))).expect("a cluster");
    let connect = |addr: SocketAddr, says: &[u8]| {
        let mut stream = TcpStream::connect_timeout(&addr, PATIENCE).expect("anybody may connect");
        // The node may have closed it already.
        let _ = stream.write_all(says);
        stream.set_read_timeout(Some(PATIENCE)).expect("a time");
        stream
    };
    let mut strangers = Vec::new();
    for id in cluster.ids() {
        let addresses = cluster.addresses(id);
        for addr in [addresses.client, addresses.peer] {
            for n in 0..STRANGERS {
                strangers.push(connect(addr, if n % 2 == 0 { &[] } else { &HALF }));
            }
        }
    }
    let (client, guard) = lock(cluster.client_config(), "a").expect("it is free");
    // A node that comes back has to reach the peer ports.
    cluster.kill(1).expect("it runs");
    cluster.revive(1).expect("all nodes are ready");
    for mut stranger in strangers {
        match stranger.read(&mut [0; 64]) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("a silent connection stays open")
            }
            _ => {}
        }
    }
    guard.release().expect("it was held all the time");
    client.close().expect("an orderly end");
}

/// `bench storm --tls` does it with thousands.
#[test]
fn a_crowd_keeps_its_locks_when_the_leader_dies() {
    let _alone = process::alone();
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut bench = Command::new(process::tool("bench").expect("it is built"));
    // On a busy machine, it may miss its goal of one election.
    let output =
        bench.args(["storm", "--tls", "--clients=100", "--json"]).arg(file.path()).output();
    let results: serde_json::Value = serde_json::from_reader(file).unwrap_or_default();
    let figure = |name: &str| results["results"][0][0]["figures"][name][0].as_f64();
    assert_eq!((figure("renewed"), figure("lost locks")), (Some(100.0), Some(0.0)), "{output:?}");
}

/// CVE-2020-7219 (Consul), CVE-2020-7218 (Nomad): strangers take all places of a node, but none that a client needs.
#[test]
fn silent_connections_keep_no_client_out() {
    const PLACES: usize = 1000;
    const RESERVE: usize = 64;
    const STRANGERS: usize = 3000;
    /// Places that may be free, or a client's.
    const FEW: usize = 10;
    let _alone = process::alone();
    process::raise_open_files().expect("it is allowed");
    let keys = keys();
    for keys in [None, Some(&keys)] {
        let mut spec = Spec { nodes: 1, ..spec(keys) }.flag("client-connections-max", PLACES);
        if keys.is_some() {
            // So that a client without TLS can try once, and no more.
            spec = spec.flag("tls", "optional");
        }
        let cluster = Cluster::start(spec).expect("a cluster");
        let addr = cluster.addresses(1).client;
        let mut known = Wire::connect(addr, PATIENCE).expect("the first client");
        let connect = |_| {
            let stranger =
                TcpStream::connect_timeout(&addr, PATIENCE).expect("anybody may connect");
            stranger.set_nonblocking(true).expect("a socket");
            stranger
        };
        let is_open = |stranger: &&TcpStream| {
            let peeked = stranger.peek(&mut [0]);
            peeked.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        };
        let mut strangers: Vec<TcpStream> = Vec::new();
        until("strangers have all places", || {
            strangers.clear();
            strangers.extend((0..STRANGERS).map(connect));
            let open = || strangers.iter().filter(is_open).count();
            until("the others are closed", || open() <= PLACES + RESERVE);
            // Otherwise their time was over before the node had looked at all of them.
            open() >= PLACES - FEW
        });
        Wire::connect(addr, PATIENCE).expect("there is a place for a client");
        known.call(&Request::Ping, PATIENCE).expect("it was there first");
        let (client, guard) = lock(cluster.client_config(), "a").expect("it is free");
        guard.release().expect("it is held");
        client.close().expect("an orderly end");
    }
}

#[test]
fn a_secure_local_cluster_is_one_command() {
    let _slot = process::beside_others();
    let mut command = Command::new(binary("leaseholdd").expect("it is built"));
    command.args(["dev", "--secure", "--nodes", "1", "--port", "0"]);
    command.stdout(Stdio::piped());
    let mut dev = Process::spawn(command).expect("it runs");
    let lines = BufReader::new(dev.child().stdout.take().expect("piped")).lines();
    let variables: Vec<(String, String)> = lines
        .take(5)
        .map(|line| line.expect("text"))
        .map(|line| line.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())))
        .map(|pair| pair.expect("NAME=VALUE"))
        .collect();
    let run = |variables: &[(String, String)]| {
        let mut command = Command::new(binary("leasehold").expect("it is built"));
        let variables = variables.iter().map(|(name, value)| (name, value));
        command.envs(variables).args(["--timeout", "2s", "lock", "a", "--", "true"]);
        command.run()
    };
    assert!(run(&variables).status.success(), "{variables:?}");
    // Without the certificates.
    let refused = run(&variables[..2]);
    assert!(!refused.status.success());
    let text = refused.stderr();
    assert!(text.contains("accepts only TLS"), "{text}");
    dev.signal(Signal::TERM).expect("it runs");
    assert!(dev.wait(PATIENCE).expect("it stops").success());
}
