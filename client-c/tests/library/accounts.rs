//! The examples `accounts.c` and `accounts.rs`, which take accounts from each other.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, beside_others, tool};

use crate::support::{Build, PATIENCE, build, command, package_dir};

struct Service {
    process: Process,
    bookings: Receiver<String>,
}

impl Service {
    fn start(program: &Path, cluster: &Cluster) -> Self {
        let mut command = command(program);
        command.arg(cluster.endpoint_list()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command).expect("it starts");
        let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        let (sender, bookings) = mpsc::channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|it| sender.send(it)));
        Self { process, bookings }
    }

    fn order(&mut self, account: u32) {
        let input = self.process.child().stdin.as_mut().expect("piped");
        writeln!(input, "{account}").expect("it reads");
    }

    /// Returns the token under which an order is booked.
    fn book(&mut self, account: u32) -> u64 {
        self.order(account);
        let line = self.bookings.recv_timeout(PATIENCE).expect("a booking");
        let token = line.strip_prefix(&format!("account {account}, token "));
        token.expect("this account").parse().expect("a token")
    }
}

#[test]
fn an_account_stays_until_the_other_service_wants_it() {
    let c = build(&package_dir().join("examples/accounts.c"), Build::CShared);
    let _slot = beside_others();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
    let programs = [c, tool("examples/accounts").unwrap()];
    let mut services = programs.map(|program| Service::start(&program, &cluster));
    let own = [services[0].book(0), services[1].book(1)];
    let mut last = 0;
    for turn in 0..4 {
        let token = services[turn % 2].book(7);
        assert!(token > last);
        last = services[turn % 2].book(7);
        assert_eq!(last, token, "the lock was not kept");
    }
    assert_eq!([services[0].book(0), services[1].book(1)], own);
    // Each now asks for what the other one keeps.
    for order in 0..200 {
        services[0].order((order + 1) % 2);
        services[1].order(order % 2);
    }
    for mut service in services {
        drop(service.process.child().stdin.take());
        assert!(service.process.wait(PATIENCE).unwrap().success());
        assert_eq!(service.bookings.iter().count(), 200);
    }
}
