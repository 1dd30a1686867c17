//! The witness: an idle process beside the command, which tells what signals it got.
//!
//! A signal does not say whether it was sent to one process, as `kill PID` does, or to many, as
//! `kill %1` and `systemctl stop` do. The first kind must be passed on to the command. The second
//! has reached it already, and many programs take a second TERM as the order to skip their cleanup.
//! Whoever selects processes by group, terminal, ancestry or control group hits the witness too.
//!
//! It is a shell and not this program, so that `kill $(pidof leasehold)` misses it, as it misses
//! the command. Where there is no `/bin/sh`, nothing is witnessed, and every signal is passed on.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;

use super::super::signals::PASSED_ON;
use super::link::{self, Input};

/// Prints the number of each signal, and 0 for each line that it reads. Its input ends only if the
/// keeper dies. It then kills the command's own group, if one is named, in case the supervisor has died too.
const SCRIPT: &str = r#"command=$1; shift; trap '' TSTP TTIN TTOU PIPE
for n; do trap "echo $n; got=1" $n; done
while got=; do if read -r line; then echo 0; elif [ -z "$got" ]; then break; fi; done
[ -z "$command" ] || kill -s KILL -- -$command"#;

/// See the module.
#[derive(Debug)]
pub(crate) struct Witness {
    pub(crate) pid: Pid,
    answers: Input,
    questions: OwnedWriteHalf,
    unanswered: u32,
}

impl Witness {
    pub(crate) fn start(command: Option<Pid>) -> Option<Self> {
        let (ours, theirs) = UnixStream::pair().ok()?;
        let (answers, questions) = link::split(ours).ok()?;
        let theirs = OwnedFd::from(theirs);
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", SCRIPT, "lock-witness"])
            .arg(command.map_or_default(|pid| pid.as_raw_pid().to_string()));
        shell.args(PASSED_ON.map(|signal| signal.as_raw().to_string())).env_clear();
        shell.stdin(theirs.try_clone().ok()?).stdout(theirs).stderr(Stdio::null());
        Some(Self { pid: link::spawn(&mut shell).ok()?, answers, questions, unanswered: 0 })
    }

    /// Returns the signals since the last call, as far as they are told within `patience`.
    pub(crate) async fn ask(&mut self, patience: Duration) -> Vec<Signal> {
        let mut signals = Vec::new();
        let exchange = async {
            self.questions.write_all(b"\n").await.ok()?;
            self.unanswered += 1;
            while self.unanswered > 0 {
                match self.answers.next_line().await.ok()??.parse().ok()? {
                    0 => self.unanswered -= 1,
                    number => signals.extend(Signal::from_named_raw(number)),
                }
            }
            Some(())
        };
        let _ = tokio::time::timeout(patience, exchange).await;
        signals
    }
}
