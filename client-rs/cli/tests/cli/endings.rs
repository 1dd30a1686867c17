//! How work ends: which ends begin a lock-delay, the grace, minimum holds, and when a guard gives up.

use std::fs::{self, File};
use std::time::Duration;

use leasehold_harness::bare::until_within;
use leasehold_harness::cgroup::Group;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::{Process, alone};
use leasehold_harness::skip;
use rustix::process::Signal;
use serde_json::json;

use crate::real::{Real, kill};
use crate::{PATIENCE, eventually, is_running};

/// Writes the ids of the script and of its keeper or runner to the file that `$0` names.
const ANNOUNCE: &str = "echo $$ $PPID > $0.tmp; mv $0.tmp $0";

/// Starts `leasehold` with a script, whose `$0` is `name`. Its messages go to `NAME.log`.
pub(crate) fn start(real: &Real, name: &str, arguments: &str, script: &str) -> Process {
    let mut command = real.command(&arguments.split(' ').collect::<Vec<_>>());
    command.args(["--", "sh", "-c", &script.replace("ANNOUNCE", ANNOUNCE), name]);
    command.stderr(File::create(real.0.path().join(format!("{name}.log"))).expect("writable"));
    Process::spawn(command).expect("it starts")
}

pub(crate) fn read(real: &Real, name: &str) -> String {
    fs::read_to_string(real.0.path().join(name)).unwrap_or_default()
}

pub(crate) fn exit_code(process: &mut Process) -> Option<i32> {
    process.wait(PATIENCE).expect("it ends").code()
}

/// Waits until a key has no holder, and returns whether a lock-delay has begun.
pub(crate) fn ends_with_delay(real: &Real, key: &str) -> bool {
    eventually(key, || real.json(&["get", key])["holders_total"] == 0);
    real.json(&["get", key])["delays"] != json!([])
}

#[test]
fn only_a_success_skips_the_lock_delay() {
    let real = Real::start();
    let sleeps = "ANNOUNCE; exec sleep 100";
    let leaves_one = "trap '' TERM; sleep 100 & ANNOUNCE";
    for (key, options, script, signal, is_delayed) in [
        ("succeeds", "--ttl 10m", "ANNOUNCE", None, false),
        (
            "obeys",
            "--ttl 10m",
            "trap 'exit 0' TERM; ANNOUNCE; while :; do sleep 0.1; done",
            Some(Signal::TERM),
            false,
        ),
        ("fails", "--ttl 10m", "ANNOUNCE; exit 3", None, true),
        ("stopped", "--ttl 10m", sleeps, Some(Signal::TERM), true),
        ("crashes", "--ttl 10m", "ANNOUNCE; kill -KILL $$", None, true),
        ("orphaned", "--ttl 10m", sleeps, Some(Signal::KILL), true),
        ("stubborn", "--grace 50ms", leaves_one, Some(Signal::TERM), true),
        ("several", "--each --also other", sleeps, Some(Signal::KILL), true),
    ] {
        let mut lock = start(&real, key, &format!("lock {key} --lock-delay 60s {options}"), script);
        real.pids(key);
        signal.inspect(|signal| kill(lock.pid().cast_signed(), *signal));
        exit_code(&mut lock);
        assert_eq!(ends_with_delay(&real, key), is_delayed, "{key}");
    }
    assert!(ends_with_delay(&real, "other"));
    assert!(read(&real, "stubborn.log").contains("got KILL"));
    let cause = &real.json(&["history", "orphaned"])["holds"][0]["crash"];
    assert_eq!(cause, "the death of the leasehold command");
}

#[test]
#[ignore = "slow"]
fn slow_a_lock_delay_follows_an_outage_that_the_lease_survives() {
    let mut real = Real::start();
    let script = "trap 'echo 1 > term; sleep 0.5; exit' TERM; ANNOUNCE; sleep 100 & wait";
    let mut lock = start(&real, "k", "lock k --ttl 6s --grace 2s --lock-delay 60s", script);
    real.pids("k");
    real.0.signal(1, Signal::STOP).unwrap();
    real.pids("term");
    real.0.signal(1, Signal::CONT).unwrap();
    assert_eq!(exit_code(&mut lock), Some(121));
    assert!(ends_with_delay(&real, "k"));
}

#[test]
#[ignore = "slow"]
fn slow_a_lock_delay_protects_the_other_keys_when_one_is_forced_free() {
    let real = Real::start();
    let arguments = "lock {t}a --also {t}b --ttl 6s --lock-delay 60s";
    let mut lock = start(&real, "k", arguments, "ANNOUNCE; exec sleep 100");
    real.pids("k");
    real.json(&["force-release", "{t}a", "--now", "--yes", "--reason", "test"]);
    assert_eq!(exit_code(&mut lock), Some(121));
    assert!(ends_with_delay(&real, "{t}b"));
}

#[test]
fn a_partition_gets_one_term_and_after_the_grace_a_kill_and_a_lock_delay() {
    let real = Real::start();
    let counts = "trap 'echo TERM >> $0.terms' TERM; ANNOUNCE; while :; do sleep 0.05; done";
    fs::write(real.0.path().join("counts"), counts.replace("ANNOUNCE", ANNOUNCE)).unwrap();
    let script = format!("setsid sh -c '. ./counts' daemon & {counts}");
    let arguments = "group run g --partitions 1 --ttl 10m --grace 2s --lock-delay 60s";
    let mut worker = start(&real, "command", arguments, &script);
    let pids = [real.pids("command")[0], real.pids("daemon")[0]];
    worker.signal(Signal::TERM).unwrap();
    eventually("a message", || read(&real, "command.log").contains("grace ran out"));
    assert_eq!(pids.map(is_running), [false; 2]);
    assert_eq!([read(&real, "command.terms"), read(&real, "daemon.terms")], ["TERM\n"; 2]);
    let next = real.run(&["lock", "g/{group}/0", "--wait", "500ms", "--", "true"]);
    assert_eq!(next.status.code(), Some(120));
}

/// The grace is so long that only a TERM at its start lets the test end.
#[test]
#[ignore = "slow"]
fn slow_a_program_below_a_script_gets_term_at_once_and_the_whole_grace() {
    let real = Real::start();
    let script = "(trap 'sleep 3; echo 1 > checkpoint; exit' TERM; ANNOUNCE; sleep 100 & wait); :";
    let arguments = "group run g --partitions 1 --ttl 8s --grace 10m --lock-delay 60s";
    let mut worker = start(&real, "w", arguments, script);
    real.pids("w");
    worker.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut worker), Some(0));
    assert_eq!(read(&real, "checkpoint"), "1\n");
    assert!(ends_with_delay(&real, "g/{group}/0"), "the script has died of TERM");
}

#[test]
#[ignore = "slow"]
fn slow_a_minimum_hold_counts_from_the_grant_also_under_a_new_leader() {
    let mut real = Real(Cluster::start(Spec::default()).unwrap());
    let remaining_ms = |real: &Real, key| {
        let state = real.json(&["get", key]);
        state["holders"][0]["remaining_ms"].as_u64().unwrap_or_else(|| panic!("{state}"))
    };
    // The job outlasts its first renewal.
    let mut job = start(&real, "long", "lock long --min-hold 30s", "sleep 11");
    for (key, script, is_delayed) in [("ends", "true", false), ("crashes", "kill -KILL $$", true)] {
        let arguments = format!("lock {key} --min-hold 3s --lock-delay 60s");
        exit_code(&mut start(&real, key, &arguments, script));
        assert_eq!(ends_with_delay(&real, key), is_delayed, "{key}");
    }
    assert_eq!(exit_code(&mut job), Some(0));
    assert!(remaining_ms(&real, "long") <= 19_500);
    // This commit follows the record of the remaining time.
    real.run(&["lock", "later", "--", "true"]);
    let leader = real.0.wait_leader(0, PATIENCE).unwrap();
    real.0.kill(leader).unwrap();
    assert!(remaining_ms(&real, "long") <= 19_500);
}

#[test]
#[ignore = "slow"]
fn slow_a_guard_names_what_it_waits_for_and_exits_when_the_locks_have_expired() {
    let real = Real::start();
    let script = r#"sleep 100 & echo $$ $! > pids; mkfifo input; exec 0<> input
        echo '{"id":1,"op":"acquire","key":"k"}' > input; exec $LEASEHOLD pipe --ttl 4s > output"#;
    let mut guard = start(&real, "guard", "guard", script);
    eventually("a grant", || read(&real, "output").contains("token"));
    let pids = real.pids("pids");
    kill(pids[0], Signal::KILL);
    assert_eq!(exit_code(&mut guard), Some(137));
    assert!(is_running(pids[1]), "the guard kills nothing");
    kill(pids[1], Signal::KILL);
    assert!(read(&real, "guard.log").contains(&format!("descendants end: {}", pids[1])));
    let end = &real.json(&["why", "k"])["last_end"];
    assert_eq!((&end["reason"], &end["crash"]), (&json!("lease_expired"), &json!(null)));
}

#[test]
#[ignore = "alone"]
fn slow_a_starved_worker_starts_each_command_once() {
    let _alone = alone();
    let quota = match Group::with_cpu(25) {
        Ok(quota) => quota,
        Err(error) => return skip::unavailable("CPU quotas", &error),
    };
    let real = Real::start();
    let mut command = real.command(&["group", "run", "g", "--partitions", "256", "--ttl", "5s"]);
    command.args(["--endpoints", &real.0.endpoint_list(), "--grace", "1s"]);
    command.args(["--", "sh", "-c", "echo $$ >> started; exec sleep 1000"]);
    let mut command = quota.start(&command);
    command.current_dir(real.0.path());
    let mut worker = Process::spawn(command).unwrap();
    let started = || -> Vec<i32> {
        read(&real, "started").lines().filter_map(|pid| pid.parse().ok()).collect()
    };
    until_within(Duration::from_mins(3), "all commands", || started().len() >= 256);
    std::thread::sleep(Duration::from_secs(6));
    let running = started().into_iter().filter(|pid| is_running(*pid)).count();
    assert_eq!((started().len(), running), (256, 256));
    worker.signal(Signal::TERM).unwrap();
    assert!(worker.wait(Duration::from_mins(2)).unwrap().success());
}
