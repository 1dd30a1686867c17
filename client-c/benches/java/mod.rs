//! What a check costs in Java, and how soon the lock of a killed JVM passes on.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use leasehold_harness::bare::{connect, key, until};
use leasehold_harness::clock::now_ns;
use leasehold_harness::cluster::{Cluster, PATIENCE};
use leasehold_harness::languages::java::tool;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Program, output};

const ROUNDS: usize = 200;
const WARM_UP_ROUNDS: usize = 50;
const KILLS: usize = 25;
/// Time for a new JVM to finish compiling, as a standby that has waited for long has done.
const SETTLE: Duration = Duration::from_millis(500);

pub(crate) fn measure(cluster: &Cluster, package: &Path, root: &Path) {
    let mut make = Command::new("make");
    make.arg("-C").arg(package.join("java")).arg("jar").env_remove("MAKEFLAGS");
    output(make.arg(format!("OUT={}", root.display())));
    let class_path = format!("{0}/leasehold.jar:{0}", root.display());
    let sources = ["Speed.java", "Holder.java"].map(|name| package.join("benches/java").join(name));
    output(tool("javac").args(["-cp", &class_path, "-d"]).arg(root).args(sources));

    let options = ["--enable-native-access=ALL-UNNAMED", "-XX:-UsePerfData", "-cp", &class_path];
    for (call, thread) in [("check", "platform"), ("check", "virtual"), ("progress", "platform")] {
        let mut java = tool("java");
        java.args(options).args(["Speed", &cluster.endpoint_list(), call, thread]);
        let mut program = Program::start(java);
        let rounds: Vec<_> = (0..WARM_UP_ROUNDS + ROUNDS).map(|_| program.round()).collect();
        heading(&format!("On a {thread} thread"));
        row(&format!("{call}, ns"), rounds.into_iter().skip(WARM_UP_ROUNDS));
    }
    kill_holders(cluster, || {
        let mut guard = cluster.command_line().expect("it is built");
        guard.args(["guard", "--"]).arg(tool("java").get_program()).args(options).arg("Holder");
        Program::start(guard)
    });
}

/// Kills one holder after the other, each time with another JVM waiting for the lock.
fn kill_holders(cluster: &Cluster, start: impl Fn() -> Program) {
    let mut wire = connect(cluster.endpoint(cluster.wait_leader(0, PATIENCE).expect("it elects")));
    let (mut from_kill, mut from_exit) = (Vec::new(), Vec::new());
    let mut holder = start();
    let mut line = holder.line();
    for _ in 0..KILLS {
        let pid = line.parse().ok().and_then(Pid::from_raw).expect("a process id");
        let jvm = pidfd_open(pid, PidfdFlags::empty()).expect("the holder runs");
        let mut standby = start();
        until("the standby waits", || key(&mut wire, "standby").waiters_total == 1);
        thread::sleep(SETTLE);

        let killed = now_ns();
        pidfd_send_signal(&jvm, Signal::KILL).expect("the holder runs");
        poll(&mut [PollFd::new(&jvm, PollFlags::IN)], None).expect("the holder exits");
        let exited = now_ns();
        line = standby.line();
        from_kill.push(Duration::from_nanos(now_ns() - killed).as_secs_f64() * 1e3);
        from_exit.push(Duration::from_nanos(now_ns() - exited).as_secs_f64() * 1e3);

        holder.process.wait(PATIENCE).expect("the guard exits");
        holder = standby;
    }
    heading("Until the next JVM holds");
    row("from the kill, ms", from_kill);
    row("from the exit, ms", from_exit);
}

fn heading(name: &str) {
    println!("\n{name:<24}    lowest       p25    median       p75   highest");
}

fn row(name: &str, values: impl IntoIterator<Item = f64>) {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let quartiles =
        [0, 1, 2, 3, 4].map(|n| format!("{:>10.2}", values[(values.len() - 1) * n / 4]));
    println!("  {name:<22}{}", quartiles.concat());
}
