//! Line-based input and output. A line that is too long is skipped, whatever its length, and a
//! partially read line is never lost.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_input::show::printable;
use leasehold_input::text::BOM;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Stdin};
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::super::beside;
use super::super::exit::CliError;
use super::super::output::into_printable;

/// Longest line of input, in bytes.
pub(super) const LINE_LEN_MAX: u64 = 64 * 1024;
/// Bytes that are written at a time. A caller that reads no such piece is not reading.
const PIECE_LEN: usize = 4096;
/// Interval between two looks at the input while the output is blocked.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Writes lines until all senders are dropped. A closed standard output is not an error.
///
/// While the output is blocked, the input is not read, and so nobody would come to its end. So this
/// notifies `abandoned` if the output has been blocked for `patience` and the input was closed.
pub(super) async fn write(
    mut lines: mpsc::Receiver<String>,
    patience: Duration,
    abandoned: Arc<Notify>,
) -> Result<(), CliError> {
    while let Some(line) = lines.recv().await {
        let mut text = into_printable(line) + "\n";
        while text.len() < PIECE_LEN
            && let Ok(line) = lines.try_recv()
        {
            text.extend([&printable(&line), "\n"]);
        }
        let has_moved = Arc::new(AtomicBool::new(false));
        let moving = Arc::clone(&has_moved);
        let write = spawn_blocking(move || write_pieces(&text, &moving));
        let look = async {
            let mut blocked = Duration::ZERO;
            while blocked < patience || !is_input_complete() {
                sleep(LOOK_EVERY).await;
                let has_moved = has_moved.swap(false, Ordering::Relaxed);
                blocked = if has_moved { Duration::ZERO } else { blocked + LOOK_EVERY };
            }
            abandoned.notify_one();
        };
        match beside(write, look).await.unwrap_or_else(|error| Err(error.into())) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
            other => other.map_err(CliError::Io)?,
        }
    }
    Ok(())
}

fn write_pieces(text: &str, has_moved: &AtomicBool) -> std::io::Result<()> {
    let mut out = std::io::stdout();
    text.as_bytes().chunks(PIECE_LEN).try_for_each(|piece| {
        has_moved.store(true, Ordering::Relaxed);
        out.write_all(piece).and_then(|()| out.flush())
    })
}

/// Returns whether the input was closed by its writers, however much of it is unread.
pub(super) fn is_input_complete() -> bool {
    let input = std::io::stdin();
    // Hang-ups and errors are reported without being asked for.
    let mut closed = [PollFd::new(&input, PollFlags::RDHUP)];
    poll(&mut closed, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Whether a line has nothing but blanks, after a byte order mark or without one.
pub(super) fn is_blank(line: &[u8]) -> bool {
    line.strip_prefix(BOM).unwrap_or(line).trim_ascii().is_empty()
}

/// One line of input.
pub(super) enum Line {
    Text(Vec<u8>),
    TooLong,
    End,
}

/// Reads lines. A partially read line is kept when the future of `next` is dropped.
#[derive(Default)]
pub(super) struct LineReader {
    partial: Vec<u8>,
    skipping: bool,
    has_ended: bool,
}

impl LineReader {
    /// Whether `next` has returned the end.
    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) async fn next(&mut self, input: &mut BufReader<Stdin>) -> std::io::Result<Line> {
        loop {
            let room = LINE_LEN_MAX + 1 - self.partial.len() as u64;
            let read = (&mut *input).take(room).read_until(b'\n', &mut self.partial).await?;
            let complete = self.partial.last() == Some(&b'\n');
            if (complete || read == 0) && std::mem::take(&mut self.skipping) {
                self.partial.clear();
                return Ok(Line::TooLong);
            }
            if complete || read == 0 && !self.partial.is_empty() {
                return Ok(Line::Text(std::mem::take(&mut self.partial)));
            }
            if read == 0 {
                self.has_ended = true;
                return Ok(Line::End);
            }
            if self.partial.len() as u64 > LINE_LEN_MAX {
                self.skipping = true;
                self.partial.clear();
            }
        }
    }
}
