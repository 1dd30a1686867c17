//! The controlling terminal.

use std::fs::File;
use std::io::{stderr, stdin, stdout};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, test_kill_process_group};
use rustix::termios::{tcgetpgrp, tcgetsid, tcsetpgrp};

use super::signals;
use super::tree::Group;

/// Whether this process is in the foreground of a terminal, or that terminal controls none.
pub(super) fn is_foreground(terminal: impl AsFd) -> bool {
    tcgetpgrp(terminal).map_or(true, is_our_group)
}

fn is_our_group(group: Pid) -> bool {
    Group::of(getpid()).is_some_and(|ours| ours.id == group.as_raw_pid())
}

/// Opens the controlling terminal, if there is one, wherever the standard streams lead.
pub(super) fn controlling() -> Option<OwnedFd> {
    let named = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/tty");
    named.map(OwnedFd::from).ok().or_else(|| {
        let streams = (stdin(), stdout(), stderr());
        let streams = [streams.0.as_fd(), streams.1.as_fd(), streams.2.as_fd()];
        streams.into_iter().find(|stream| tcgetsid(stream).is_ok())?.try_clone_to_owned().ok()
    })
}

/// The place of this process in a terminal's foreground. A command such as a shell takes it, and
/// cannot give it back if it is killed. Dropping this value takes it back then.
#[derive(Debug)]
pub(super) struct Foreground {
    terminal: OwnedFd,
    ours: Pid,
}

impl Foreground {
    /// Returns `None` without a terminal, and in the background.
    pub(super) fn remember() -> Option<Self> {
        let terminal = controlling()?;
        let ours = tcgetpgrp(&terminal).ok().filter(|group| is_our_group(*group))?;
        Some(Self { terminal, ours })
    }
}

impl Drop for Foreground {
    fn drop(&mut self) {
        let is_empty = |group| test_kill_process_group(group) == Err(Errno::SRCH);
        if tcgetpgrp(&self.terminal).is_ok_and(is_empty) {
            // It would stop a process that takes the terminal from the background.
            signals::ignore(Signal::TTOU);
            // If the terminal is closed, there is nothing to restore.
            let _ = tcsetpgrp(&self.terminal, self.ours);
        }
    }
}
