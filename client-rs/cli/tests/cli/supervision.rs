//! The processes of `lock`: signals, the keeper, and the end of a command whose lock is lost.

use super::*;

#[test]
fn signals_reach_the_command_and_its_answer_counts() {
    let server = TestServer::start();
    for (sent, code) in [(Signal::INT, 31), (Signal::TERM, 32), (Signal::QUIT, 33)] {
        let traps = "trap 'exit 31' INT; trap 'exit 32' TERM; trap 'exit 33' QUIT;";
        let (_dir, script, file) = announcing("wait; wait");
        let script = format!("{traps} {script}");
        let mut child = start(&server, &["lock", "k", "--", "sh", "-c", &script]);
        let pids = pids(&file);
        signal(&child, sent);
        assert_eq!(child.wait().expect("it ends").code(), Some(code));
        assert!(pids.iter().all(|pid| !is_running(*pid)), "its group is gone: {pids:?}");
        assert!(server.tokens("k").is_empty());
    }
}

#[test]
fn neither_a_command_nor_a_wait_is_lost_to_ctrl_z() {
    let server = TestServer::start();
    let output = run(&server, &["lock", "k", "--", "sh", "-c", "kill -TSTP $$; exit 5"]);
    assert_eq!(output.status.code(), Some(5), "{output:?}");

    let mut holder = start_pipe(&server, &[]);
    holder.send(json!({"id": 1, "op": "acquire", "key": "k"}));
    let first = holder.reply(1)["token"].as_u64().expect("a number");
    let ttl = Duration::from_secs(4);
    let mut waiter = start(&server, &["lock", "k", "--ttl", "4s", "--", "true"]);
    eventually("it waits", || server.waiters("k") == 1);
    signal(&waiter, Signal::STOP);
    holder.end();
    eventually("it is granted", || server.tokens("k").iter().any(|token| *token > first));
    // Now the grant is older than the TTL, but the lock was renewed.
    std::thread::sleep(ttl);
    signal(&waiter, Signal::CONT);
    assert_eq!(waiter.wait().expect("it ends").code(), Some(0));
}

#[test]
fn what_a_failed_command_leaves_behind_is_ended_before_the_lock_is_free() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("exit 3");
    let mut lock = start(&server, &["lock", "k", "--", "sh", "-c", &script]);
    assert_eq!(lock.wait().expect("it ends").code(), Some(3));
    assert!(pids(&file).iter().all(|pid| !is_running(*pid)));
    assert!(server.tokens("k").is_empty());
}

#[test]
fn the_lock_is_kept_until_what_the_command_has_started_is_done() {
    let (server, dir) = (TestServer::start(), tempfile::tempdir().expect("a directory"));
    // Bash does not wait for such a process.
    let script = "echo whole | tee >(until [ -e go ]; do sleep 0.05; done; cat > copy) >/dev/null";
    let mut command = program(&server);
    command.args(["lock", "k", "--", "bash", "-c", script]).current_dir(&dir);
    let mut lock = command.stderr(Stdio::piped()).spawn().expect("it runs");
    let mut note = String::new();
    BufReader::new(lock.stderr.take().expect("piped")).read_line(&mut note).expect("readable");
    assert!(note.contains("the lock is kept until the processes that it started end"), "{note}");
    assert_eq!(server.tokens("k").len(), 1);
    std::fs::write(dir.path().join("go"), "").expect("writable");
    assert_eq!(lock.wait().expect("it ends").code(), Some(0));
    assert_eq!(std::fs::read(dir.path().join("copy")).expect("it exists"), b"whole\n");
    assert!(server.tokens("k").is_empty());
}

#[test]
fn a_lost_lock_ends_the_whole_group_while_the_cluster_still_counts_it_as_held() {
    let server = TestServer::start();
    // TERM is ignored by both: only KILL at the end of validity helps.
    let (_dir, script, file) = announcing("while :; do sleep 1; done");
    let script = format!("trap '' TERM; {script}");
    let child = start_script(&server, &["lock", "k", "--ttl", "5s", "--grace", "2s"], &script);
    let pids = pids(&file);
    silence(&server);
    eventually("the group is gone", || pids.iter().all(|pid| !is_running(*pid)));
    assert_eq!(server.tokens("k").len(), 1, "it still counts as held");
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(121), "{output:?}");
    let said = text(&output.stderr);
    assert!(said.contains("TERM") && said.contains("KILL"), "{said}");
    assert!(said.contains("at risk ("), "{said}");
}

#[test]
fn a_command_that_obeys_term_is_not_killed() {
    let server = TestServer::start();
    let (dir, script, file) = announcing("wait; wait");
    let done = dir.path().join("done");
    let script = format!("trap 'echo tidy > {}; exit 0' TERM; {script}", done.display());
    let child = start_script(&server, &["lock", "k", "--ttl", "10s", "--grace", "5s"], &script);
    pids(&file);
    server.mute(true);
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(121), "lost, whatever the command's code: {output:?}");
    assert_eq!(std::fs::read_to_string(done).expect("it tidied up"), "tidy\n");
    assert!(!text(&output.stderr).contains("KILL"), "{output:?}");
}

#[test]
fn a_forced_release_at_once_kills_the_command_at_once() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let child = start_script(&server, &["--json", "lock", "k", "--ttl", "3s"], &script);
    let pids = pids(&file);
    let output = exits(&server, 0, &["force-release", "k", "--reason", "test", "--now"]);
    assert!(text(&output.stdout).contains("HELD BY"), "shown first: {output:?}");
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(121), "{output:?}");
    assert!(text(&output.stderr).contains(r#"{"cause":"forced","event":"lost"}"#), "{output:?}");
    assert!(pids.iter().all(|pid| !is_running(*pid)));
}

#[test]
#[ignore = "slow"]
fn a_command_that_the_keeper_killed_was_lost_whenever_its_supervisor_learns_of_it() {
    let server = TestServer::start();
    for round in 0..4 {
        let (_dir, script, file) = announcing("wait");
        let key = format!("k{round}");
        let child = start_script(&server, &["lock", &key], &script);
        let pids = pids(&file);
        signal(&child, Signal::STOP);
        exits(&server, 0, &["force-release", &key, "--reason", "test", "--now"]);
        eventually("the keeper has killed it", || pids.iter().all(|pid| !is_running(*pid)));
        signal(&child, Signal::CONT);
        let output = child.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(121), "{output:?}");
        assert!(text(&output.stderr).contains("the lock was lost (forced)"), "{output:?}");
    }
}

#[test]
fn killing_the_supervisor_kills_the_group_and_frees_the_lock() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let mut child =
        start(&server, &["lock", "k", "--ttl", "600s", "--grace", "1s", "--", "sh", "-c", &script]);
    let pids = pids(&file);
    child.kill().expect("it runs");
    child.wait().expect("it ended");
    eventually("the group is gone", || pids.iter().all(|pid| !is_running(*pid)));
    eventually("the lock is free long before its TTL", || server.tokens("k").is_empty());
    eventually("the session is closed", || server.leases() == 0);
}

#[test]
fn killing_the_keeper_ends_the_command_in_time() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let child = start_script(&server, &["lock", "k", "--ttl", "2s"], &script);
    let pids = pids(&file);
    let keeper = keeper_of(child.id());
    kill_process(Pid::from_raw(keeper).expect("not 0"), Signal::KILL).expect("it runs");
    silence(&server);
    eventually("the group is gone", || pids.iter().all(|pid| !is_running(*pid)));
    assert_eq!(server.tokens("k").len(), 1, "it still counts as held");
    assert_eq!(child.wait_with_output().expect("it ends").status.code(), Some(121));
}

pub(super) fn keeper_of(supervisor: u32) -> i32 {
    let tasks = format!("/proc/{supervisor}/task/{supervisor}/children");
    let children = std::fs::read_to_string(tasks).expect("it runs");
    let is_keeper = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains("__keeper")
    };
    children
        .split_whitespace()
        .map(|pid| pid.parse().expect("a number"))
        .find(is_keeper)
        .expect("one")
}

#[test]
fn a_stopped_keeper_does_not_keep_the_command_alive() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let child = start_script(&server, &["lock", "k", "--ttl", "2s"], &script);
    let pids = pids(&file);
    let keeper = Pid::from_raw(keeper_of(child.id())).expect("not 0");
    kill_process(keeper, Signal::STOP).expect("it runs");
    silence(&server);
    eventually("the group is gone", || pids.iter().all(|pid| !is_running(*pid)));
    assert_eq!(server.tokens("k").len(), 1, "it still counts as held");
    assert_eq!(child.wait_with_output().expect("it ends").status.code(), Some(121));
    assert!(test_kill_process(keeper).is_err(), "nothing is left behind");
}

#[test]
fn a_wait_ends_with_its_supervisor() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    holder.done(json!({"id": 1, "op": "acquire", "key": "k"}));
    let mut waiter = start(&server, &["lock", "k", "--ttl", "600s", "--", "true"]);
    eventually("it waits", || server.waiters("k") == 1);
    waiter.kill().expect("it runs");
    waiter.wait().expect("it ended");
    eventually("it left the queue", || server.waiters("k") == 0);
    holder.end();
}

#[test]
fn a_long_order_reaches_the_keeper_whole() {
    let server = TestServer::start();
    let value = "v".repeat(100_000);
    let output = run(&server, &["lock", "k", "--value", &value, "--", "true"]);
    assert_eq!(output.status.code(), Some(2), "{:?}", text(&output.stderr));
    assert!(text(&output.stderr).contains("value_too_large"), "{:?}", text(&output.stderr));
    let keys: Vec<String> = (0..200).map(|n| format!("{n}/{}", "k".repeat(400))).collect();
    let also = keys[1..].iter().flat_map(|key| ["--also", key]);
    let arguments = ["lock", &keys[0], "--each"].into_iter().chain(also).chain(["--", "true"]);
    let output = run(&server, &arguments.collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(0), "{:?}", text(&output.stderr));
}

#[test]
fn a_stopped_supervisor_does_not_keep_the_command_alive() {
    let server = TestServer::start();
    let (_dir, script, file) = announcing("wait");
    let child = start_script(&server, &["lock", "k", "--ttl", "2s"], &script);
    let pids = pids(&file);
    signal(&child, Signal::STOP);
    server.down(true);
    eventually("the group is gone", || pids.iter().all(|pid| !is_running(*pid)));
    signal(&child, Signal::CONT);
    assert_eq!(child.wait_with_output().expect("it ends").status.code(), Some(121));
}

#[test]
fn signals_that_were_ignored_at_the_start_stay_ignored() {
    let server = TestServer::start();
    let script = "trap '' HUP INT; exec \"$0\" lock k -- grep SigIgn /proc/self/status";
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_leasehold")]);
    let output = shell.env("LEASEHOLD_ENDPOINTS", server.endpoint()).output().expect("it runs");
    let said = text(&output.stdout);
    let ignored = said.trim().strip_prefix("SigIgn:\t").expect("the kernel's line");
    let ignored = u64::from_str_radix(ignored, 16).expect("a mask");
    assert_eq!(ignored & 0b11, 0b11, "{output:?}");
}
