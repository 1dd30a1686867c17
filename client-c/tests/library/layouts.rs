//! Locks beside a thread that spins, on real threads. `tests/c/layout.c` explains the orders.

use std::process::Command;
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::alone;
use leasehold_harness::stall;
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::support::{Build, build, command, is_installed, package_dir, skipped};

const TTL: Duration = Duration::from_secs(1);
/// The kernel's reserve comes once a second, and a renewal may need two turns.
const RESERVE_TTL: Duration = Duration::from_secs(4);
const POLICIES: [&str; 5] = ["other", "batch", "idle", "fifo", "rr"];

/// A program's threads.
#[derive(Clone, Copy, Debug)]
struct Layout {
    /// How many CPUs the process starts with: 1 or 2.
    cpus: usize,
    /// The policy with which it starts.
    start: &'static str,
    order: &'static str,
    /// The hot thread's policy.
    hot: &'static str,
}

/// Runs layouts beside one node.
struct Machine {
    cluster: Cluster,
    program: std::path::PathBuf,
    /// The housekeeping CPU and the hot one.
    cpus: [usize; 2],
}

impl Machine {
    fn run(&self, layout: Layout, ttl: Duration, options: &str) -> String {
        let Layout { cpus, start, order, hot } = layout;
        let given: Vec<_> = self.cpus[2 - cpus..].iter().map(usize::to_string).collect();
        let priority = if matches!(start, "fifo" | "rr") { "10" } else { "0" };
        let mut taskset = command("taskset".as_ref());
        taskset.args(["-c", &given.join(","), "chrt", &format!("--{start}"), priority]);
        taskset.arg(&self.program).arg(format!("{}?{options}", self.cluster.endpoint_list()));
        taskset.args([&ttl.as_millis().to_string(), order, hot, &given[cpus - 1], &given[0]]);
        let result = taskset.succeeds().stdout();
        // The open's limit is half the TTL, and a stall of a further quarter is excused.
        let ms: u128 = result.split(' ').nth(2).and_then(|ms| ms.parse().ok()).expect("a time");
        assert!(ms < (ttl * 3 / 4).as_millis(), "{taskset:?}: {result}");
        result
    }

    /// Fails unless each layout keeps its lock. Where `needs_reserve`, `shares_cpu` must warn, and the lock
    /// must be kept if the kernel reserves time for ordinary threads.
    fn keeps(&self, layouts: &[Layout], needs_reserve: impl Fn(&Layout) -> bool) {
        let limit = std::fs::read_to_string("/proc/sys/kernel/sched_rt_runtime_us").expect("Linux");
        let fails = |layout: &&Layout| {
            let (ttl, expected) = match (needs_reserve(layout), limit.trim()) {
                (false, _) => (TTL, "apart, kept"),
                (true, "-1") => (TTL, "shared"),
                (true, _) => (RESERVE_TTL, "shared, kept"),
            };
            let result = self.run(**layout, ttl, "");
            print!("{layout:?}: {result}");
            !result.contains(expected)
        };
        let failed: Vec<_> = layouts.iter().filter(fails).collect();
        assert!(failed.is_empty(), "{failed:#?}");
    }
}

fn on_two_cpus(test: impl FnOnce(&Machine)) {
    let allowed = sched_getaffinity(None).expect("readable");
    let allowed: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let Some(&cpus) = allowed.first_chunk() else { return skipped("there is only one CPU") };
    if !is_installed("chrt") || !is_installed("taskset") {
        return;
    }
    if !Command::new("chrt").args(["--fifo", "11", "true"]).run().status.success() {
        return skipped("real-time priorities are not allowed");
    }
    let program = build(&package_dir().join("tests/c/layout.c"), Build::CShared);
    let _alone = alone();
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("it starts");
    // Otherwise the node may wait behind the spinner, which is not what these tests are about.
    let node = cluster.pid(1).expect("it runs").to_string();
    Command::new("taskset").args(["-apc", &cpus[0].to_string(), &node]).succeeds();
    stall::unless_stalled(TTL / 4, || test(&Machine { cluster, program, cpus }));
}

#[test]
#[ignore = "alone"]
fn the_usual_layouts_keep_their_locks() {
    let layouts = [
        Layout { cpus: 2, start: "other", order: "spin-open", hot: "fifo" },
        Layout { cpus: 2, start: "fifo", order: "spin-open", hot: "fifo" },
        Layout { cpus: 1, start: "rr", order: "pin-open", hot: "rr" },
        Layout { cpus: 1, start: "fifo", order: "pin-open", hot: "fifo" },
    ];
    on_two_cpus(|machine| machine.keeps(&layouts, |_| false));
}

#[test]
#[ignore = "alone"]
fn an_open_ends_at_its_limit_although_the_librarys_thread_is_starved() {
    on_two_cpus(|machine| {
        // Behind the spinner and with a real-time policy, that thread gets no time at all.
        let starving = format!("cpus={}&thread-priority=1", machine.cpus[1]);
        let layout = Layout { cpus: 2, start: "other", order: "spin-open", hot: "fifo" };
        let result = machine.run(layout, TTL, &starving);
        assert!(result.starts_with("refused") && result.contains("has not run yet"), "{result}");
    });
}

#[test]
#[ignore = "extended"]
fn every_layout_keeps_its_lock() {
    let mut layouts = Vec::new();
    for (cpus, hot) in [1, 2].into_iter().flat_map(|cpus| POLICIES.map(|hot| (cpus, hot))) {
        // The hot thread alone has the policy, or the whole process.
        for start in std::collections::BTreeSet::from(["other", hot]) {
            let orders = ["open-pin", "pin-open", "spin-open", "open-spin"];
            layouts.extend(orders.map(|order| Layout { cpus, start, order, hot }));
        }
    }
    let is_real_time = |layout: &Layout| matches!(layout.hot, "fifo" | "rr");
    // There the program's own main thread would be starved before it could open.
    layouts.retain(|it| !(it.cpus == 1 && is_real_time(it) && it.order == "spin-open"));
    // An ordinary thread opens on the only CPU, so nothing shows that a real-time one will follow.
    let needs_reserve = |it: &Layout| {
        it.cpus == 1 && is_real_time(it) && it.start == "other" && it.order != "pin-open"
    };
    on_two_cpus(|machine| machine.keeps(&layouts, needs_reserve));
}
