//! Signals that end a verb, for verbs that must release something first.

use std::future::poll_fn;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker};

use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{self, SignalKind, signal};

use super::exit::CliError;

/// The signals that ask a program to stop.
pub(super) const ENDING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::QUIT, Signal::HUP];
/// The signals that `lock` passes on to its command.
pub(super) const PASSED_ON: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::QUIT, Signal::HUP, Signal::USR1, Signal::USR2];

/// One bit for each signal that last came from a terminal's keyboard.
static TYPED: AtomicU32 = AtomicU32::new(0);
/// Whether an INT has reached the caller of this program too.
static CALLER_INTERRUPTED: AtomicBool = AtomicBool::new(false);
static PIPE_WAS_IGNORED: AtomicBool = AtomicBool::new(false);

/// Runs before Rust's runtime, which ignores SIGPIPE and forgets what it was.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = {
    extern "C" fn remember_pipe() {
        PIPE_WAS_IGNORED.store(is_ignored(Signal::PIPE), Ordering::Relaxed);
    }
    remember_pipe
};

/// Caught signals. Once this value exists, they no longer end the process by default.
///
/// Signals that were ignored when the program started stay ignored, here and in its commands, as
/// `nohup` and the background jobs of a shell require.
pub(super) struct Signals {
    caught: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Catches [`ENDING`].
    pub(super) fn new() -> Result<Self, CliError> {
        Self::of(&ENDING)
    }

    pub(super) fn of(names: &[Signal]) -> Result<Self, CliError> {
        let wanted = names.iter().copied().filter(|name| !is_ignored(*name));
        let caught = wanted.map(|name| Ok((name, catch(name)?)));
        Ok(Self { caught: caught.collect::<Result<_, _>>().map_err(CliError::Io)? })
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| self.poll(context).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Returns a signal that has arrived, without waiting.
    pub(super) fn try_next(&mut self) -> Option<Signal> {
        self.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Option<Signal> {
        let mut caught = self.caught.iter_mut();
        caught.find_map(|(name, signal)| signal.poll_recv(context).is_ready().then_some(*name))
    }
}

fn catch(name: Signal) -> io::Result<unix::Signal> {
    let note_origin = move |info: &libc::siginfo_t| {
        if info.si_code == libc::SI_KERNEL {
            TYPED.fetch_or(1 << name.as_raw(), Ordering::Relaxed);
            CALLER_INTERRUPTED.fetch_or(name == Signal::INT, Ordering::Relaxed);
        } else {
            TYPED.fetch_and(!(1 << name.as_raw()), Ordering::Relaxed);
        }
    };
    if matches!(name, Signal::INT | Signal::QUIT) {
        // SAFETY: the action only changes atomic values, which is allowed in a signal's context.
        unsafe { signal_hook_registry::register_sigaction(name.as_raw(), note_origin) }?;
    }
    signal(SignalKind::from_raw(name.as_raw()))
}

fn is_ignored(signal: Signal) -> bool {
    // SAFETY: zeroes are a valid `sigaction`, and without a new action the call only fills it in.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal.as_raw(), std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

pub(super) fn ignore(signal: Signal) {
    // SAFETY: SIG_IGN installs no handler, so no code of ours ever runs in a signal's context.
    unsafe { libc::signal(signal.as_raw(), libc::SIG_IGN) };
}

/// Tells of children that end, stop or continue.
pub(super) fn of_children() -> Result<unix::Signal, CliError> {
    signal(SignalKind::child()).map_err(CliError::Io)
}

/// Makes a command start with the ignored signals with which this program started.
pub(super) fn hand_down(command: &mut Command) -> &mut Command {
    let restore = || {
        if PIPE_WAS_IGNORED.load(Ordering::Relaxed) {
            ignore(Signal::PIPE);
        }
        Ok(())
    };
    // SAFETY: the closure makes one system call at most, and allocates nothing.
    unsafe { command.pre_exec(restore) }
}

/// Whether this signal last came from Ctrl-C or Ctrl-\, which reach a whole process group.
pub(super) fn was_typed(signal: Signal) -> bool {
    TYPED.load(Ordering::Relaxed) >> signal.as_raw() & 1 == 1
}

/// Records that an INT which was not typed has reached the caller of this program too.
pub(super) fn note_interrupted_caller() {
    CALLER_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// The exit code that a shell reports for a program ended by this signal.
pub(super) fn ended_by(signal: Signal) -> ExitCode {
    ExitCode::from(128 + signal.as_raw() as u8)
}

/// Dies of INT if `code` stands for that, and the caller was interrupted too. A shell reports the
/// same code for both, but it goes on with its script after a program that merely exits.
pub(super) fn die_if_interrupted(code: ExitCode) {
    if code == ended_by(Signal::INT) && CALLER_INTERRUPTED.load(Ordering::Relaxed) {
        die_of(Signal::INT);
    }
}

/// Lets a signal that was caught end the process after all. The first process of a container survives this.
pub(super) fn die_of(signal: Signal) {
    // SAFETY: SIG_DFL installs no handler.
    unsafe { libc::signal(signal.as_raw(), libc::SIG_DFL) };
    let _ = kill_process(getpid(), signal);
}
