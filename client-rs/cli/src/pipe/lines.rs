//! Line-based input and output. A line that is too long is skipped, whatever its length, and a
//! partially read line is never lost.

use std::sync::Arc;
use std::time::Duration;

use leasehold_input::show::printable;
use leasehold_input::text::BOM;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Stdin};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::super::beside;
use super::super::exit::CliError;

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
    mut lines: mpsc::Receiver<Value>,
    patience: Duration,
    abandoned: Arc<Notify>,
) -> Result<(), CliError> {
    let mut out = tokio::io::stdout();
    while let Some(line) = lines.recv().await {
        let mut text = printable(&line.to_string()).into_owned();
        text.push('\n');
        while text.len() < PIECE_LEN
            && let Ok(line) = lines.try_recv()
        {
            text.push_str(&printable(&line.to_string()));
            text.push('\n');
        }
        for piece in text.as_bytes().chunks(PIECE_LEN) {
            let write = async { out.write_all(piece).await.and(out.flush().await) };
            let look = async {
                sleep(patience).await;
                while !is_input_complete() {
                    sleep(LOOK_EVERY).await;
                }
                abandoned.notify_one();
            };
            match beside(write, look).await {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
                other => other.map_err(CliError::Io)?,
            }
        }
    }
    Ok(())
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
