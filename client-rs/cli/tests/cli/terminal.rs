//! What only people see: on a terminal, waits are shown, questions are asked, and results have
//! colours.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::process::{Child, Command};
use std::ptr::{null, null_mut};
use std::sync::mpsc;
use std::time::Instant;

use rustix::io::{FdFlags, fcntl_setfd};

use super::*;

/// A program on a terminal, as the person in front of it sees it.
pub(super) struct Terminal {
    pub(super) child: Child,
    pub(super) keyboard: File,
    output: mpsc::Receiver<Vec<u8>>,
    pub(super) seen: String,
}

impl Terminal {
    pub(super) fn start(command: &mut Command) -> Self {
        let (keyboard, program) = open();
        let stream = || program.try_clone().expect("one more descriptor");
        command.env("TERM", "xterm").env_remove("NO_COLOR");
        command.stdin(stream()).stdout(stream()).stderr(stream());
        let child = command.spawn().expect("it runs");
        let mut screen = keyboard.try_clone().expect("one more descriptor");
        let (tell, output) = mpsc::channel();
        // Ends when the program and its children have closed the terminal.
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = screen.read(&mut buffer) {
                if tell.send(buffer[..len].to_vec()).is_err() {
                    return;
                }
            }
        });
        Self { child, keyboard, output, seen: String::new() }
    }

    /// Reads until this text has appeared.
    pub(super) fn wait_for(&mut self, wanted: &str) {
        // One deadline for all reads, because a live display never falls silent.
        let deadline = Instant::now() + PATIENCE;
        while !self.seen.contains(wanted) {
            let more = self.output.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let more = more.unwrap_or_else(|_| panic!("no {wanted:?} in {:?}", self.seen));
            self.seen.push_str(&text(&more));
        }
    }

    fn answer(&mut self, line: &str) {
        writeln!(self.keyboard, "{line}").expect("it reads");
    }

    fn code(&mut self) -> Option<i32> {
        self.child.wait().expect("it ends").code()
    }
}

/// Opens a terminal. Returns the person's side and the program's side.
fn open() -> (File, OwnedFd) {
    let (mut person, mut program) = (-1, -1);
    // SAFETY: the first two point to integers; the others may be null.
    let opened =
        unsafe { libc::openpty(&raw mut person, &raw mut program, null_mut(), null(), null()) };
    assert_eq!(opened, 0, "a terminal can be opened");
    // SAFETY: both were just opened, and nothing else refers to them.
    let sides = unsafe { (File::from_raw_fd(person), OwnedFd::from_raw_fd(program)) };
    // Programs of other tests must not keep the terminal open.
    fcntl_setfd(&sides.0, FdFlags::CLOEXEC).expect("it is open");
    fcntl_setfd(&sides.1, FdFlags::CLOEXEC).expect("it is open");
    sides
}

/// A client that holds the key `k`.
fn holder(server: &TestServer) -> Pipe {
    let mut pipe = start_pipe(server, &["--label", "me@host:7"]);
    pipe.done(json!({"id": 1, "op": "acquire", "key": "k"}));
    pipe
}

#[test]
fn a_wait_is_shown_with_the_holder_and_the_position() {
    let server = TestServer::start();
    let first = holder(&server);
    let mut lock = Terminal::start(program(&server).args(["lock", "k", "--", "echo", "granted"]));
    lock.wait_for("waiting for k, held by me@host:7 for ");
    lock.wait_for(", 1st in line");
    first.end();
    lock.wait_for("granted\r\n");
    assert!(lock.seen.ends_with("\r\u{1b}[Kgranted\r\n"), "the line is removed: {:?}", lock.seen);
    assert_eq!(lock.code(), Some(0));

    let first = holder(&server);
    let mut quiet = program(&server);
    quiet.args(["lock", "k", "--quiet", "--", "echo", "granted"]);
    let mut quiet = Terminal::start(&mut quiet);
    eventually("it waits", || server.waiters("k") == 1);
    let mut elect = Terminal::start(program(&server).args(["elect", "k", "address"]));
    elect.wait_for("waiting for k, held by me@host:7 for ");
    eventually("both wait", || server.waiters("k") == 2);
    first.end();
    quiet.wait_for("granted\r\n");
    assert_eq!(quiet.seen, "granted\r\n");
    elect.wait_for("leads k under token ");
    signal(&elect.child, Signal::TERM);
    assert_eq!((quiet.code(), elect.code()), (Some(0), Some(0)));
}

#[test]
fn a_verb_that_may_wait_goes_on_trying_without_a_cluster() {
    for verb in
        [&["lock", "k", "--wait", "10m", "--", "true"][..], &["elect", "k", "v", "--wait", "10m"]]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold"));
        command.args(["--endpoints", "127.0.0.1:1"]).args(verb);
        let mut waits = Terminal::start(&mut command);
        waits.wait_for("waiting for a cluster: no node answers at 127.0.0.1:1");
        signal(&waits.child, Signal::TERM);
        assert_eq!(waits.code(), Some(143), "{verb:?}");
    }
}

#[test]
fn an_answer_that_takes_long_is_announced() {
    let server = TestServer::start();
    server.mute(true);
    let mut get = Terminal::start(program(&server).args(["get", "k"]));
    get.wait_for("still waiting for the cluster, at most 10s (--timeout)");
    server.mute(false);
    get.wait_for("held by nobody");
    assert_eq!(get.code(), Some(0));
}

#[test]
fn what_cannot_be_undone_is_asked_first() {
    let server = TestServer::start();
    let pipe = holder(&server);
    let force = ["force-release", "k", "--reason", "stuck", "--now"];
    let mut no = Terminal::start(program(&server).args(force));
    no.wait_for("Continue? [y/N] ");
    assert!(no.seen.contains("This ends the hold of k under token"), "{:?}", no.seen);
    no.answer("");
    assert_eq!(no.code(), Some(2));
    assert_eq!(server.tokens("k").len(), 1, "nothing was done");
    let mut yes = Terminal::start(program(&server).args(force));
    yes.wait_for("Continue? [y/N] ");
    yes.answer("y");
    assert_eq!(yes.code(), Some(0));
    assert!(server.tokens("k").is_empty());
    pipe.end();

    let pipe = holder(&server);
    let mut unasked = Terminal::start(program(&server).args(force).arg("--yes"));
    unasked.wait_for("passed on");
    assert_eq!(unasked.code(), Some(0));
    assert!(!unasked.seen.contains("Continue?"), "{:?}", unasked.seen);
    pipe.end();

    let replace = ["member", "replace", "1", "4", "--peer", "127.0.0.1:1"];
    let mut no = Terminal::start(program(&server).args(replace));
    no.wait_for("This removes node 1 for good");
    no.wait_for("Continue? [y/N] ");
    no.answer("");
    assert_eq!(no.code(), Some(2));
}

#[test]
fn top_follows_the_queues() {
    let server = TestServer::start();
    let first = holder(&server);
    let mut top = Terminal::start(program(&server).args(["top", "--every", "50ms"]));
    top.wait_for("held keys: 1, waiting: 0");
    let mut lock = Terminal::start(program(&server).args(["lock", "k", "--", "true"]));
    top.wait_for("held keys: 1, waiting: 1");
    top.wait_for("\u{1b}[H");
    top.wait_for("me@host:7");
    let once = text(&run(&server, &["top", "--once"]).stdout);
    let lines: Vec<&str> = once.lines().collect();
    assert!(lines[0].starts_with("held keys: 1, waiting: 1"), "{once}");
    assert!(lines[2].starts_with("k    me@host:7") && lines[2].ends_with("  1"), "{once}");
    let keys = json(&run(&server, &["top", "--json"]));
    assert_eq!(keys[0]["key"], "k", "{keys}");
    first.end();
    assert_eq!(lock.code(), Some(0));
    top.wait_for("held keys: 0, waiting: 0");
    signal(&top.child, Signal::INT);
    top.child.wait().expect("it ends");
}

#[test]
fn results_have_colours_unless_they_are_unwanted() {
    let server = TestServer::start();
    let mut status = Terminal::start(program(&server).arg("status"));
    status.wait_for("\u{1b}[32m1 of 1 nodes healthy, node 1 leads\u{1b}[0m\r\n");
    assert_eq!(status.code(), Some(0));
    let mut plain = Command::new("env");
    plain.args(["NO_COLOR=1", env!("CARGO_BIN_EXE_leasehold"), "status"]);
    let mut plain = Terminal::start(plain.env("LEASEHOLD_ENDPOINTS", server.endpoint()));
    plain.wait_for("VERSION  IO\r\n");
    assert!(plain.seen.starts_with("1 of 1 nodes healthy"), "{:?}", plain.seen);
    assert_eq!(plain.code(), Some(0));
}
