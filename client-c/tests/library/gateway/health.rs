//! The example gateways in C and Rust look healthy only while they lead or could lead.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{Process, beside_others, tool};
use serde_json::json;

use crate::support::{Build, PATIENCE, build, command, package_dir};

const TTL_MS: &str = "10000";
/// Needs a cluster with fast failover.
const REFUSED_TTL_MS: &str = "250";

struct Example {
    program: PathBuf,
    cluster: Cluster,
    health_file: PathBuf,
}

impl Example {
    /// Returns the gateway, and the exchange's end of its connection.
    fn start(&self, ttl_ms: &str) -> (Process, TcpStream) {
        let exchange = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let port = exchange.local_addr().expect("it listens").port();
        let mut gateway = command(&self.program);
        gateway.args([&self.cluster.endpoint_list(), &port.to_string(), "name"]);
        gateway.env("TTL_MS", ttl_ms).env("HEALTH_FILE", &self.health_file);
        (Process::spawn(gateway).expect("it starts"), exchange.accept().expect("it connects").0)
    }

    fn start_primary(&self) -> Pipe {
        let mut primary = Pipe::start(&self.cluster, &[1]);
        primary.done(json!({ "op": "acquire", "key": "gateways/eu" }));
        primary
    }

    fn last_healthy(&self) -> Option<SystemTime> {
        fs::metadata(&self.health_file).ok()?.modified().ok()
    }
}

fn for_both_examples(test: impl Fn(Example)) {
    let in_c = build(&package_dir().join("examples/gateway.c"), Build::CShared);
    let in_rust = tool("examples/gateway").expect("built");
    let _slot = beside_others();
    for program in [in_c, in_rust] {
        println!("{}", program.display());
        let cluster = Cluster::start(Spec::default()).expect("it starts");
        test(Example { program, health_file: cluster.path().join("healthy"), cluster });
    }
}

fn assert_fails(mut gateway: Process) {
    assert_eq!(gateway.wait(PATIENCE).expect("it ends").code(), Some(1));
}

#[test]
fn a_start_that_fails_neither_creates_nor_touches_the_file() {
    for_both_examples(|example| {
        for before in [None, Some(SystemTime::UNIX_EPOCH)] {
            if let Some(time) = before {
                File::create(&example.health_file).unwrap().set_modified(time).unwrap();
            }
            let (gateway, _exchange) = example.start(REFUSED_TTL_MS);
            assert_fails(gateway);
            assert_eq!(example.last_healthy(), before);
        }
    });
}

#[test]
fn a_start_without_a_quorum_is_not_healthy() {
    for_both_examples(|mut example| {
        for node in [2, 3] {
            example.cluster.kill(node).expect("it runs");
        }
        let _running = example.start(TTL_MS);
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(example.last_healthy(), None);
    });
}

#[test]
fn a_leader_whose_first_order_fails_is_not_healthy() {
    for_both_examples(|example| {
        let (gateway, exchange) = example.start(TTL_MS);
        BufReader::new(&exchange).read_line(&mut String::new()).expect("it logs on");
        // On a busy machine, the gateway may have stood by before its grant.
        let before = example.last_healthy();
        writeln!(&exchange, "next 0").expect("it reads");
        drop(exchange);
        assert_fails(gateway);
        assert_eq!(example.last_healthy(), before);
    });
}

#[test]
fn a_standby_is_healthy_until_it_loses_the_exchange() {
    for_both_examples(|example| {
        let _primary = example.start_primary();
        let (gateway, exchange) = example.start(TTL_MS);
        until("the standby is healthy", || example.last_healthy().is_some());
        drop(exchange);
        assert_fails(gateway);
    });
}

#[test]
fn a_gateway_that_cannot_write_the_file_fails() {
    for_both_examples(|mut example| {
        example.health_file.push("in-a-missing-directory");
        let _primary = example.start_primary();
        let (gateway, _exchange) = example.start(TTL_MS);
        assert_fails(gateway);
    });
}
