//! How the processes of `lock` start each other, and what connects them. The standard streams
//! belong to the command, so each process gets further descriptors, named in its arguments.
//!
//! Invariant: the keeper never waits for the supervisor, which Ctrl-Z may have stopped for days.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionread};
use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::super::exit::CliError;
use super::super::signals::hand_down;
use super::Word;
use super::clock::Moment;

/// Words that can wait for a supervisor that does not read.
const BACKLOG_MAX: usize = 256;
/// So many places of the backlog are kept for the words that are said once.
const BACKLOG_RESERVED: usize = 16;

/// Lines from another process. The longest is the order; the kernel limits the length of the
/// arguments in it.
pub(super) type Input = Lines<BufReader<OwnedReadHalf>>;

/// Returns a command that runs this program in `role`, with these descriptors.
pub(super) fn itself(role: &str, descriptors: &[BorrowedFd<'_>]) -> Command {
    let name = std::env::args_os().next().unwrap_or_else(|| "leasehold".into());
    // This link leads to the running program also after its file was replaced or removed.
    let running = Path::new("/proc/self/exe");
    let mut command = Command::new(if running.exists() { running.as_os_str() } else { &name });
    command.arg0(name).arg(role).args(descriptors.iter().map(|fd| fd.as_raw_fd().to_string()));
    pass_on(&mut command, descriptors);
    command
}

/// Lets a command inherit these descriptors, and the signals that this program's caller ignored.
pub(crate) fn pass_on(command: &mut Command, descriptors: &[BorrowedFd<'_>]) {
    let numbers: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    let keep_open = move || {
        // SAFETY: the call takes plain numbers.
        let kept = numbers.iter().all(|fd| unsafe { libc::fcntl(*fd, libc::F_SETFD, 0) } == 0);
        if kept { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    // SAFETY: the closure only makes system calls, and allocates nothing.
    unsafe { hand_down(command).pre_exec(keep_open) };
}

/// Starts a child, for which the caller's `Tree` waits.
pub(super) fn spawn(command: &mut Command) -> Result<Pid, CliError> {
    let child = command.spawn().map_err(|error| {
        let text = format!("cannot start {}: {error}", command.get_program().display());
        CliError::Io(io::Error::new(error.kind(), text))
    })?;
    Ok(Pid::from_child(&child))
}

/// Takes the descriptor that the next argument names. No child inherits it.
pub(super) fn inherited(
    arguments: &mut impl Iterator<Item = OsString>,
) -> Result<OwnedFd, CliError> {
    let number = arguments.next().and_then(|number| number.to_str()?.parse::<RawFd>().ok());
    // SAFETY: the call takes plain numbers.
    let is_open = |fd: &RawFd| *fd > 2 && unsafe { libc::fcntl(*fd, libc::F_GETFD) } == 0;
    let Some(number) = number.filter(is_open) else {
        return Err(CliError::Usage("only `leasehold lock` starts this process".to_owned()));
    };
    // SAFETY: it is open, and has no owner: all that this process owns is closed on exec.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    fcntl_setfd(&descriptor, FdFlags::CLOEXEC).map_err(|error| CliError::Io(error.into()))?;
    Ok(descriptor)
}

/// Returns the two directions of a socket.
pub(super) fn split(socket: impl Into<OwnedFd>) -> io::Result<(Input, OwnedWriteHalf)> {
    let socket = std::os::unix::net::UnixStream::from(socket.into());
    socket.set_nonblocking(true)?;
    let (input, output) = UnixStream::from_std(socket)?.into_split();
    Ok((BufReader::new(input).lines(), output))
}

/// Whether a line has arrived. The runtime may report an expired timer before it notices the line.
pub(super) fn has_line(input: &mut Input) -> bool {
    let reader = input.get_ref();
    !reader.buffer().is_empty()
        || ioctl_fionread(reader.get_ref().as_ref()).is_ok_and(|bytes| bytes > 0)
}

/// The end of validity, as the keeper shares it with the supervisor. Its time on each clock is a
/// counter in the kernel, to which the keeper adds each extension. Unlike messages, extensions do not
/// pile up, so a supervisor that was stopped knows the latest at its first look.
#[derive(Debug)]
pub(super) struct Deadline {
    corrected: Counter,
    uncorrected: Counter,
}

impl Deadline {
    const LIFTED: u64 = 1 << 63;

    pub(super) fn new() -> io::Result<Self> {
        let counter = || eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        Ok(Self::over(counter()?, counter()?))
    }

    /// Uses the `descriptors` of another process.
    pub(super) fn over(corrected: OwnedFd, uncorrected: OwnedFd) -> Self {
        let counter = |shared| Counter { shared, value: 0 };
        Self { corrected: counter(corrected), uncorrected: counter(uncorrected) }
    }

    pub(super) fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.corrected.shared.as_fd(), self.uncorrected.shared.as_fd()]
    }

    /// For the keeper. If this fails, the supervisor ends the command too early, never too late.
    pub(super) fn extend(&mut self, until: Moment) {
        self.corrected.raise(until.corrected_ns);
        self.uncorrected.raise(until.uncorrected_ns);
    }

    /// For the keeper: the tree has ended, and nothing depends on the validity any more.
    pub(super) fn lift(&mut self) {
        self.corrected.raise(Self::LIFTED);
    }

    /// For the supervisor: the time that is left, or `None` if the deadline is lifted.
    pub(super) fn left(&mut self) -> Option<Duration> {
        let (corrected_ns, uncorrected_ns) = (self.corrected.read(), self.uncorrected.read());
        (corrected_ns != Self::LIFTED).then(|| Moment { corrected_ns, uncorrected_ns }.left())
    }
}

/// A number that one process raises and another reads.
#[derive(Debug)]
struct Counter {
    shared: OwnedFd,
    value: u64,
}

impl Counter {
    fn raise(&mut self, to: u64) {
        let more = to.saturating_sub(self.value);
        if more > 0 && rustix::io::write(&self.shared, &more.to_ne_bytes()).is_ok() {
            self.value = to;
        }
    }

    fn read(&mut self) -> u64 {
        let mut more = [0; 8];
        if rustix::io::read(&self.shared, &mut more).is_ok() {
            self.value += u64::from_ne_bytes(more);
        }
        self.value
    }
}

/// Lines for the supervisor; `None` is the last.
static BACKLOG: OnceLock<mpsc::Sender<Option<String>>> = OnceLock::new();

/// The task that writes the keeper's words.
pub(super) struct Outbox(JoinHandle<()>);

impl Outbox {
    pub(super) fn open(mut output: OwnedWriteHalf) -> Self {
        let (backlog, mut lines) = mpsc::channel(BACKLOG_MAX);
        BACKLOG.set(backlog).expect("a keeper has one supervisor");
        Self(tokio::spawn(async move {
            while let Some(Some(line)) = lines.recv().await {
                // A supervisor that has gone is found out by the end of the input.
                let _ = output.write_all(line.as_bytes()).await;
            }
        }))
    }

    /// Waits until all words are written.
    pub(super) async fn close(self) {
        let _ = BACKLOG.get().expect("it was opened").send(None).await;
        let _ = self.0.await;
    }
}

/// Queues a word for the supervisor. If that has not read for long, mere news is dropped.
pub(super) fn send(word: &Word) {
    let backlog = BACKLOG.get().expect("the keeper opens its outbox first");
    let is_said_once = matches!(
        word,
        Word::Held
            | Word::Lead { .. }
            | Word::Lost { .. }
            | Word::Failed { .. }
            | Word::NotDoneElsewhere
            | Word::Ending { .. }
            | Word::Exited { .. }
            | Word::GroupInterrupted
            | Word::Ended { .. }
    );
    if is_said_once || backlog.capacity() > BACKLOG_RESERVED {
        let line = serde_json::to_string(word).expect("words have no maps with odd keys");
        let _ = backlog.try_send(Some(line + "\n"));
    }
}
