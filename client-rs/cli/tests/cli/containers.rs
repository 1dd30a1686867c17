//! `lock` in namespaces: as the first process, and where `/proc` shows little or nothing. These
//! tests need root.

use leasehold_harness::command::Run as _;
use leasehold_harness::skip::{installed, skipped};

use super::tree::{Job, LONG, SHORT, SPECIMEN, descendants, send};
use super::*;

const PROGRAM: &str = env!("CARGO_BIN_EXE_leasehold");
const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

fn has_namespaces() -> bool {
    if !installed(&["unshare", "setpriv", "mount"]) {
        return false;
    }
    let output = Command::new("unshare")
        .args(["-mpf", "--mount-proc"])
        .args(AS_NOBODY.split(' '))
        .arg("true")
        .run();
    if !output.status.success() {
        skipped(&format!("no namespaces here: {}", text(&output.stderr)));
    }
    output.status.success()
}

/// Runs `script` in new namespaces. Its arguments are `leasehold` and whatever is added.
fn unshared(server: &TestServer, flags: &[&str], script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(flags).args(["sh", "-c", script, "sh", PROGRAM]);
    command.env("LEASEHOLD_ENDPOINTS", server.endpoint());
    command
}

#[test]
#[ignore = "external"]
fn the_first_process_of_a_container_passes_on_signals_and_reaps() {
    if !has_namespaces() {
        return;
    }
    let server = TestServer::start();
    for flags in [&["-pf", "--mount-proc"][..], &["-pf"]] {
        let mut job = Job::with_all_kinds(unshared(&server, flags, "exec \"$@\"").args(LONG));
        let first = descendants(job.pid())[0];
        send(first, Signal::TERM);
        job.ends_entirely_with(143);
        assert!(server.tokens("k").is_empty());
    }
    let mut command = unshared(&server, &["-pf", "--mount-proc"], "sleep 60 & exec \"$@\"");
    let mut job = Job::start(command.args(LONG).args(["--", &SPECIMEN]));
    let other = descendants(job.pid())[1];
    send(other, Signal::KILL);
    eventually("it is reaped", || state(other).is_none());
    job.let_exit();
    job.ends_entirely_with(0);
}

#[test]
#[ignore = "external"]
fn the_tree_ends_where_proc_is_missing_or_hides_processes() {
    if !has_namespaces() {
        return;
    }
    // Other users may not be permitted to enter the directory of the build.
    let dir = tempfile::tempdir().expect("a directory");
    let copy = "mount -t tmpfs none $DIR && cp \"$1\" $SPECIMEN $DIR && shift";
    let hiding = format!(
        "{copy} && mount -t proc -o hidepid=2 none /proc && cd $DIR && exec {AS_NOBODY} ./leasehold \"$@\""
    );
    let missing = "mount -t tmpfs none /proc && exec \"$@\"";
    for (script, specimen) in [(hiding.as_str(), "./specimen"), (missing, &SPECIMEN)] {
        for is_lost in [false, true] {
            let server = TestServer::start();
            let mut command = unshared(&server, &["-m"], script);
            command.env("DIR", dir.path()).env("SPECIMEN", &*SPECIMEN);
            command.args(if is_lost { SHORT } else { LONG }).args(["--", specimen]);
            let kinds = ["daemon", "group", "orphan", "stopped", "thread", "hidden", "storm"];
            let mut job = Job::start(command.args(kinds));
            if is_lost {
                silence(&server);
            } else {
                send(job.pid(), Signal::TERM);
            }
            job.ends_entirely_with(if is_lost { 121 } else { 143 });
            assert_eq!(server.tokens("k").len(), usize::from(is_lost));
        }
    }
}

#[test]
#[ignore = "external"]
fn a_process_that_may_not_be_signalled_is_named() {
    if !has_namespaces() {
        return;
    }
    let server = TestServer::start();
    let script = format!(
        "{AS_NOBODY} sh -c 'echo ready; exec sleep 60' 2>/dev/null & read line; echo $! >&2; exit 3"
    );
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", "-kill", "--inh-caps", "-kill", PROGRAM, "--json"]).args(LONG);
    command.args(["--", "sh", "-c", &script]).env("LEASEHOLD_ENDPOINTS", server.endpoint());
    let mut job = Job::start(command.stderr(Stdio::piped()));
    let mut next = json_lines(job.child.stderr.take().expect("piped"));
    job.let_exit();
    let pid = next();
    assert_eq!(next(), json!({"event": "out_of_reach", "pids": [pid]}));
    assert_eq!(job.code(), Some(3));
    assert!(server.tokens("k").is_empty());
    send(pid.as_i64().expect("a number") as i32, Signal::KILL);
}
