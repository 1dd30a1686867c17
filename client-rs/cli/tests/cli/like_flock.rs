//! Input, signals and job control: each case runs under flock(1) and under `lock`, in an
//! interactive bash, and must end in the same way.

use std::os::unix::process::{CommandExt, ExitStatusExt};

use leasehold_harness::skip::installed;
use rustix::process::{ioctl_tiocsctty, kill_process_group, setsid};

use super::terminal::Terminal;
use super::tree::{Job, SPECIMEN, descendants, send};
use super::*;

const PROMPT: &str = "prompt> ";

/// A person at a shell, in which `$WRAP` runs a command under the lock.
struct Shell {
    terminal: Terminal,
    server: TestServer,
    is_leasehold: bool,
    dir: tempfile::TempDir,
}

impl Shell {
    fn start(is_leasehold: bool) -> Self {
        let (server, dir) = (TestServer::start(), tempfile::tempdir().expect("a directory"));
        let leasehold = concat!(env!("CARGO_BIN_EXE_leasehold"), " lock k --ttl 60s --");
        let mut bash = Command::new("env");
        bash.args(["--default-signal", "bash", "--norc", "--noediting", "-i"]).current_dir(&dir);
        bash.env("WRAP", if is_leasehold { leasehold } else { "flock file" });
        bash.env("LEASEHOLD_ENDPOINTS", server.endpoint()).env("SPECIMEN", &*SPECIMEN);
        bash.env("PS1", PROMPT).env("HISTFILE", "").env("LESSHISTFILE", "-").env("LC_ALL", "C");
        bash.env_remove("LESS").env_remove("LINES").env_remove("PROMPT_COMMAND");
        let take_terminal = || Ok(setsid().and_then(|_| ioctl_tiocsctty(std::io::stdin()))?);
        // Its buffer is made here, not after the fork.
        let _ = std::io::stdin();
        // SAFETY: the closure makes two system calls, and allocates nothing.
        unsafe { bash.pre_exec(take_terminal) };
        let mut shell = Self { terminal: Terminal::start(&mut bash), server, is_leasehold, dir };
        shell.sees(PROMPT);
        shell.types("stty -echo\n").sees(PROMPT);
        shell
    }

    fn types(&mut self, keys: &str) -> &mut Self {
        self.terminal.keyboard.write_all(keys.as_bytes()).expect("it reads");
        self
    }

    /// Waits for this text, and returns what came before it.
    fn sees(&mut self, wanted: &str) -> String {
        self.terminal.wait_for(wanted);
        let (before, after) = self.terminal.seen.split_once(wanted).expect("just seen");
        let (before, after) = (before.to_owned(), after.to_owned());
        self.terminal.seen = after;
        before
    }

    /// Waits for the end of the job, and returns its last output.
    #[track_caller]
    fn ends_with(&mut self, code: u8) -> String {
        let output = self.sees(PROMPT);
        assert_eq!(self.types("echo $?\n").sees(PROMPT).trim(), code.to_string(), "{output:?}");
        assert!(self.server.tokens("k").is_empty(), "the lock is free");
        output
    }

    /// Starts the program that counts signals, and returns its process id.
    fn starts_counter(&mut self) -> i32 {
        self.types("$WRAP $SPECIMEN count\n").sees("ready ");
        self.sees("\r\n").parse().expect("a number")
    }

    /// Starts a job that takes the terminal for a group of its own, and waits for its prompt.
    ///
    /// Bash gives a new job the terminal twice: in the child and in the parent. A late parent would
    /// take it from that group, so the job begins only when the parent sleeps.
    fn starts_inner_shell(&mut self, job: &str) {
        self.types(&format!("(echo forked; read; exec {job})\n")).sees("forked");
        wait_until_bash_sleeps(&self.terminal.child);
        self.types("\n").sees("inner:");
    }

    /// Types Ctrl-C.
    fn interrupts(&mut self) -> &mut Self {
        wait_until_bash_sleeps(&self.terminal.child);
        self.types("\x03")
    }

    fn processes(&self) -> Vec<i32> {
        descendants(self.terminal.child.id().cast_signed())
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.processes().into_iter().for_each(|pid| send(pid, Signal::KILL));
        let _ = self.terminal.child.kill();
        let _ = self.terminal.child.wait();
    }
}

fn is_named(pid: i32, wanted: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim_end() == wanted)
}

/// Waits for this bash and every one below it. A script that gets INT just as it begins to wait for
/// a child can loop for ever in its signal handler.
fn wait_until_bash_sleeps(bash: &Child) {
    let root = bash.id().cast_signed();
    eventually("every bash sleeps", || {
        let all = descendants(root).into_iter().chain([root]);
        all.filter(|pid| is_named(*pid, "bash")).all(|pid| state(pid) == Some('S'))
    });
}

fn under_both(case: impl Fn(&mut Shell)) {
    if installed(&["bash", "flock", "less"]) {
        case(&mut Shell::start(false));
        case(&mut Shell::start(true));
    }
}

#[test]
#[ignore = "external"]
fn a_prompt_reads_the_terminal_while_the_input_is_piped() {
    under_both(|shell| {
        let line = "echo data | $WRAP sh -c 'echo asks; read x </dev/tty; read y; echo $x $y'\n";
        shell.types(line).sees("asks");
        assert_eq!(shell.types("secret\n").ends_with(0).trim(), "secret data");
        shell.types(line).sees("asks");
        let job = shell.processes();
        shell.interrupts();
        // flock dies without waiting for its command, which could still read what is typed next.
        eventually("the job has ended", || !job.iter().copied().any(is_running));
        shell.ends_with(130);
    });
}

#[test]
#[ignore = "external"]
fn a_pager_gets_its_keys() {
    under_both(|shell| {
        shell.types("$WRAP seq 1000000 | less\n").sees("\n23\r");
        shell.types(" ").sees("\n46\r");
        shell.types("q").ends_with(0);
    });
}

#[test]
#[ignore = "external"]
fn ctrl_c_ends_a_calling_script_or_loop() {
    under_both(|shell| {
        let run = "$WRAP sh -c \"echo runs; exec sleep 60\"";
        for line in [
            format!("bash -c '{run}; echo next'\n"),
            format!("for round in 1 2; do {run}; echo next; done\n"),
        ] {
            shell.types(&line).sees("runs");
            assert!(!shell.interrupts().ends_with(130).contains("next"));
        }
    });
}

#[test]
#[ignore = "external"]
fn ctrl_c_during_the_wait_ends_a_calling_script() {
    under_both(|shell| {
        shell.types("$WRAP sh -c 'echo holds; exec sleep 60' &\n").sees("holds");
        let before = shell.processes().len();
        shell.types("bash -c '$WRAP true; echo next'\n");
        eventually("it waits", || {
            if shell.is_leasehold {
                shell.server.waiters("k") == 1
            } else {
                shell.processes().into_iter().skip(before).any(|pid| is_named(pid, "flock"))
            }
        });
        let output = shell.interrupts().types("echo over\n").sees("over");
        assert!(!output.contains("next"), "{output:?}");
        assert_eq!(shell.server.waiters("k"), 0);
    });
}

#[test]
#[ignore = "external"]
fn ctrl_z_stops_the_job_with_its_lock_and_fg_continues_it() {
    under_both(|shell| {
        let script = "echo asks $$; read x <gate; read x; echo got $x; exit 4";
        shell.types(&format!("mkfifo gate; $WRAP sh -c '{script}'\n")).sees("asks ");
        let command: i32 = shell.sees("\r\n").parse().expect("a number");
        assert!(shell.types("\x1a").sees(PROMPT).contains("Stopped"));
        eventually("the command is stopped", || state(command) == Some('T'));
        assert_eq!(shell.server.tokens("k").len(), usize::from(shell.is_leasehold));
        // In the background, it stops again when it reads. It must not read before CONT has reached
        // the wrapper too, or that would undo the wrapper's stop.
        shell.types("bg; echo >gate; wait %1; jobs -l\n").sees("Stopped (tty input)");
        shell.sees(PROMPT);
        shell.types("fg\n");
        eventually("the command runs", || state(command) == Some('S'));
        let output = shell.types("it\n").ends_with(4);
        assert!(output.ends_with("got it\r\n") && !output.contains("leasehold:"), "{output:?}");
    });
}

#[test]
#[ignore = "external"]
fn signals_for_the_whole_job_arrive_once() {
    type Sender = fn(&mut Shell, Pid);
    let senders: [(Sender, _); 3] = [
        (|shell, _| _ = shell.interrupts(), "got 2\r\n"),
        (|_, job| kill_process_group(job, Signal::TERM).expect("it runs"), "got 15\r\n"),
        (|_, job| kill_process_group(job, Signal::HUP).expect("it runs"), "got 1\r\n"),
    ];
    for (sender, got) in senders {
        under_both(|shell| {
            let counter = shell.starts_counter();
            let wrapper = shell.processes()[0];
            sender(shell, Pid::from_raw(wrapper).expect("not 0"));
            shell.sees(got);
            // `lock` passes this on after the other, while flock has died of that.
            send(if shell.is_leasehold { wrapper } else { counter }, Signal::USR1);
            assert!(!shell.sees("done").contains("got"));
        });
    }
}

#[test]
#[ignore = "external"]
fn a_closed_terminal_ends_the_command() {
    under_both(|shell| {
        shell.types("$WRAP sh -c 'echo runs $$; exec sleep 60'\n").sees("runs ");
        let command: i32 = shell.sees("\r\n").parse().expect("a number");
        // The shell passes this on to its jobs, as it does when the terminal is closed.
        signal(&shell.terminal.child, Signal::HUP);
        shell.terminal.child.wait().expect("it ends");
        eventually("it has ended", || !is_running(command) && shell.server.tokens("k").is_empty());
    });
}

#[test]
#[ignore = "external"]
fn descriptors_and_ignored_signals_are_inherited() {
    under_both(|shell| {
        let show = "grep -E 'SigIgn|SigBlk' /proc/self/status";
        for ignored in ["HUP", "INT PIPE USR1 TSTP", "TERM QUIT TTOU"] {
            let plain = shell.types(&format!("(trap '' {ignored}; {show})\n")).ends_with(0);
            let line = format!("(trap '' {ignored}; $WRAP {show})\n");
            assert_eq!(shell.types(&line).ends_with(0), plain);
        }
        shell.types("$WRAP sh -c 'cat <&3 >&9' 3<<<through 9>copy\n").ends_with(0);
        let copy = std::fs::read_to_string(shell.dir.path().join("copy"));
        assert_eq!(copy.expect("it was written"), "through\n");
    });
}

#[test]
#[ignore = "external"]
fn an_interactive_shell_as_the_command_has_job_control() {
    under_both(|shell| {
        shell.starts_inner_shell("env PS1=inner: $WRAP bash --norc --noediting -i");
        shell.types("sh -c 'echo runs; exec sleep 60'\n").sees("runs");
        shell.interrupts().sees("inner:");
        shell.types("exit 6\n").ends_with(6);
    });
}

#[test]
#[ignore = "external"]
fn a_lost_lock_ends_a_stopped_job_and_gives_the_terminal_back() {
    if !installed(&["bash"]) {
        return;
    }
    let mut shell = Shell::start(true);
    let force = ["force-release", "k", "--reason", "test", "--now"];
    shell.types("WRAP=${WRAP/60s/6s}; $WRAP $SPECIMEN daemon group hopper\n").sees("ready");
    assert!(shell.types("\x1a").sees(PROMPT).contains("Stopped"));
    exits(&shell.server, 0, &force);
    eventually("the tree has ended", || {
        shell.processes().iter().filter(|pid| is_running(**pid)).count() == 1
    });
    assert!(shell.types("fg\n").ends_with(121).contains("the lock was lost"));

    let script = "PS1=inner: $WRAP bash --norc --noediting -i; echo asks; read x; echo got $x";
    shell.starts_inner_shell(&format!("sh -c '{script}'"));
    exits(&shell.server, 0, &force);
    shell.sees("asks");
    assert_eq!(shell.types("it\n").ends_with(0).trim(), "got it");
}

#[test]
#[ignore = "external"]
fn a_command_that_stops_alone_goes_on() {
    if installed(&["bash"]) {
        let mut shell = Shell::start(true);
        let output = shell.types("$WRAP sh -c 'kill -TSTP $$; exit 5'\n").ends_with(5);
        assert!(output.contains("so it goes on"), "{output:?}");
    }
}

#[test]
#[ignore = "external"]
fn int_for_its_group_ends_a_calling_script_without_a_terminal() {
    if !installed(&["bash", "flock"]) {
        return;
    }
    let (server, dir) = (TestServer::start(), tempfile::tempdir().expect("a directory"));
    for wrap in [&["flock", "file"][..], &[env!("CARGO_BIN_EXE_leasehold"), "lock", "k", "--"]] {
        let mut caller = Command::new("env");
        caller.args(["--default-signal=INT", "bash", "-c", "\"$@\"; exit 0", "bash"]).args(wrap);
        caller.args(["sh", "-c", "echo ready; exec sleep 60"]).current_dir(&dir);
        let mut job = Job::start(caller.env("LEASEHOLD_ENDPOINTS", server.endpoint()));
        wait_until_bash_sleeps(&job.child);
        kill_process_group(Pid::from_child(&job.child), Signal::INT).expect("it runs");
        assert_eq!(job.child.wait().expect("it ends").signal(), Some(Signal::INT.as_raw()));
    }
}
