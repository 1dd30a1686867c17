//! `group run` and `group show`, and `lock --min-hold`.

use leasehold_harness::process::Process;
use rustix::process::Signal;

use crate::real::{Real, kill};
use crate::{PATIENCE, eventually, is_running, text};

/// Names itself, its runner and a daemon in the file `NAME-PARTITION`. On TERM it writes a checkpoint.
/// The daemon starts before the trap is set, because a child that inherits the handler can lose a TERM.
const SCRIPT: &str = r"file=$0-$LEASEHOLD_PARTITION
    setsid sleep 100 &
    trap 'echo $LEASEHOLD_TOKEN > $file.done; exit' TERM
    echo $$ $PPID $! > $file.tmp; mv $file.tmp $file; wait";

fn worker(real: &Real, name: &str, partitions: &str, ttl: &str) -> Process {
    let mut command =
        real.command(&["group", "run", "g", "--partitions", partitions, "--ttl", ttl]);
    command.args(["--", "sh", "-c", SCRIPT, name]);
    Process::spawn(command).expect("it starts")
}

fn assert_gone(pids: &[i32]) {
    assert!(!is_running(pids[0]) && !is_running(pids[2]), "{pids:?} run beside their successor");
}

#[test]
fn commands_follow_their_partitions() {
    let real = Real::start();
    // The TTL is also the grace, so TERM must come long before its end.
    let mut first = worker(&real, "a", "2", "10m");
    let before = [real.pids("a-0"), real.pids("a-1")];
    let _second = worker(&real, "b", "2", "15s");
    let has = |file: String| real.0.path().join(file).exists();
    eventually("one moves", || (0..2).any(|number| has(format!("b-{number}"))));
    let (moved, kept) = if has("b-0".into()) { (0, 1) } else { (1, 0) };
    assert_gone(&before[moved]);
    assert!(has(format!("a-{moved}.done")) && is_running(before[kept][0]));
    let shown = real.json(&["group", "show", "g"]);
    assert_eq!(shown["workers"][1]["partitions"], serde_json::json!([moved]), "{shown}");
    assert_eq!(text(&real.run(&["group", "show", "g"]).stdout).lines().count(), 3);

    let other = real.run(&["group", "run", "g", "--partitions", "3", "--", "true"]);
    assert!(
        text(&other.stderr).contains("has 2 partitions, but this worker states 3"),
        "{other:?}"
    );
    first.signal(Signal::TERM).expect("it runs");
    assert!(first.wait(PATIENCE).expect("it ends").success());
    real.pids(&format!("b-{kept}"));
    assert_gone(&before[kept]);
    assert!(has(format!("a-{kept}.done")));
}

#[test]
fn a_command_ends_in_time_whichever_process_fails() {
    for (of_worker, signal) in [(true, Signal::STOP), (true, Signal::KILL), (false, Signal::KILL)] {
        let real = Real::start();
        let mut first = worker(&real, "a", "1", "3s");
        let pids = real.pids("a-0");
        std::fs::remove_file(real.0.path().join("a-0")).expect("it was read");
        let standby = of_worker.then(|| worker(&real, "a", "1", "3s"));
        if of_worker {
            first.signal(signal).expect("it runs");
        } else {
            kill(pids[1], signal);
        }
        let next = real.pids("a-0");
        assert_gone(&pids);
        drop(first);
        drop(standby);
        eventually("nothing is left", || !is_running(next[2]));
    }
}

#[test]
fn a_command_that_cannot_run_ends_the_worker() {
    let output = Real::start().run(&["group", "run", "g", "--partitions", "2", "--", "/no/such"]);
    assert_eq!(output.status.code(), Some(127), "{output:?}");
}

#[test]
fn a_failing_command_backs_off_on_request() {
    let real = Real::start();
    let mut command = real.command(&["group", "run", "g", "--partitions", "1", "--backoff", "--"]);
    command.args(["sh", "-c", "date +%s%3N >> starts; exit 1"]);
    let _worker = Process::spawn(command).expect("it starts");
    let starts = || -> Vec<u64> {
        let lines = std::fs::read_to_string(real.0.path().join("starts")).unwrap_or_default();
        lines.lines().map(|line| line.parse().expect("a time")).collect()
    };
    eventually("it starts three times", || starts().len() >= 3);
    assert!(starts()[2] - starts()[1] >= 2_000, "{:?}", starts());
}

#[test]
fn a_short_job_runs_once_and_does_not_wait() {
    let real = Real::start();
    let job = ["lock", "k", "--try", "--min-hold", "10m", "--", "true"];
    assert_eq!([(); 3].map(|()| real.run(&job).status.code()), [0, 120, 120].map(Some));
}

#[test]
#[ignore = "slow"]
fn a_run_that_hangs_is_not_taken_for_the_job_being_done_elsewhere() {
    let real = Real::start();
    let job = ["lock", "k", "--try", "-E", "0", "--quiet", "--min-hold", "3s", "--label", "host-a"];
    let mut hanging = real.command(&job);
    hanging.args(["--", "sh", "-c", "echo $$ > p.tmp; mv p.tmp p; exec sleep 100"]);
    let _hanging = Process::spawn(hanging).expect("it starts");
    real.pids("p");
    let again = || real.command(&job).args(["--", "false"]).output().expect("it runs");
    let skipped = again();
    assert_eq!((skipped.status.code(), text(&skipped.stderr).as_str()), (Some(0), ""));
    eventually("the hold is too old", || again().status.code() == Some(120));
    assert!(text(&again().stderr).contains("host-a"));
}

#[test]
#[ignore = "slow"]
fn a_worker_whose_command_keeps_failing_is_named_and_makes_room_for_a_standby() {
    for (options, script) in [(&["--backoff"][..], "exit 1"), (&[], "kill -KILL $$")] {
        let real = Real::start();
        let mut failing = real.command(&["group", "run", "g", "--partitions", "1"]);
        failing.args(options).args(["--", "sh", "-c", script]);
        let _failing = Process::spawn(failing).expect("it starts");
        let show = || real.json(&["group", "show", "g"]);
        eventually("it is named", || show()["workers"][0]["failing"] == serde_json::json!([0]));
        let shown = text(&real.run(&["group", "show", "g"]).stdout);
        assert!(shown.lines().any(|it| it.starts_with("failing on ") && it.ends_with(": 0")));
        let _standby = worker(&real, "b", "1", "15s");
        real.pids("b-0");
        eventually("they have changed places", || show()["standbys"] == 1);
        assert_eq!(show()["workers"][0]["failing"], serde_json::json!([]));
    }
}
