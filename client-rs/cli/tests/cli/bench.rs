//! `bench`.

use std::process::{Child, Stdio};
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use rustix::process::Signal;

use crate::real::Real;
use crate::{eventually, json, signal, text};

fn acquires(real: &Real) -> f64 {
    real.0.metric(1, "leasehold_requests_total", "kind=\"acquire\"").expect("a page")
}

fn start_measuring(real: &Real, duration: &str) -> Child {
    let mut command =
        real.command(&["bench", "--json", "--locks-max", "1", "--duration", duration]);
    let child = command.args(["--ttl", "10m"]).stdout(Stdio::piped()).spawn().expect("it runs");
    eventually("it measures", || acquires(real) > 4.0);
    child
}

fn assert_nothing_is_left(real: &Real) {
    assert_eq!(real.json(&["sessions"]), json!([]));
}

#[test]
fn a_tenant_measures_below_its_prefix_and_within_its_quota() {
    let mut spec = Spec { nodes: 1, ..Spec::default() }.secure().unwrap();
    let limited = "[\"one\", \"team/*\"]\nsessions = 1\nlocks = 1\nadmin = true";
    spec.permissions = spec.permissions.map(|all| all.replacen(r#"["*"]"#, limited, 1));
    let real = Real(Cluster::start(spec).unwrap());
    let report = real.json(&["bench", "--duration", "500ms", "--rate", "20"]);
    assert_eq!(report["prefix"], "team/bench/", "{report}");
    let number = |name: &str| report[name].as_u64().unwrap();
    assert_eq!(
        number("acquires") + report["errors"]["not_sent"].as_u64().unwrap_or(0),
        5,
        "{report}"
    );
    assert_eq!(
        number("round_trip_us") + number("commit_us") + number("client_us"),
        number("p50_us")
    );
    assert!(number("round_trip_us") > 0, "{report}");
    assert!(text(&real.run(&["bench", "--duration", "1ms"]).stdout).contains("target of 20 ms"));
    assert_eq!(real.run(&["bench", "other/"]).status.code(), Some(123));
    assert_nothing_is_left(&real);
}

#[test]
fn a_pause_counts_for_every_acquire_that_was_due_and_a_signal_leaves_nothing() {
    let real = Real::start();
    let child = start_measuring(&real, "1h");
    signal(&child, Signal::STOP);
    std::thread::sleep(Duration::from_millis(500));
    let before = acquires(&real);
    signal(&child, Signal::CONT);
    eventually("it goes on", || acquires(&real) > before + 4.0);
    signal(&child, Signal::TERM);
    let output = child.wait_with_output().unwrap();
    let report = json(&output);
    assert_eq!(output.status.code(), Some(143));
    assert!(report["max_us"].as_u64() > Some(300_000), "{report}");
    assert_nothing_is_left(&real);
}
