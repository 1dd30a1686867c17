//! Jobs and services that leave processes behind, or stop their own children: each ends as its user expects.

use leasehold_harness::process::Process;
use rustix::process::Signal;

use crate::endings::{ends_with_delay, exit_code, read, start};
use crate::real::{Real, kill};
use crate::{eventually, is_running};

/// Starts a process that writes its id to the file `$0-left`, and waits for that.
const HELPER: &str = r"sh -c 'echo $$ > $0.tmp; mv $0.tmp $0; exec sleep 100' $0-left &
    until [ -e $0-left ]; do sleep 0.01; done";

/// Starts a script that leaves a helper behind. Returns the helper's id too.
fn leaving(real: &Real, key: &str, arguments: &str, launcher: &str, then: &str) -> (Process, i32) {
    let process = start(real, key, arguments, &format!("{launcher} {HELPER}; {then}"));
    (process, real.pids(&format!("{key}-left"))[0])
}

#[test]
fn a_service_ends_with_its_command_and_stops_all_that_is_left() {
    let real = Real::start();
    for (key, launcher) in [("forwarder", ""), ("daemon", "setsid")] {
        let arguments = format!("elect {key} here --ttl 10m --lock-delay 60s");
        let (mut service, left) = leaving(&real, key, &arguments, launcher, "true");
        assert_eq!(exit_code(&mut service), Some(0));
        assert!(!is_running(left) && !ends_with_delay(&real, key), "{key}");
        let said = read(&real, &format!("{key}.log"));
        assert_eq!(said.contains("must run in the foreground"), key == "daemon", "{said}");
    }
}

#[test]
fn a_partition_starts_again_although_its_command_has_left_a_helper() {
    let real = Real::start();
    let arguments = "group run g --partitions 1 --ttl 10m";
    let (_worker, first) = leaving(&real, "work", arguments, "", "echo ran >> runs");
    eventually("it runs again", || read(&real, "runs").lines().count() > 1);
    assert!(!is_running(first));
}

#[test]
fn a_job_includes_its_daemons_unless_it_says_otherwise() {
    let real = Real::start();
    let (mut job, daemon) =
        leaving(&real, "whole", "lock whole --ttl 10m --quiet", "setsid", "true");
    eventually("it says how to leave them", || {
        read(&real, "whole.log").contains("--leave-daemons")
    });
    assert_eq!(real.json(&["get", "whole"])["holders_total"], 1);
    kill(daemon, Signal::TERM);
    assert_eq!(exit_code(&mut job), Some(0));

    for (key, flag, code) in
        [("failed", "", 3), ("left", " --leave-daemons", 0), ("kept", " --leave-daemons", 3)]
    {
        let arguments = format!("lock {key} --ttl 10m{flag}");
        let (mut job, daemon) = leaving(&real, key, &arguments, "setsid", &format!("exit {code}"));
        assert_eq!(exit_code(&mut job), Some(code));
        assert!(!ends_with_delay(&real, key));
        assert_eq!(is_running(daemon), !flag.is_empty(), "{key}");
        is_running(daemon).then(|| kill(daemon, Signal::KILL));
    }
}

#[test]
fn a_script_that_ends_the_tree_of_its_server_ends_at_once() {
    let real = Real::start();
    let ends_it = r#"trap "kill -TERM $! -$! 2>/dev/null || true" EXIT"#;
    let (mut job, server) = leaving(&real, "k", "lock k --ttl 10m", "setsid", ends_it);
    assert_eq!(exit_code(&mut job), Some(0));
    assert!(!is_running(server));
}

#[test]
fn a_command_that_stops_its_children_itself_can_get_the_signal_alone() {
    let real = Real::start();
    let winds_down = "trap 'sleep 0.3; kill -0 $(cat $0-left) && echo alive > $0-saw; exit 0' TERM; \
                      ANNOUNCE; while :; do sleep 0.1; done";
    for (key, verb) in
        [("lock", "lock k"), ("elect", "elect k here"), ("group", "group run g --partitions 1")]
    {
        let arguments = format!("{verb} --ttl 10m --signal-command-only");
        let (mut process, child) = leaving(&real, key, &arguments, "", winds_down);
        real.pids(key);
        kill(process.pid().cast_signed(), Signal::TERM);
        assert_eq!(exit_code(&mut process), Some(0), "{key}");
        assert_eq!(read(&real, &format!("{key}-saw")), "alive\n", "{key}");
        assert!(!is_running(child), "{key}");
    }
}

#[test]
fn no_variable_has_a_number_that_is_wrong_for_one_of_the_keys() {
    let real = Real::start();
    let show = "echo ${LEASEHOLD_TOKEN:+token} ${LEASEHOLD_FLOOR:+floor}";
    for (options, expected) in [
        ("", "token floor"),
        (" --also {t}b", "token floor"),
        (" --also {t}b --shared", "token"),
        (" --also {t}b --each", ""),
    ] {
        let line = format!("lock {{t}}a{options}");
        let mut command = real.command(&line.split(' ').collect::<Vec<_>>());
        // As under an outer lock.
        command.envs(["TOKEN", "FLOOR"].map(|name| (format!("LEASEHOLD_{name}"), "1")));
        let output = command.args(["--", "sh", "-c", show]).output().expect("it runs");
        assert_eq!(crate::text(&output.stdout).trim(), expected, "{line}");
    }
}
