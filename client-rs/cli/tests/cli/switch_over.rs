//! What a script can rely on after `request-release`.

use std::process::Output;
use std::time::Duration;

use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::Process;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::real::Real;
use crate::{eventually, text};

/// Starts a candidate for `job`, and returns when it leads or waits.
fn candidate(real: &Real, label: &str, options: &[&str]) -> Process {
    contender(real, &[&["elect", "job", label, "--label", label], options].concat())
}

fn contender(real: &Real, arguments: &[&str]) -> Process {
    let mut command = real.0.command_line().expect("built");
    command.args(arguments);
    join(real, || Process::spawn(command).expect("it starts"))
}

/// Starts a pipe that acquires `job` with these options, as its request 1.
fn piped(real: &Real, label: &str, mut options: Value) -> Pipe {
    let mut pipe = real.pipe(&["pipe", "--ttl", "10m", "--label", label]);
    (options["id"], options["op"], options["key"]) = (json!(1), json!("acquire"), json!("job"));
    join(real, || pipe.send(options));
    pipe
}

fn own_lease() -> Value {
    json!({ "ttl_ms": 600_000 })
}

/// Returns when `start` has added a holder or a waiter to `job`.
fn join<T>(real: &Real, start: impl FnOnce() -> T) -> T {
    let candidates = || {
        let key = real.json(&["get", "job"]);
        let count = |field: &str| key[field].as_u64().expect("a number");
        count("holders_total") + count("waiters_total")
    };
    let before = candidates();
    let started = start();
    eventually("the candidate is known", || candidates() > before);
    started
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
fn every_kind_of_hold_fulfils_a_switch_over() {
    for kind in
        [own_lease(), json!({ "mode": "shared" }), json!({ "mode": "shared", "ttl_ms": 600_000 })]
    {
        let real = Real::start();
        let _primary = candidate(&real, "a", &["--release-on-request"]);
        let [_other, mut successor] = ["c", "b"].map(|label| piped(&real, label, kind.clone()));
        let output = switch_over(&real, &["--to", "b", "--json"]);
        assert!(output.status.success(), "{kind}: {output:?}");
        let (result, grant) = (crate::json(&output), successor.reply(1));
        assert_eq!(result["holder_token"], grant["token"], "{kind}");
        assert_eq!(result["successor_token"], grant["token"], "{kind}");
    }
}

#[test]
fn a_permit_is_released_on_request_but_has_no_chosen_successor() {
    let real = Real::start();
    let permit = json!({ "permits": 1, "limit": 1, "ttl_ms": 600_000, "release_requests": true });
    let [mut holder, mut waiter] = ["a", "b"].map(|label| piped(&real, label, permit.clone()));
    assert!(text(&switch_over(&real, &["--to", "b"]).stderr).contains("an exclusive holder"));
    std::thread::scope(|scope| {
        let request = scope.spawn(|| switch_over(&real, &["--json"]));
        holder.news("release_requested");
        holder.done(json!({ "id": 2, "op": "release", "key": "job" }));
        let result = crate::json(&request.join().unwrap());
        assert_eq!(result["holder_token"], waiter.reply(1)["token"]);
    });
}

#[test]
fn a_successor_with_a_minimum_hold_gets_the_key_once() {
    let real = Real::start();
    let _primary = candidate(&real, "a", &["--release-on-request"]);
    let _successor = contender(&real, &["lock", "job", "--label=b", "--min-hold=1m", "--", "true"]);
    for is_repeated in [false, true] {
        let output = switch_over(&real, &["--to", "b"]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(text(&output.stdout).contains("as before the request"), is_repeated);
    }
}

#[test]
fn a_hold_that_no_read_sees_fulfils_a_switch_over() {
    for kind in [json!({}), own_lease()] {
        let real = Real::start();
        let mut primary = piped(&real, "a", json!({ "release_requests": true }));
        let [_other, mut successor] = ["c", "b"].map(|label| piped(&real, label, kind.clone()));
        let request =
            real.command(&["request-release", "job", "--reason=test", "--wait", "--to=b"]);
        let mut request = Process::spawn(request).expect("it starts");
        primary.news("release_requested");
        request.signal(Signal::STOP).expect("it runs");
        for holder in [&mut primary, &mut successor] {
            holder.reply(1);
            holder.done(json!({ "id": 2, "op": "release", "key": "job" }));
        }
        join(&real, || successor.send(json!({ "id": 3, "op": "acquire", "key": "job" })));
        request.signal(Signal::CONT).expect("it runs");
        assert!(request.wait(crate::PATIENCE).expect("it ends").success(), "{kind}");
    }
}

#[test]
fn a_grant_that_overtakes_the_request_fulfils_it() {
    let real = Real::start();
    let mut primary = candidate(&real, "a", &[]);
    let mut successor = piped(&real, "b", own_lease());
    successor.signal(Signal::STOP);
    std::thread::scope(|scope| {
        let request = scope.spawn(|| switch_over(&real, &["--to", "b"]));
        // Within the 1.5 s for which the cluster waits for the successor's answer.
        std::thread::sleep(Duration::from_millis(300));
        primary.signal(Signal::TERM).expect("it runs");
        primary.wait(crate::PATIENCE).expect("it ends");
        successor.signal(Signal::CONT);
        let output = request.join().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
}

#[test]
fn the_grant_of_a_namesake_does_not_count_for_a_successor_that_has_left() {
    let real = Real::start();
    let mut primary = piped(&real, "a", json!({ "release_requests": true }));
    let [_namesake, mut successor] = [(); 2].map(|()| piped(&real, "b", own_lease()));
    let lease = real.json(&["get", "job"])["waiters"][1]["lease"].to_string();
    std::thread::scope(|scope| {
        let request = scope.spawn(|| switch_over(&real, &["--to", &lease]));
        primary.news("release_requested");
        successor.signal(Signal::TERM);
        eventually("the successor has left", || real.json(&["get", "job"])["waiters_total"] == 1);
        primary.done(json!({ "id": 2, "op": "release", "key": "job" }));
        assert_eq!(request.join().unwrap().status.code(), Some(120));
    });
}

#[test]
fn the_holder_does_not_stand_in_for_its_frozen_namesakes() {
    let real = Real::start();
    let _primary = candidate(&real, "b", &["--release-on-request"]);
    let token = || real.json(&["get", "job"])["holders"][0]["token"].clone();
    let (before, mut standbys) = (token(), Vec::new());
    for _ in 0..2 {
        let mut standby = piped(&real, "b", own_lease());
        standby.signal(Signal::STOP);
        standbys.push(standby);
        let output = switch_over(&real, &["--to", "b"]);
        assert!(text(&output.stderr).contains("successor_silent"), "{output:?}");
        assert_eq!((output.status.code(), &token()), (Some(123), &before));
    }
    standbys[1].signal(Signal::CONT);
    assert!(switch_over(&real, &["--to", "b"]).status.success());
    assert_eq!(standbys[1].reply(1)["token"], token());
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
