//! What a script can rely on after `request-release`.

use std::process::Output;

use leasehold_harness::process::Process;
use rustix::process::Signal;

use crate::real::Real;
use crate::{eventually, text};

/// Starts a candidate for `job`, and returns when it leads or waits.
fn candidate(real: &Real, label: &str, options: &[&str]) -> Process {
    let candidates = || {
        let key = real.json(&["get", "job"]);
        let count = |field: &str| key[field].as_u64().expect("a number");
        count("holders_total") + count("waiters_total")
    };
    let before = candidates();
    let mut command = real.0.command_line().expect("built");
    command.args(["elect", "job", label, "--label", label]).args(options);
    let process = Process::spawn(command).expect("it starts");
    eventually("the candidate is known", || candidates() > before);
    process
}

fn switch_over(real: &Real, options: &[&str]) -> Output {
    real.run(&[&["request-release", "job", "--reason", "test", "--wait"], options].concat())
}

#[test]
fn a_primary_that_does_not_listen_is_named() {
    let real = Real::start();
    let _copies = [candidate(&real, "a", &[]), candidate(&real, "b", &[])];
    for options in [&["--within", "200ms"][..], &["--within", "200ms", "--to", "b"]] {
        let output = switch_over(&real, options);
        assert_eq!(output.status.code(), Some(120));
        assert!(text(&output.stderr).contains("still stands: a (lease"), "{output:?}");
    }
}

#[test]
fn of_two_requests_only_the_one_that_is_fulfilled_succeeds() {
    let real = Real::start();
    let mut copies = ["a", "b", "c"].map(|label| candidate(&real, label, &[]));
    let is_next = |label| real.json(&["get", "job"])["waiters"][0]["label"] == label;
    std::thread::scope(|scope| {
        let overruled = scope.spawn(|| switch_over(&real, &["--to", "c"]));
        eventually("c is next", || is_next("c"));
        let fulfilled = scope.spawn(|| switch_over(&real, &["--to", "b"]));
        eventually("b is next", || is_next("b"));
        copies[0].signal(Signal::TERM).expect("it runs");
        assert!(fulfilled.join().unwrap().status.success());
        assert!(text(&overruled.join().unwrap().stderr).contains("another waiter: b (lease"));
    });
}

#[test]
fn only_living_namesakes_count() {
    let real = Real::start();
    let _primary = candidate(&real, "a", &["--release-on-request"]);
    let mut namesakes = [(); 2].map(|()| candidate(&real, "c", &["--ttl", "10m"]));
    let before = real.json(&["get", "job"]);
    assert!(text(&switch_over(&real, &["--to", "c"]).stderr).contains("fits several waiters"));
    assert_eq!(real.json(&["get", "job"])["holders"][0]["label"], "a");

    namesakes[0].kill().expect("it runs");
    assert!(switch_over(&real, &["--to", "c"]).status.success());
    assert_eq!(real.json(&["get", "job"])["holders"][0]["lease"], before["waiters"][1]["lease"]);
}

#[test]
#[ignore = "slow"]
fn slow_a_planned_stop_gets_a_grace_beyond_the_ttl() {
    let real = Real::start();
    let state = real.0.path().join("state");
    let server = format!(
        "(trap 'sleep 6; echo saved >{0}; exit' TERM; : >{0}; while :; do sleep 0.1; done) & wait",
        state.display()
    );
    let options = ["--ttl=5s", "--grace=1m", "--release-on-request", "--", "sh", "-c", &server];
    let _primary = candidate(&real, "a", &options);
    eventually("the server runs", || state.exists());
    assert!(switch_over(&real, &[]).status.success());
    assert_eq!(std::fs::read_to_string(state).unwrap(), "saved\n");
}

#[test]
fn a_standby_outlives_the_signals_that_are_meant_for_its_command() {
    let real = Real::start();
    let _primary = candidate(&real, "a", &["--release-on-request"]);
    let mut standby = candidate(&real, "b", &["--", "sleep", "600"]);
    for signal in [Signal::USR1, Signal::USR2] {
        standby.signal(signal).expect("it runs");
    }
    assert!(switch_over(&real, &["--to", "b"]).status.success());
    assert_eq!(standby.try_wait().unwrap(), None);
    standby.signal(Signal::TERM).expect("it runs");
}
