//! Polling, and what explains a slow acquire.

use std::fs;
use std::thread::{scope, sleep};
use std::time::Duration;

use leasehold::blocking::Client;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process::{self, beside_others};
use rustix::process::Signal;

const TTL: Duration = Duration::from_mins(10);
const DELAY: Duration = Duration::from_millis(300);

/// Returns whether a thread with this name has used a second of processor time.
fn has_spun(pid: u32, name: &str) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten().any(|task| {
        let read = |file| fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let ran_ns = read("schedstat").split(' ').next().and_then(|it| it.parse::<u64>().ok());
        read("comm").trim() == name && ran_ns > Some(1_000_000_000)
    })
}

#[test]
#[ignore = "alone"]
fn polling_threads_keep_running_while_idle() {
    let pid = std::process::id();
    for io in ["auto", "epoll"] {
        let spec = Spec { nodes: 1, ..Spec::default() }.flag("poll", true).flag("io", io);
        let cluster = Cluster::start(spec).unwrap();
        let _client = Client::with_config(cluster.client_config().poll()).unwrap();
        until("both poll", || {
            has_spun(cluster.pid(1).unwrap(), "core-0") && has_spun(pid, "leasehold")
        });
    }
}

#[test]
#[ignore = "alone"]
fn no_real_time_thread_polls() {
    let chrt = |arguments: &[&str]| {
        let status = std::process::Command::new("chrt").arg("--fifo").args(arguments).status();
        status.is_ok_and(|status| status.success())
    };
    if !chrt(&["1", "true"]) {
        return leasehold_harness::skip::skipped("real-time policies are not allowed here");
    }
    let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }.flag("poll", true)).unwrap();
    let node = cluster.pid(1).unwrap();
    // The node gets its policy while it polls, and the library's thread from its start.
    assert!(chrt(&["--all-tasks", "--pid", "1", &node.to_string()]));
    let cpu = rustix::thread::sched_getcpu();
    let config = cluster.client_config().poll().cpus([cpu]).thread_priority(1);
    let client = Client::with_config(config).unwrap();
    client.session(TTL).unwrap().lock("a").acquire().unwrap().release().unwrap();
    for (pid, thread) in [(node, "core-0"), (std::process::id(), "leasehold")] {
        let mut sleeps_seen = 0;
        // A real-time thread that polls is always runnable, but for a short rest after each throttling.
        until(&format!("{thread} sleeps"), || {
            sleeps_seen = if is_asleep(pid, thread) { sleeps_seen + 1 } else { 0 };
            sleep(Duration::from_millis(50));
            sleeps_seen == 25
        });
    }
}

fn is_asleep(pid: u32, thread: &str) -> bool {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten();
    let mut states = tasks.flat_map(|task| fs::read_to_string(task.path().join("stat")));
    states.any(|state| state.contains(&format!("({thread}) S")))
}

#[test]
fn polling_nodes_that_share_one_cpu_serve_and_stop() {
    let _slot = beside_others();
    for io in ["auto", "epoll"] {
        let spec = Spec::default().flag("poll", true).flag("pin-cores", true).flag("io", io);
        let mut cluster = Cluster::start(spec).unwrap();
        let client = Client::with_config(cluster.client_config().poll()).unwrap();
        client.session(TTL).unwrap().lock("a").acquire().unwrap().release().unwrap();
        client.close().unwrap();
        assert!(cluster.terminate(1, PATIENCE).unwrap().success());
    }
}

#[test]
fn doctor_warns_of_polling_without_a_spare_cpu() {
    let dir = tempfile::tempdir().unwrap();
    let mut doctor = std::process::Command::new("taskset");
    doctor.args(["-c", &rustix::thread::sched_getcpu().to_string()]);
    doctor.arg(process::binary("leaseholdd").unwrap());
    doctor.args(["doctor", "--poll", "--node-id", "1", "--data-dir"]).arg(dir.path());
    let text = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(text.contains("or turn poll off"), "{text}");
}

#[test]
#[ignore = "alone"]
fn the_grant_and_the_log_tell_the_causes_of_a_slow_acquire_apart() {
    let spec = Spec::with_default_timings().flag("auto-transfer", false);
    let spec = spec.flag("election-min-ms", 1_500).flag("election-max-ms", 2_500);
    let mut cluster = Cluster::start(spec).unwrap();
    let client = Client::with_config(cluster.client_config()).unwrap();
    let (session, rival) = (client.session(TTL).unwrap(), client.session(TTL).unwrap());
    let acquire_beside = |end: &mut dyn FnMut()| {
        scope(|scope| {
            let acquiring = scope.spawn(|| session.lock("a").acquire().unwrap());
            sleep(DELAY);
            end();
            let guard = acquiring.join().unwrap();
            let acquisition = guard.acquisition();
            guard.release().unwrap();
            acquisition
        })
    };
    let mut held = Some(rival.lock("a").acquire().unwrap());
    let contended = acquire_beside(&mut || {
        until("it waits", || {
            cluster
                .cli(&["get", "a", "--json"])
                .stdout
                .windows(12)
                .any(|it| it == b"\"waiters\":[{")
        });
        drop(held.take());
    });
    assert!(!contended.queued.is_zero() && contended.queued < contended.took, "{contended:?}");

    let leader = cluster.wait_leader(0, PATIENCE).unwrap();
    let followers = cluster.ids().filter(|id| *id != leader).collect();
    for (paused, line) in [(followers, "waited_for=followers"), (vec![leader], "stood still")] {
        let mut signal =
            |signal| paused.iter().try_for_each(|id| cluster.signal(*id, signal)).unwrap();
        signal(Signal::STOP);
        let slow = acquire_beside(&mut || signal(Signal::CONT));
        assert!(slow.queued.is_zero() && slow.sends > 0 && slow.node.is_some(), "{slow:?}");
        until(line, || cluster.log(leader).contains(line));
    }
}
