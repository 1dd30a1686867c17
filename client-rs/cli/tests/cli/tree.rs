//! `lock` and the descendants of its command, whatever groups and sessions they make.

use std::os::unix::process::CommandExt;
use std::process::ChildStdout;
use std::sync::LazyLock;

use leasehold_harness::command::Run as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{kill_process_group, setsid};

use super::supervision::keeper_of;
use super::*;

/// The program made from `specimen.c`.
pub(super) static SPECIMEN: LazyLock<String> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/specimen");
    let fresh = format!("{path}.{}", std::process::id());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/specimen.c");
    Command::new("gcc").args(["-pthread", "-o", &fresh, source]).succeeds();
    std::fs::rename(fresh, path).expect("it can be moved");
    path.to_owned()
});

/// The kinds of descendants that stay in their session.
const IN_SESSION: [&str; 7] = ["group", "orphan", "stopped", "thread", "hidden", "storm", "hopper"];
/// Within a test's time limit, only a release frees such a lock.
pub(super) const LONG: [&str; 6] = ["lock", "k", "--ttl", "600s", "--grace", "100ms"];
pub(super) const SHORT: [&str; 6] = ["lock", "k", "--ttl", "4s", "--grace", "1s"];

/// A running `lock` in a session of its own, without a terminal, as cron and systemd start it.
pub(super) struct Job {
    pub(super) child: Child,
    output: BufReader<ChildStdout>,
}

impl Job {
    /// Returns when the command has printed a line that starts with `ready`.
    pub(super) fn start(command: &mut Command) -> Self {
        // SAFETY: the closure makes one system call, and allocates nothing.
        unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("it runs");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let mut job = Self { child, output };
        let line = job.line();
        assert!(line.starts_with("ready"), "{line:?}");
        job
    }

    /// Runs a shell script that starts descendants of every kind.
    pub(super) fn with_all_kinds(command: &mut Command) -> Self {
        let script = "\"$0\" \"$@\"; exit";
        Self::start(command.args(["--", "sh", "-c", script, &SPECIMEN, "daemon"]).args(IN_SESSION))
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("readable");
        line.trim_end().to_owned()
    }

    pub(super) fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    pub(super) fn let_exit(&mut self) {
        self.child.stdin.as_mut().expect("piped").write_all(b"\n").expect("it reads");
    }

    /// Whether every process that had the standard output has ended.
    pub(super) fn has_ended(&self) -> bool {
        let mut pipe = [PollFd::new(self.output.get_ref(), PollFlags::IN)];
        poll(&mut pipe, Some(&Timespec::default())).expect("it can be polled");
        pipe[0].revents().contains(PollFlags::HUP)
    }

    /// Waits for the exit code, and leaves the input open.
    pub(super) fn code(&mut self) -> Option<i32> {
        eventually("it ends", || self.child.try_wait().expect("it is a child").is_some());
        self.child.wait().expect("it has ended").code()
    }

    #[track_caller]
    pub(super) fn ends_entirely_with(&mut self, code: i32) {
        assert_eq!(self.code(), Some(code));
        // A process that another test is just starting may have a copy of the pipe for a moment.
        eventually("no descendant is left", || self.has_ended());
    }
}

pub(super) fn send(pid: i32, signal: Signal) {
    // It may have ended through an earlier signal.
    let _ = kill_process(Pid::from_raw(pid).expect("not 0"), signal);
}

fn send_to_group(job: &Job, signal: Signal) {
    kill_process_group(Pid::from_child(&job.child), signal).expect("it runs");
}

/// As `systemctl stop`, but the supervisor is last, so that the test may be slow.
fn send_to_all(job: &Job, signal: Signal) {
    for pid in descendants(job.pid()).into_iter().chain([job.pid()]) {
        send(pid, signal);
    }
}

/// Returns all descendants, parents first.
pub(super) fn descendants(pid: i32) -> Vec<i32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|it| std::fs::read_to_string(it.path().join("children")).ok());
    let children = lists.collect::<String>();
    let children = children.split_whitespace().map(|child| child.parse().expect("a number"));
    children.flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

/// The processes that a command has started, and the command.
fn workers(job: &Job) -> Vec<i32> {
    let is_ours = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        line.contains("__keeper") || line.contains("lock-witness")
    };
    descendants(job.pid()).into_iter().filter(|pid| !is_ours(pid)).collect()
}

/// Queues a client whose command fails if one of these processes still exists.
fn standby(server: &TestServer, pids: &[i32]) -> Child {
    let script = "for pid; do if kill -0 $pid 2>/dev/null; then exit 1; fi; done";
    let mut command = program(server);
    command.args(["lock", "k", "--", "sh", "-c", script, "sh"]);
    let child = command.args(pids.iter().map(i32::to_string)).spawn().expect("it runs");
    eventually("it waits", || server.waiters("k") == 1);
    child
}

#[track_caller]
fn finds_none(mut standby: Child) {
    eventually("the lock passes on", || standby.try_wait().expect("it is a child").is_some());
    assert_eq!(standby.wait().expect("it has ended").code(), Some(0), "some were left");
}

#[test]
fn every_descendant_ends_while_a_lost_lock_still_counts_as_held() {
    let server = TestServer::start();
    let mut job = Job::with_all_kinds(program(&server).args(SHORT));
    silence(&server);
    job.ends_entirely_with(121);
    assert_eq!(server.tokens("k").len(), 1);
}

#[test]
fn every_descendant_ends_before_the_lock_passes_on() {
    type Stop = fn(&Job);
    let stops: [(Stop, _); 5] = [
        (|job| send(job.pid(), Signal::TERM), Some(143)),
        (|job| send(job.pid(), Signal::HUP), Some(129)),
        (|job| send_to_group(job, Signal::TERM), Some(143)),
        (|job| send(job.pid(), Signal::KILL), None),
        (|job| send_to_group(job, Signal::KILL), None),
    ];
    let server = TestServer::start();
    for (stop, code) in stops {
        let mut job = Job::with_all_kinds(program(&server).args(LONG));
        let standby = standby(&server, &workers(&job));
        stop(&job);
        finds_none(standby);
        assert_eq!(job.code(), code);
        eventually("no descendant is left", || job.has_ended());
    }
}

#[test]
fn the_descendants_of_a_leader_end_with_a_forced_release() {
    let server = TestServer::start();
    let mut job = Job::with_all_kinds(program(&server).args(["elect", "k", "v", "--ttl", "6s"]));
    exits(&server, 0, &["force-release", "k", "--reason", "test", "--now"]);
    job.ends_entirely_with(121);
}

#[test]
fn either_process_ends_the_tree_without_the_other() {
    for (hits_keeper, sent) in [(true, Signal::KILL), (true, Signal::STOP), (false, Signal::STOP)] {
        let server = TestServer::start();
        let mut job = Job::with_all_kinds(program(&server).args(SHORT));
        let workers = workers(&job);
        send(if hits_keeper { keeper_of(job.child.id()) } else { job.pid() }, sent);
        silence(&server);
        eventually("the tree has ended", || workers.iter().all(|pid| !is_running(*pid)));
        send(job.pid(), Signal::CONT);
        job.ends_entirely_with(121);
    }
}

#[test]
fn the_commands_group_ends_when_both_processes_are_killed() {
    let server = TestServer::start();
    let script = "sleep 60 & echo ready; wait";
    let mut job = Job::start(program(&server).args(LONG).args(["--", "sh", "-c", script]));
    let keeper = keeper_of(job.child.id());
    send(job.pid(), Signal::STOP);
    send(keeper, Signal::KILL);
    send(job.pid(), Signal::KILL);
    assert_eq!(job.code(), None);
    eventually("no descendant is left", || job.has_ended());
}

#[test]
fn only_daemons_outlive_a_normal_exit_and_only_on_request() {
    let server = TestServer::start();
    let mut job = Job::start(program(&server).args(LONG).args(["--", &SPECIMEN]).args(IN_SESSION));
    let started = workers(&job);
    let standby = standby(&server, &started);
    job.let_exit();
    eventually("the command has exited", || !is_running(started[0]));
    assert_eq!(server.waiters("k"), 1, "its descendants keep the lock");
    send(job.pid(), Signal::TERM);
    finds_none(standby);
    // They ignore TERM, and work that is cut short is no success.
    job.ends_entirely_with(128 + 9);

    let mut job = Job::start(program(&server).args(LONG).args([
        "--leave-daemons",
        "--",
        &SPECIMEN,
        "daemon",
    ]));
    let workers = workers(&job);
    job.let_exit();
    assert_eq!(job.code(), Some(0));
    assert!(server.tokens("k").is_empty());
    let left: Vec<i32> = workers.into_iter().filter(|pid| is_running(*pid)).collect();
    assert_eq!(left.len(), 1, "the daemon");
    send(left[0], Signal::KILL);
}

#[test]
fn a_daemon_ends_if_the_command_obeys_a_stop_signal_with_exit_code_0() {
    let server = TestServer::start();
    let script = "trap 'exit 0' TERM; exec 3<&0; \"$0\" daemon <&3 & wait";
    let mut job =
        Job::start(program(&server).args(LONG).args(["--", "sh", "-c", script, &SPECIMEN]));
    send(job.pid(), Signal::TERM);
    // It needs KILL.
    job.ends_entirely_with(128 + 9);
}

#[test]
fn a_stopped_descendant_in_another_group_can_act_on_term() {
    let server = TestServer::start();
    let inner =
        "trap 'echo tidy; exit' TERM; echo ready; kill -STOP $$; while sleep 0.1; do :; done";
    let mut command = program(&server);
    command.args(["lock", "k", "--ttl", "600s", "--", "sh", "-c"]);
    let mut job = Job::start(command.args(["timeout 60 sh -c \"$0\"; echo done", inner]));
    eventually("it stops", || workers(&job).iter().any(|pid| state(*pid) == Some('T')));
    send(job.pid(), Signal::TERM);
    job.ends_entirely_with(143);
    assert_eq!(job.line(), "tidy");
}

#[test]
fn an_orderly_stop_renews_until_the_command_has_ended_and_then_releases() {
    let server = TestServer::start();
    let ttl = Duration::from_secs(4);
    let mut command = program(&server);
    let mut job = Job::start(command.args(["lock", "k", "--ttl", "4s", "--", &SPECIMEN, "count"]));
    let standby = standby(&server, &workers(&job));
    let tokens = server.tokens("k");
    send_to_all(&job, Signal::TERM);
    assert_eq!(job.line(), "got 15");
    // Only renewals keep the lock for so long.
    std::thread::sleep(ttl);
    assert_eq!(server.tokens("k"), tokens);
    send(job.pid(), Signal::USR1);
    assert_eq!(job.line(), "done");
    job.ends_entirely_with(0);
    assert_ne!(server.tokens("k"), tokens, "it was released");
    finds_none(standby);
}

#[test]
fn a_signal_arrives_once_however_it_is_sent() {
    type Sender = fn(&Job, Signal);
    let senders: [Sender; 4] = [
        |job, signal| send(job.pid(), signal),
        send_to_group,
        send_to_all,
        // As `kill $(pidof leasehold)`.
        |job, signal| {
            send(keeper_of(job.child.id()), signal);
            send(job.pid(), signal);
        },
    ];
    let server = TestServer::start();
    let mut job = Job::start(program(&server).args(LONG).args(["--", &SPECIMEN, "count"]));
    // One signal for each way: another could be taken for a repetition of the same.
    for (sender, sent) in senders.iter().zip([Signal::HUP, Signal::QUIT, Signal::TERM, Signal::INT])
    {
        sender(&job, sent);
        assert_eq!(job.line(), format!("got {}", sent.as_raw()));
    }
    send(job.pid(), Signal::USR1);
    assert_eq!(job.line(), "done");
    job.ends_entirely_with(0);
}

#[test]
fn what_outlives_a_stopped_command_gets_no_second_term() {
    let server = TestServer::start();
    let mut command = program(&server);
    command.args(["lock", "k", "--ttl", "600s", "--", "sh", "-c", "\"$0\" count; exit", &SPECIMEN]);
    let mut job = Job::start(&mut command);
    let counter = *workers(&job).last().expect("it runs");
    send(job.pid(), Signal::TERM);
    assert_eq!(job.line(), "got 15");
    // The witness is dismissed when the rest gets its signals.
    eventually("it is swept", || descendants(keeper_of(job.child.id())) == [counter]);
    assert_eq!(server.tokens("k").len(), 1);
    send(counter, Signal::USR1);
    assert_eq!(job.line(), "done");
    job.ends_entirely_with(143);
}

#[test]
fn nested_locks_stop_in_order_and_end_with_the_outer_one() {
    let inner = [env!("CARGO_BIN_EXE_leasehold"), "lock", "inner", "--ttl", "600s"];
    let server = TestServer::start();
    let mut command = program(&server);
    command.args(LONG).arg("--").args(inner).args(["--", &SPECIMEN, "count"]);
    let mut job = Job::start(&mut command);
    send(job.pid(), Signal::TERM);
    assert_eq!(job.line(), "got 15");
    send(job.pid(), Signal::USR1);
    assert_eq!(job.line(), "done");
    job.ends_entirely_with(0);
    assert_eq!(server.leases(), 0, "both were released");

    let mut job = Job::with_all_kinds(program(&server).args(SHORT).arg("--").args(inner));
    exits(&server, 0, &["force-release", "k", "--reason", "test", "--now"]);
    job.ends_entirely_with(121);
}

#[test]
fn children_from_before_the_start_are_left_alone() {
    let server = TestServer::start();
    let script = "sleep 60 >/dev/null & exec \"$0\" \"$@\"";
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_leasehold")]).args(LONG);
    let mut job = Job::with_all_kinds(shell.env("LEASEHOLD_ENDPOINTS", server.endpoint()));
    let earlier = descendants(job.pid())[0];
    send(keeper_of(job.child.id()), Signal::KILL);
    job.ends_entirely_with(121);
    assert!(is_running(earlier));
    send(earlier, Signal::KILL);
}

#[test]
fn without_a_terminal_the_command_has_a_group_of_its_own() {
    let server = TestServer::start();
    let script = "\"$0\" lock k -- sh -c 'trap \"\" TERM; kill 0'; echo ready $?";
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_leasehold")]);
    Job::start(shell.env("LEASEHOLD_ENDPOINTS", server.endpoint())).ends_entirely_with(0);
}

#[test]
fn a_standby_runs_its_command_after_its_file_was_replaced() {
    let server = TestServer::start();
    let mut holder = start_pipe(&server, &[]);
    holder.done(json!({"id": 1, "op": "acquire", "key": "k"}));
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (installed, new) = (dir.path().join("leasehold"), dir.path().join("new"));
    std::fs::hard_link(env!("CARGO_BIN_EXE_leasehold"), &installed).expect("the same disk");
    let mut standby = Command::new(&installed);
    standby.env("LEASEHOLD_ENDPOINTS", server.endpoint());
    let mut standby =
        standby.args(["lock", "k", "--", "sh", "-c", "exit 7"]).spawn().expect("it runs");
    eventually("it waits", || server.waiters("k") == 1);
    std::fs::write(&new, "another release").expect("writable");
    std::fs::rename(new, installed).expect("it can be replaced");
    holder.end();
    assert_eq!(standby.wait().expect("it ends").code(), Some(7));
}
