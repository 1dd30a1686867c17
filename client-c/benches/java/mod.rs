//! What the Java library adds to the C library, and how soon the lock of a killed JVM passes on.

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

use crate::{Program, Round, output};

/// Rounds are short, so that a change in the machine's speed affects all programs alike.
const ACQUIRES: usize = 20;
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
    let in_java = |kind: &[&str]| {
        let mut java = tool("java");
        java.args(options).args(["Speed", &cluster.endpoint_list(), &ACQUIRES.to_string()]);
        java.args(kind);
        Program::start(java)
    };
    let in_c = Program::in_c(cluster, root, ACQUIRES);
    compare([in_c, in_java(&["platform"]), in_java(&["virtual"])]);
    time_progress(in_java(&["platform", "progress"]));
    kill_holders(cluster, || {
        let mut guard = cluster.command_line().expect("it is built");
        guard.args(["guard", "--"]).arg(tool("java").get_program()).args(options).arg("Holder");
        Program::start(guard)
    });
}

fn compare(mut programs: [Program; 3]) {
    let mut rounds: [Vec<Round>; 3] = Default::default();
    for round in 0..WARM_UP_ROUNDS + ROUNDS {
        for (program, rounds) in programs.iter_mut().zip(&mut rounds) {
            let measured = program.round();
            if round >= WARM_UP_ROUNDS {
                rounds.push(measured);
            }
        }
    }
    for (name, own) in ["C", "Java, platform thread", "Java, virtual thread"].iter().zip(&rounds) {
        heading(name);
        row("acquire, us", own.iter().map(|round| round.acquire_us));
        row("ratio to C", own.iter().zip(&rounds[0]).map(|(own, c)| own.acquire_us / c.acquire_us));
        row("validity check, ns", own.iter().map(|round| round.check_ns));
    }
}

fn time_progress(mut program: Program) {
    let rounds: Vec<_> = (0..WARM_UP_ROUNDS + ROUNDS).map(|_| program.round().check_ns).collect();
    heading("Java, progress timeout");
    row("report of progress, ns", rounds.into_iter().skip(WARM_UP_ROUNDS));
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
