//! What the verbs print: results on standard output, everything else on standard error.
//!
//! Invariant: control characters and invisible ones in keys, labels and values never reach a
//! terminal. The only ones that do are written here: colours, and what replaces a `LiveLine` or the
//! lines of a `Screen`.

use std::borrow::Cow;
use std::io::{IsTerminal, Stdout, Write, stderr, stdout};
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::Duration;

use leasehold_input::show::printable;
use leasehold_log::{STDERR, STDOUT};
use rustix::termios::tcgetwinsize;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::exit::CliError;
use super::tty;

/// How long other output waits for earlier diagnostics, so that a terminal shows both in order.
const ORDER_WAIT: Duration = Duration::from_millis(100);

/// Queues a line for standard error. It never blocks: a stalled reader costs lines instead.
pub(super) fn hint(line: &str) {
    leasehold_log::line(printable(line));
}

/// As `hint`, for a status line or an error on standard output.
pub(super) fn announce(line: &str) {
    STDOUT.send(format!("{}\n", printable(line)));
}

/// Writes a line to standard output. A reader that has gone is not an error of ours.
pub(super) fn say(line: &str) -> Result<(), CliError> {
    print(&printable(line))
}

fn print(line: &str) -> Result<(), CliError> {
    STDERR.wait(ORDER_WAIT);
    let mut out = stdout().lock();
    match writeln!(out, "{line}").and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(CliError::Io(error)),
        _ => Ok(()),
    }
}

/// How a line stands out on a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Bold,
    Green,
    Yellow,
    Red,
}

impl Style {
    const fn code(self) -> &'static str {
        match self {
            Self::Bold => "1",
            Self::Green => "32",
            Self::Yellow => "33",
            Self::Red => "1;31",
        }
    }
}

/// As `say`, in a style if standard output is a terminal that shows it.
pub(super) fn say_styled(style: Style, line: &str) -> Result<(), CliError> {
    let line = printable(line);
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    if plain || !stdout().is_terminal() || is_dumb() {
        return print(&line);
    }
    print(&format!("\u{1b}[{}m{line}\u{1b}[0m", style.code()))
}

/// Whether the terminal knows no control sequences.
fn is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|term| term == "dumb")
}

/// As `printable`, but without a copy of a text that needs no change.
pub(super) fn into_printable(text: String) -> String {
    match printable(&text) {
        Cow::Owned(escaped) => escaped,
        Cow::Borrowed(_) => text,
    }
}

/// Rows in aligned columns under a header. A listing has very many, so all cells share one text.
#[derive(Debug, Default)]
pub(super) struct Table {
    text: String,
    /// The header's come first.
    cells: Vec<Cell>,
    /// The width of each column.
    widths: Vec<usize>,
}

#[derive(Debug)]
struct Cell {
    column: usize,
    /// Where it is in the table's text.
    place: Range<usize>,
    width: usize,
}

impl Table {
    pub(super) fn new(header: &[&str]) -> Self {
        let mut table = Self { widths: vec![0; header.len()], ..Self::default() };
        table.row(header);
        table
    }

    pub(super) fn row(&mut self, cells: impl IntoIterator<Item: AsRef<str>>) {
        for (column, (widest, cell)) in self.widths.iter_mut().zip(cells).enumerate() {
            let (shown, start) = (printable(cell.as_ref()), self.text.len());
            let width = if shown.is_ascii() { shown.len() } else { shown.width() };
            self.text.push_str(&shown);
            self.cells.push(Cell { column, place: start..self.text.len(), width });
            *widest = width.max(*widest);
        }
    }

    pub(super) fn print(&self) -> Result<(), CliError> {
        let lines = self.lines();
        say_styled(Style::Bold, &lines[0])?;
        if lines.len() > 1 { print(&lines[1..].join("\n")) } else { Ok(()) }
    }

    fn lines(&self) -> Vec<String> {
        let blank = " ".repeat(self.widths.iter().map(|width| width + 2).sum());
        let line = |row: &[Cell]| {
            let mut line = String::with_capacity(blank.len());
            for cell in row {
                line.push_str(&self.text[cell.place.clone()]);
                line.push_str(&blank[..self.widths[cell.column] - cell.width + 2]);
            }
            line.truncate(line.trim_ascii_end().len());
            line
        };
        self.cells.chunk_by(|_, next| next.column > 0).map(line).collect()
    }
}

/// A line on standard error that is replaced as things change, and removed in the end. It is meant
/// for people: there is none without a terminal, nor in the background.
#[derive(Debug)]
pub(super) struct LiveLine {
    is_shown: bool,
}

impl LiveLine {
    pub(super) fn new() -> Option<Self> {
        let is_watched = stderr().is_terminal() && tty::is_foreground(stderr()) && !is_dumb();
        is_watched.then_some(Self { is_shown: false })
    }

    pub(super) fn show(&mut self, text: &str) {
        self.is_shown = true;
        replace_line(&cut(&printable(text), room(stderr()).1));
    }
}

impl Drop for LiveLine {
    fn drop(&mut self) {
        if self.is_shown {
            replace_line("");
            // A late removal would erase the output of the command that starts next.
            STDERR.wait(ORDER_WAIT);
        }
    }
}

/// Returns how many lines and columns of a terminal can be used. A line that fills the last column
/// may wrap, and the last line may scroll; then not all of it would be replaced.
fn room(terminal: impl AsFd) -> (usize, usize) {
    let size = tcgetwinsize(terminal).map_or((0, 0), |size| (size.ws_row, size.ws_col));
    let (rows, columns) = if size.0 == 0 || size.1 == 0 { (24, 80) } else { size };
    (usize::from(rows) - 1, usize::from(columns) - 1)
}

fn cut(line: &str, columns: usize) -> String {
    let mut used = 0;
    let fits = |letter: &char| {
        used += letter.width().unwrap_or(0);
        used <= columns
    };
    line.chars().take_while(fits).collect()
}

/// The whole terminal at standard output, with text that is replaced as things change.
#[derive(Debug)]
pub(super) struct Screen(Stdout);

impl Screen {
    /// Clears the terminal; `None` without one.
    pub(super) fn new() -> Option<Self> {
        let mut out = stdout();
        let is_watched = out.is_terminal() && !is_dumb();
        is_watched.then(|| {
            // An error is found by `show`.
            let _ = write!(out, "\u{1b}[2J");
            Self(out)
        })
    }

    /// Replaces everything by a line and tables, which share the room equally.
    pub(super) fn show(&self, line: &str, tables: &[Table]) -> Result<(), CliError> {
        let (rows, columns) = room(&self.0);
        let lines = [printable(line).into_owned()].into_iter();
        let share = (rows / tables.len().max(1)).saturating_sub(1);
        let part = |table: &Table| table.lines().into_iter().take(share).chain([String::new()]);
        let lines = lines.chain(tables.iter().flat_map(part)).take(rows);
        let lines = lines.map(|line| cut(&line, columns) + "\u{1b}[K\r\n");
        let text: String = lines.collect();
        let mut out = self.0.lock();
        write!(out, "\u{1b}[H{text}\u{1b}[J").and_then(|()| out.flush()).map_err(CliError::Io)
    }
}

fn replace_line(text: &str) {
    STDERR.send(format!("\r\u{1b}[K{text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_written_out_and_nothing_else() {
        assert_eq!(printable("jobs/é \\"), "jobs/é \\");
        assert_eq!(printable("a\nb\u{1b}[2J\u{7f}\u{9b}"), r"a\u000ab\u001b[2J\u007f\u009b");
        let json = serde_json::json!({ "key": "a\u{9b}\n" }).to_string();
        let read: serde_json::Value = serde_json::from_str(&printable(&json)).expect("JSON");
        assert_eq!(read["key"], "a\u{9b}\n");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["KEY", "WAITING"]);
        table.row(["jobs/é".to_owned(), "12".to_owned()]);
        table.row(["a\nb".to_owned(), String::new()]);
        assert_eq!(table.lines(), ["KEY       WAITING", "jobs/é    12", r"a\u000ab"]);
        table.row(["注文/東京証".to_owned(), "3".to_owned()]);
        assert_eq!(table.lines()[1..], ["jobs/é       12", r"a\u000ab", "注文/東京証  3"]);
        assert_eq!(cut("注文/東京", 6), "注文/");
    }
}
