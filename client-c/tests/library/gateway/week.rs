//! The example gateways in C and Rust go through a bad week together, on a secured cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, alone, beside_others, tool};
use leasehold_harness::stall::unless_stalled;
use rustix::process::Signal;
use serde_json::Value;

use super::{Exchange, next_leader, open_exchange};
use crate::support::{Build, PATIENCE, build, command, package_dir};

const KEY: &str = "gateways/eu";
const OBSERVERS: usize = 6;

struct Week {
    /// By name, which begins with the language.
    gateways: BTreeMap<String, Process>,
    observers: Vec<Process>,
    cluster: Cluster,
    /// The cluster's address with the credentials.
    address: String,
    ttl: Duration,
    c_program: PathBuf,
    exchange: Arc<Mutex<Exchange>>,
    exchange_port: u16,
    /// The token of the present primary.
    token: u64,
}

impl Week {
    fn begin(spec: Spec, ttl: Duration) -> Self {
        let spec = spec.secure().expect("keys");
        let files = spec.keys.as_ref().expect("secured").variables();
        let [ca, cert, key] = files.map(|(_, path)| path.display().to_string());
        let cluster = Cluster::start(spec).expect("it starts");
        let (exchange_address, exchange) = open_exchange();
        let mut week = Self {
            gateways: BTreeMap::new(),
            observers: Vec::new(),
            address: format!("{}?ca={ca}&cert={cert}&cert-key={key}", cluster.endpoint_list()),
            cluster,
            ttl,
            c_program: build(&package_dir().join("examples/gateway.c"), Build::CShared),
            exchange,
            exchange_port: exchange_address.port(),
            token: 0,
        };
        for number in 0..OBSERVERS {
            let mut observe = week.cluster.command_line().expect("built");
            observe.args(["observe", KEY]);
            week.observers.push(week.spawn(observe, &format!("observer-{number}")));
        }
        week.start("c");
        week.await_takeover();
        week.start("rust");
        week
    }

    fn spawn(&self, mut command: Command, log: &str) -> Process {
        let log = File::options().create(true).append(true).open(self.cluster.path().join(log));
        command.stdout(log.expect("writable"));
        Process::spawn(command).expect("it starts")
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.cluster.path().join(name)).expect("written")
    }

    fn start(&mut self, name: &str) {
        let rust_program = tool("examples/gateway").expect("built");
        let mut gateway =
            command(if name.starts_with('c') { &self.c_program } else { &rust_program });
        gateway.args([&self.address, &self.exchange_port.to_string(), name]);
        gateway.args(name.ends_with("preferred").then_some("preferred"));
        gateway.env("TTL_MS", self.ttl.as_millis().to_string());
        gateway.env("HEALTH_FILE", self.cluster.path().join(name));
        self.gateways.insert(name.to_owned(), self.spawn(gateway, "gateways"));
        self.await_health(name);
    }

    fn last_healthy(&self, name: &str) -> Option<SystemTime> {
        fs::metadata(self.cluster.path().join(name)).ok()?.modified().ok()
    }

    fn await_health(&self, name: &str) {
        let before = self.last_healthy(name);
        until("the gateway is healthy", || self.last_healthy(name) > before);
    }

    fn signal(&mut self, name: &str, signal: Signal) {
        self.gateways.get_mut(name).expect("started").signal(signal).expect("it runs");
    }

    fn primary(&self) -> String {
        let log = self.log("gateways");
        let line = log.lines().rfind(|line| line.contains(" leads ")).expect("one has led");
        line.split(' ').next().expect("a name").to_owned()
    }

    /// Waits until a new primary sends orders, and all observers name it.
    fn await_takeover(&mut self) {
        self.token = next_leader(&self.exchange, self.token);
        for number in 0..OBSERVERS {
            let knows =
                || self.log(&format!("observer-{number}")).contains(&self.token.to_string());
            until("the observer knows the primary", knows);
        }
    }

    fn switch_over(&mut self, name: &str) {
        self.await_health(name);
        let was_primary = self.primary() == name;
        let request = ["request-release", KEY, "--to", name, "--reason", "test", "--wait"];
        let output = self.cluster.cli(&request);
        assert!(output.status.success(), "{output:?}");
        if !was_primary {
            self.await_takeover();
        }
        assert_eq!(self.primary(), name);
    }

    fn crash(&mut self) {
        let primary = self.primary();
        self.signal(&primary, Signal::KILL);
        self.await_takeover();
        self.start(&primary);
    }

    fn prefer(&mut self, name: &str, crashes: u32) {
        self.start(name);
        self.await_takeover();
        for _ in 0..crashes {
            self.signal(name, Signal::KILL);
            self.start(name);
            self.await_takeover();
            assert_ne!(self.primary(), name, "the others work between the crashes");
            self.await_takeover();
        }
        assert_eq!(self.primary(), name);
        self.switch_over("c");
        sleep(3 * self.ttl);
        assert_eq!(self.primary(), "c", "the switch-over lasts");
        self.stop(name);
    }

    fn stop(&mut self, name: &str) {
        self.signal(name, Signal::TERM);
        let mut gateway = self.gateways.remove(name).expect("started");
        assert!(gateway.wait(PATIENCE).expect("it ends").success());
    }

    /// The primary and a node fall silent together, and come back as after a reboot.
    fn lose_machine(&mut self, node: u64) {
        let primary = self.primary();
        self.signal(&primary, Signal::STOP);
        self.cluster.signal(node, Signal::STOP).expect("it runs");
        self.await_takeover();
        self.signal(&primary, Signal::KILL);
        self.cluster.kill(node).expect("it runs");
        self.cluster.revive(node).expect("it starts");
        self.start(&primary);
    }

    fn pause_all_nodes(&mut self) {
        let names: Vec<_> = self.gateways.keys().cloned().collect();
        self.cluster
            .ids()
            .for_each(|node| self.cluster.signal(node, Signal::STOP).expect("it runs"));
        sleep(2 * self.ttl);
        let healthy_until: Vec<_> = names.iter().map(|name| self.last_healthy(name)).collect();
        sleep(self.ttl);
        assert!(names.iter().map(|name| self.last_healthy(name)).eq(healthy_until));
        self.cluster
            .ids()
            .for_each(|node| self.cluster.signal(node, Signal::CONT).expect("it runs"));
        self.await_takeover();
    }

    /// Returns the tokens that the gateways have printed after these words.
    fn tokens(&self, words: &str) -> BTreeSet<u64> {
        self.log("gateways")
            .lines()
            .filter_map(|line| line.split_once(words)?.1.parse().ok())
            .collect()
    }

    /// Ends all gateways, judges the week, and returns the number of losses.
    fn end(mut self) -> usize {
        for name in self.gateways.keys().cloned().collect::<Vec<_>>() {
            self.stop(&name);
        }
        let exchange = self.exchange.lock().expect("no order was wrong");
        assert_eq!(exchange.refused, 0, "the orders of two primaries have overlapped");

        let led = self.tokens(" on, token ");
        let lost_or_killed = &led - &self.tokens(" has released token ");
        let history = self.cluster.cli(&["history", KEY, "--losses", "--json"]);
        let history: Value = serde_json::from_slice(&history.stdout).expect("JSON");
        let holds = history["holds"].as_array().expect("a list");
        let recorded: BTreeSet<u64> =
            holds.iter().filter_map(|hold| hold["token"].as_u64()).collect();
        println!(
            "{} orders of {} primaries; {} lost or killed, {} losses in the history",
            exchange.accepted.len(),
            led.len(),
            lost_or_killed.len(),
            recorded.len()
        );
        // A dead standby can be granted the lock too, and then no program knows of that hold.
        assert_eq!(&recorded & &led, lost_or_killed);
        lost_or_killed.len()
    }
}

#[test]
#[ignore = "slow"]
fn slow_both_examples_switch_over_and_know_their_losses() {
    let _slot = beside_others();
    let ttl = Duration::from_secs(3);
    unless_stalled(ttl / 2, || {
        let mut week = Week::begin(Spec::default(), ttl);
        week.switch_over("rust");
        week.switch_over("c");
        week.pause_all_nodes();
        assert_eq!(week.end(), 1);
    });
}

#[test]
#[ignore = "extended"]
fn the_examples_live_through_a_bad_week_with_fast_failover() {
    let _machine = alone();
    let mut week = Week::begin(Spec::with_fast_failover(), Duration::from_millis(250));
    for name in ["rust", "c"] {
        week.switch_over(name);
        week.crash();
        week.prefer(&format!("{name}-preferred"), 3);
        for node in week.cluster.ids() {
            week.lose_machine(node);
        }
        week.switch_over(name);
        week.pause_all_nodes();
    }
    for node in week.cluster.ids() {
        week.cluster.terminate(node, PATIENCE).expect("it stops");
        week.cluster.revive(node).expect("it starts");
    }
    assert!(week.end() >= 16);
}
