//! Diagnostics that never block a program: a full or closed pipe or a full disk costs only messages.
//!
//! Messages pass through a bounded queue to a thread, which starts with the first message. A full
//! queue drops its oldest message, so the reason for an exit is kept. An exit waits a
//! bounded time for the queue.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, panic, ptr, thread};

use leasehold_input::show::printable;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// Messages that may wait for the thread.
const QUEUE_LEN_MAX: usize = 4096;
/// How long an exit waits for the last messages.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// A flush counts its time in steps, so that a pause of the whole process costs only one.
const STEP: Duration = Duration::from_millis(10);

/// Standard error.
pub static STDERR: LazyLock<Log> = LazyLock::new(|| Log::new(io::stderr()));
/// Standard output, for status lines. Results must wait for their reader instead.
pub static STDOUT: LazyLock<Log> = LazyLock::new(|| Log::new(io::stdout()));

/// Standard error again, for lines that other messages must not displace. See `Log::offer`.
pub static RECORD: LazyLock<Log> =
    LazyLock::new(|| Log { writing: Arc::clone(&STDERR.writing), ..Log::new(io::stderr()) });

/// Queues a line for standard error.
pub fn line(text: impl Display) {
    STDERR.send(format!("{text}\n"));
}

/// Waits for the queued messages, at most a second for each queue. Call it before the
/// process ends by a signal.
pub fn flush() {
    RECORD.wait(FLUSH_MAX);
    STDERR.wait(FLUSH_MAX);
    STDOUT.wait(FLUSH_MAX);
}

/// Makes every exit flush, and a panic omit its message rather than block. Call it first in `main`.
pub fn install() {
    extern "C" fn at_exit() {
        flush();
    }
    // SAFETY: the function uses only statics, which are never dropped.
    unsafe { libc::atexit(at_exit) };
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if STDERR.has_room() {
            report(panic);
        }
    }));
}

/// The queue of one output. As a writer for `tracing`, it escapes each event as one line.
pub struct Log {
    output: Box<dyn AsFd + Send + Sync>,
    /// Shared by the queues of one output, because a long message takes several writes.
    writing: Arc<Mutex<()>>,
    state: Mutex<State>,
    queued: Condvar,
    drained: Condvar,
}

/// See `Log::progress`.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Whether a message is queued or being written.
    pub is_busy: bool,
    /// Number of messages that the output has refused, as a full disk or a closed pipe does.
    pub failures: u64,
}

#[derive(Default)]
struct State {
    queue: VecDeque<String>,
    dropped: u64,
    failures: u64,
    has_thread: bool,
    /// Whether a message is queued or being written.
    is_busy: bool,
    /// How long callers have waited for the message that is being written.
    stalled: Duration,
}

impl Log {
    /// Creates the queue of an output.
    pub fn new(output: impl AsFd + Send + Sync + 'static) -> Self {
        let (queued, drained) = (Condvar::new(), Condvar::new());
        let (writing, state) = (Arc::default(), Mutex::default());
        Self { output: Box::new(output), writing, state, queued, drained }
    }

    /// Queues a message as it is.
    pub fn send(&'static self, message: String) {
        let mut state = self.started();
        if !state.has_thread {
            // The message may well be about the limit of processes.
            if self.has_room() {
                let start = &message.as_bytes()[..message.len().min(libc::PIPE_BUF)];
                let _ = rustix::io::write(&self.output, start);
            }
            return;
        }
        if state.queue.len() == QUEUE_LEN_MAX {
            state.queue.pop_front();
            state.dropped += 1;
        }
        self.push(&mut state, message);
    }

    /// Queues a message unless `len_max` are waiting, and returns whether it did. So the caller knows what is missing.
    #[must_use]
    pub fn offer(&'static self, message: String, len_max: usize) -> bool {
        let mut state = self.started();
        let has_room = state.has_thread && state.queue.len() < len_max;
        if has_room {
            self.push(&mut state, message);
        }
        has_room
    }

    /// Returns how far the messages have got.
    pub fn progress(&self) -> Progress {
        let state = self.state();
        Progress { is_busy: state.is_busy, failures: state.failures }
    }

    fn started(&'static self) -> MutexGuard<'static, State> {
        let mut state = self.state();
        if !state.has_thread {
            state.has_thread =
                thread::Builder::new().name("log".into()).spawn(|| self.run()).is_ok();
        }
        state
    }

    fn push(&self, state: &mut State, message: String) {
        state.queue.push_back(message);
        state.is_busy = true;
        self.queued.notify_one();
    }

    /// Waits until all messages are written. A stalled output costs this limit only once.
    pub fn wait(&self, limit: Duration) {
        let mut state = self.state();
        let mut waited = state.stalled;
        while state.is_busy && waited < limit {
            waited += STEP;
            state.stalled += STEP;
            state =
                self.drained.wait_timeout(state, STEP).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Whether a short write would succeed or fail at once.
    pub fn has_room(&self) -> bool {
        is_writable(self.output.as_fd(), Some(&Timespec::default()))
    }

    fn run(&self) {
        block_signals();
        let mut state = self.state();
        loop {
            state.stalled = Duration::ZERO;
            let Some(message) = state.queue.pop_front() else {
                state.is_busy = false;
                self.drained.notify_all();
                state = self.queued.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let dropped = mem::take(&mut state.dropped);
            drop(state);
            let writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
            if dropped > 0 {
                write(self.output.as_fd(), format!("{dropped} log lines dropped\n").as_bytes());
            }
            let is_written = write(self.output.as_fd(), message.as_bytes());
            drop(writing);
            state = self.state();
            state.failures += u64::from(!is_written);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for &'static Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        self.send(format!("{}\n", printable(&text)));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes without the standard library's lock, for which other threads would wait. Returns whether it could.
fn write(output: BorrowedFd<'_>, mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        match rustix::io::write(output, bytes) {
            Ok(written @ 1..) => bytes = &bytes[written..],
            Err(Errno::INTR | Errno::AGAIN) if is_writable(output, None) => {}
            _ => return false,
        }
    }
    true
}

fn is_writable(output: BorrowedFd<'_>, limit: Option<&Timespec>) -> bool {
    poll(&mut [PollFd::new(&output, PollFlags::OUT)], limit) == Ok(1)
}

/// Keeps this thread's writes from killing the process (SIGXFSZ) or stopping it (SIGTTOU).
fn block_signals() {
    // SAFETY: zeroes are a valid set, which outlives both calls. The old mask may be null.
    unsafe {
        let mut all = mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_costs_the_oldest_lines_and_learns_how_many() {
        const LINES: usize = 3 * QUEUE_LEN_MAX;
        let (reader, writer) = io::pipe().unwrap();
        let log: &Log = Box::leak(Box::new(Log::new(writer)));
        (0..LINES).for_each(|number| log.send(format!("{number:0500}\n")));
        log.wait(STEP);
        let (mut lines, mut next, mut written) = (BufReader::new(reader).lines(), 0, 0);
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            if let Some(count) = line.strip_suffix(" log lines dropped") {
                next += count.parse::<usize>().unwrap();
            } else {
                assert_eq!(line.parse(), Ok(next));
                (next, written) = (next + 1, written + 1);
            }
        }
        assert!((QUEUE_LEN_MAX..2 * QUEUE_LEN_MAX).contains(&written), "{written}");
    }
}
