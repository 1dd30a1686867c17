//! The examples `gateway.c` and `standby.cpp`: two gateways and an exchange. One leader after the other is frozen,
//! asked to end, and killed.

mod health;
mod week;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{POLL, Process, beside_others};
use rustix::process::Signal;

use crate::support::{Build, PATIENCE, build, command, is_installed, package_dir};

/// How many orders a leader sends before something happens to it.
const ORDERS: usize = 20;

/// Accepts the orders of the newest leader, each number once.
#[derive(Default)]
struct Exchange {
    /// The highest token that has logged on.
    leader: u64,
    /// The token of each accepted order; its index is the order's number.
    accepted: Vec<u64>,
    refused: usize,
}

impl Exchange {
    fn answer(&mut self, line: &str) -> String {
        let mut words = line.split(' ');
        let verb = words.next();
        let mut number = || words.next().and_then(|word| word.parse::<u64>().ok());
        let (token, number) = (number().expect("a token"), number());
        if token < self.leader {
            self.refused += 1;
            return "refused".to_owned();
        }
        match (verb, number) {
            (Some("logon"), None) => {
                self.leader = token;
                format!("next {}", self.accepted.len())
            }
            (Some("order"), Some(number)) => {
                assert_eq!(number, self.accepted.len() as u64, "a gap, or an order sent twice");
                self.accepted.push(token);
                "accepted".to_owned()
            }
            _ => panic!("unexpected line {line:?}"),
        }
    }
}

fn serve(exchange: &Mutex<Exchange>, mut stream: TcpStream) {
    let lines = BufReader::new(stream.try_clone().expect("descriptors")).lines();
    for line in lines.map_while(Result::ok) {
        let answer = exchange.lock().expect("no order was wrong").answer(&line);
        if stream.write_all(format!("{answer}\n").as_bytes()).is_err() {
            return;
        }
    }
}

fn open_exchange() -> (SocketAddr, Arc<Mutex<Exchange>>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let addr = listener.local_addr().expect("it listens");
    let exchange = Arc::new(Mutex::new(Exchange::default()));
    let served = Arc::clone(&exchange);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let exchange = Arc::clone(&served);
            std::thread::spawn(move || serve(&exchange, stream));
        }
    });
    (addr, exchange)
}

/// Waits until a leader newer than `old` has sent some orders, and returns its token.
fn next_leader(exchange: &Mutex<Exchange>, old: u64) -> u64 {
    let deadline = Deadline::after(PATIENCE);
    loop {
        let now = exchange.lock().expect("no order was wrong");
        let leader = now.leader;
        let orders = now.accepted.iter().filter(|token| **token == leader).count();
        drop(now);
        if leader > old && orders >= ORDERS {
            return leader;
        }
        assert!(!deadline.passed(), "no gateway took over from token {old}");
        std::thread::sleep(POLL);
    }
}

#[test]
fn gateways_take_over_without_a_gap() {
    take_turns(&build(&package_dir().join("examples/gateway.c"), Build::CShared));
}

#[test]
#[ignore = "external"]
fn event_loops_in_cpp_take_over_without_a_gap() {
    if is_installed("g++") {
        take_turns(&build(&package_dir().join("examples/standby.cpp"), Build::CppStatic));
    }
}

fn take_turns(program: &Path) {
    let _slot = beside_others();
    let cluster = Cluster::start(Spec::default()).expect("it starts");
    let (addr, exchange) = open_exchange();
    let start = |name: &str| {
        let mut command = command(program);
        command.arg(cluster.endpoint_list()).arg(addr.port().to_string()).arg(name);
        command.stdout(Stdio::null());
        Process::spawn(command).expect("it starts")
    };
    let mut first = start("first");
    let leads_first = next_leader(&exchange, 0);
    let mut second = start("second");

    // Frozen: the standby takes over, and the old leader joins the queue when it wakes.
    first.signal(Signal::STOP).expect("it runs");
    let leads_second = next_leader(&exchange, leads_first);
    first.signal(Signal::CONT).expect("it runs");

    // A stale leader that does not look at its lease is refused by its token.
    let mut stale = TcpStream::connect(addr).expect("it listens");
    writeln!(stale, "order {leads_first} 0").expect("it reads");
    let answer = BufReader::new(stale).lines().next().expect("it answers").expect("it is text");
    assert_eq!(answer, "refused");

    // Asked to end: hands over and ends well.
    second.signal(Signal::TERM).expect("it runs");
    assert!(second.wait(Duration::from_secs(30)).expect("it ends").success());
    let leads_third = next_leader(&exchange, leads_second);

    // A switch-over, and back.
    let _third = start("third");
    let leads_last = ["third", "first"].into_iter().fold(leads_third, |old, name| {
        let request = ["request-release", "gateways/eu", "--reason=test", "--wait", "--to", name];
        until("it stands by", || cluster.cli(&request).status.success());
        next_leader(&exchange, old)
    });

    // Killed.
    first.kill().expect("it runs");
    next_leader(&exchange, leads_last);

    let exchange = exchange.lock().expect("no order was wrong");
    assert!(exchange.accepted.is_sorted(), "an order of an old leader was accepted");
    assert!(exchange.refused > 0);
}
