//! The examples of low-latency programs, pinned and spinning at a real-time priority.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::{Process, alone, tool};
use leasehold_harness::stall;
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::support::{Build, build, command, is_installed, package_dir, skipped};

/// As in the examples.
const TTL: Duration = Duration::from_secs(2);

/// A running example, and the fencing tokens of its orders.
struct Trader {
    _process: Process,
    tokens: Receiver<u64>,
    /// The other end of its output.
    output: std::io::PipeWriter,
}

impl Trader {
    fn start(program: &Path, cluster: &Cluster, cpu: usize) -> Self {
        let (orders, output) = std::io::pipe().expect("descriptors are left");
        let mut trader = real_time(program, cluster, cpu);
        trader.stdout(output.try_clone().expect("descriptors are left"));
        let (sender, tokens) = sync_channel(0);
        let token = |line: String| line.rsplit(' ').next()?.parse().ok();
        let lines = BufReader::new(orders).lines().map_while(Result::ok);
        thread::spawn(move || lines.filter_map(token).try_for_each(|token| sender.send(token)));
        Self { _process: Process::spawn(trader).expect("it starts"), tokens, output }
    }

    fn next_token(&self) -> u64 {
        self.tokens.recv_timeout(PATIENCE).expect("an order")
    }

    fn assert_leads(&self, token: u64, time: Duration) {
        let end = Deadline::after(time);
        while !end.passed() {
            assert_eq!(self.next_token(), token);
        }
    }

    /// Fills its output, so that its loop stands still in the next order.
    fn block(&self) {
        let mut output = self.output.try_clone().expect("descriptors are left");
        thread::spawn(move || while output.write_all(&b"0\n".repeat(1024)).is_ok() {});
    }
}

fn real_time(program: &Path, cluster: &Cluster, cpu: usize) -> Command {
    let mut chrt = command("chrt".as_ref());
    chrt.args(["--fifo", "10"]).arg(program).arg(cpu.to_string());
    chrt.env("LEASEHOLD_ENDPOINTS", cluster.endpoint_list());
    chrt
}

fn leads_until_it_is_stuck(program: &Path) {
    let allowed = sched_getaffinity(None).expect("readable");
    let Some(cpu) = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).nth(1) else {
        return skipped("there is only one CPU");
    };
    if !is_installed("chrt") {
        return;
    }
    if !Command::new("chrt").args(["--fifo", "10", "true"]).run().status.success() {
        return skipped("real-time priorities are not allowed");
    }
    let _slot = alone();
    stall::unless_stalled(TTL / 2, || {
        let mut cluster = Cluster::start(Spec::default()).expect("it starts");
        let starved =
            real_time(program, &cluster, cpu).env("LEASEHOLD_CPUS", cpu.to_string()).run();
        assert!(starved.stderr().contains("needs another CPU"), "{starved:?}");

        let leader = Trader::start(program, &cluster, cpu);
        let token = leader.next_token();
        let other = (0..cpu).find(|cpu| allowed.is_set(*cpu)).expect("it is the second");
        let standby = Trader::start(program, &cluster, other);
        leader.assert_leads(token, TTL * 5);
        cluster.kill(cluster.wait_leader(0, PATIENCE).expect("a leader")).expect("it runs");
        leader.assert_leads(token, TTL * 5);
        assert!(standby.tokens.try_recv().is_err(), "two leaders");
        leader.block();
        assert!(standby.next_token() > token);
    });
}

#[test]
#[ignore = "alone"]
fn a_spinning_real_time_leader_in_c_leads_until_it_is_stuck() {
    leads_until_it_is_stuck(&build(&package_dir().join("examples/pinned.c"), Build::CShared));
}

#[test]
#[ignore = "alone"]
fn a_spinning_real_time_leader_on_glommio_leads_until_it_is_stuck() {
    leads_until_it_is_stuck(&tool("examples/glommio").expect("it is built"));
}
