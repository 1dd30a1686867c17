//! `guard`. Its program is `leasehold pipe` with a TTL that no test outlasts, so a lock that passes on
//! was ended by the guard.

use std::process::Command;
use std::time::Duration;

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::Process;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::real::{Real, kill};
use crate::{PATIENCE, eventually, is_running, text};

/// Time in which a guard would have acted by mistake.
const MOMENT: Duration = Duration::from_millis(700);

/// Runs a script before the program. Returns the ids of the guard, of the program, and of the script's
/// background job if it has one.
fn guarded(real: &Real, before: &str, acquire: Value) -> (Pipe, Vec<i32>) {
    let script = format!(
        "{before} echo $PPID $$ $! > pids.tmp; mv pids.tmp pids; exec $LEASEHOLD pipe --ttl 10m"
    );
    let mut pipe = real.pipe(&["guard", "--", "bash", "-c", &script]);
    pipe.done(acquire);
    (pipe, real.pids("pids"))
}

fn plain() -> Value {
    json!({ "op": "acquire", "key": "k" })
}

fn is_held(real: &Real, key: &str) -> bool {
    real.json(&["get", key])["holders_total"] == 1
}

fn assert_stays_held(real: &Real) {
    std::thread::sleep(MOMENT);
    assert!(is_held(real, "k"), "the lock has passed on early");
}

#[test]
fn a_crash_loses_the_locks_at_once_except_those_with_a_lease_of_their_own() {
    let spec = Spec { shards: 2, ..Spec::default() }.secure().expect("keys");
    let real = Real(Cluster::start(spec).expect("a cluster"));
    let delayed = json!({ "op": "acquire", "key": "k", "lock_delay_ms": 60_000 });
    let (mut pipe, pids) = guarded(&real, "", delayed);
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        pipe.done(json!({ "op": "acquire", "key": key }));
    }
    pipe.done(json!({ "op": "acquire", "key": "own", "ttl_ms": 600_000 }));
    kill(pids[1], Signal::KILL);
    eventually("the guard has ended", || !is_running(pids[0]));
    assert!(!keys.iter().any(|key| is_held(&real, key)) && is_held(&real, "own"));
    let why = real.json(&["why", "k"]);
    assert_eq!(why["delays"].as_array().map(Vec::len), Some(1), "{why}");
    let end = &why["last_end"];
    assert_eq!((&end["reason"], &end["crash"]), (&json!("lease_expired"), &json!("signal 9")));
    let said = text(&real.run(&["why", "k"]).stdout);
    assert!(said.contains("its guarded process ended with signal 9"), "{said}");
}

#[test]
fn a_frozen_program_keeps_its_lock_and_so_does_one_whose_guard_was_killed() {
    let real = Real::start();
    let (mut pipe, pids) = guarded(&real, "", plain());
    kill(pids[1], Signal::STOP);
    assert_stays_held(&real);
    kill(pids[1], Signal::CONT);
    kill(pids[0], Signal::KILL);
    assert_stays_held(&real);
    // The program goes on, and its reports to the dead guard do it no harm.
    for key in ["a", "b", "c", "d"] {
        pipe.done(json!({ "op": "acquire", "key": key }));
    }
    kill(pids[1], Signal::KILL);
    assert_stays_held(&real);
}

#[test]
fn a_surviving_daemon_keeps_the_lock_even_without_the_socket() {
    let real = Real::start();
    let daemon = r#"(eval "exec ${LEASEHOLD_GUARD%%:*}>&-"; exec setsid sleep 100) &"#;
    let (_pipe, pids) = guarded(&real, daemon, plain());
    kill(pids[1], Signal::KILL);
    assert_stays_held(&real);
    assert!(is_running(pids[2]), "the guard kills nothing");
    kill(pids[2], Signal::KILL);
    eventually("the lock is free", || !is_held(&real, "k"));
}

#[test]
fn a_descriptor_that_was_replaced_gets_no_secret() {
    let real = Real::start();
    let (_pipe, pids) = guarded(&real, r#"eval "exec ${LEASEHOLD_GUARD%%:*}>other";"#, plain());
    kill(pids[1], Signal::KILL);
    eventually("the guard has ended", || !is_running(pids[0]));
    assert!(is_held(&real, "k"));
    assert_eq!(std::fs::read(real.0.path().join("other")).expect("it was made"), b"");
}

#[test]
fn the_exit_code_is_the_programs_and_a_signal_arrives_once() {
    let real = Real::start();
    assert_eq!(real.run(&["guard", "--", "sh", "-c", "exit 3"]).status.code(), Some(3));
    assert_eq!(real.run(&["guard", "--", "/no/such/program"]).status.code(), Some(127));
    let script = "n=0; trap 'n=$((n+1))' TERM; echo $PPID > $0.tmp; mv $0.tmp $0
        while [ $n = 0 ]; do sleep 0.05; done; sleep 0.7; exit $n";
    for to in ["guard", "group"] {
        let mut guard = Process::spawn(real.command(&["guard", "--", "sh", "-c", script, to]))
            .expect("it starts");
        let pid = real.pids(to)[0];
        if to == "guard" {
            kill(pid, Signal::TERM);
        } else {
            guard.signal(Signal::TERM).expect("it runs");
        }
        assert_eq!(guard.wait(PATIENCE).expect("it ends").code(), Some(1), "{to}");
    }
}

/// Puts a cluster of the same name at the same addresses: from a backup, or an empty one.
fn replace_cluster(real: &mut Real, from_backup: bool) {
    assert!(real.run(&["backup", "create", "backup"]).status.success());
    real.0.kill_all().expect("killed");
    std::fs::remove_dir_all(real.0.data_dir(1)).expect("removed");
    if from_backup {
        let start = real.0.command(1).expect("a command");
        let mut restore = Command::new(start.get_program());
        restore.args(["restore", "--from"]).arg(real.0.path().join("backup"));
        let output = restore.args(start.get_args().skip(1)).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }
    real.0.start_all().expect("ready");
}

/// Guards a script that runs pipes. Their TTL is short, because a quarantine lasts as long.
fn guarded_with_short_ttl(script: &str, by_name: bool) -> (Real, Pipe) {
    let spec = Spec { nodes: 1, shards: 2, ..Spec::default() }.flag("ttl-max-s", 5);
    let selection = if by_name { format!("--cluster {}", spec.name) } else { String::new() };
    let real = Real(Cluster::start(spec).expect("a cluster"));
    let script = format!(
        "exec 2>program.log
        pipe() {{ echo $BASHPID > pids; exec $LEASEHOLD pipe --ttl 5s {selection}; }}; {script}"
    );
    let mut pipe = real.pipe(&["guard", "--", "bash", "-c", &script]);
    pipe.done(plain());
    (real, pipe)
}

/// Only the guard tells the cluster of a crash, so this fails for a lock that has merely expired.
fn assert_crash_is_reported(real: &Real, mut pipe: Pipe) {
    pipe.done(json!({ "op": "acquire", "key": "new" }));
    kill(real.pids("pids")[0], Signal::KILL);
    assert_eq!(pipe.exit_code(), Some(137));
    let why = real.json(&["why", "new"]);
    assert_eq!(why["last_end"]["crash"], "signal 9", "{why}");
}

#[test]
#[ignore = "slow"]
fn slow_the_guard_follows_its_program_into_a_restored_cluster() {
    // While a descendant outlives the program, the guard asks the cluster about the leases.
    let with_descendant = "(while kill -0 $$; do sleep 0.1; done; sleep 1) & pipe";
    for script in ["pipe", with_descendant] {
        let (mut real, pipe) = guarded_with_short_ttl(script, true);
        replace_cluster(&mut real, true);
        assert_crash_is_reported(&real, pipe);
    }
}

#[test]
#[ignore = "slow"]
fn slow_the_guard_follows_a_program_that_connects_anew_to_another_cluster() {
    for (by_name, from_backup) in [(true, false), (true, true), (false, true)] {
        let (mut real, mut pipe) = guarded_with_short_ttl("(pipe); pipe", by_name);
        replace_cluster(&mut real, from_backup);
        kill(real.pids("pids")[0], Signal::KILL);
        pipe.news("ready");
        assert_crash_is_reported(&real, pipe);
    }
}
