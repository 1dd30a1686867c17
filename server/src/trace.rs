//! The process's log: one line per event on standard error, quiet while all is well.
//!
//! Owns the format of the lines and how they are written. A core never waits for the reader of the
//! log: lines go through a bounded queue to a thread of their own; if the queue is full, they are
//! dropped and counted. `Throttle` keeps a lasting problem from filling disks.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use leasehold_input::show::printable;
use serde_json::json;
use tracing::Subscriber;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::{Targets, dynamic_filter_fn, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{MakeWriter, layer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::env::MonoTime;

/// Maximum number of lines that wait for the writing thread; further ones are dropped and counted.
const QUEUE_LEN_MAX: usize = 4096;
/// Target of the events that `access::audit` writes.
const AUDIT: &str = "audit";
/// Target of the events of the Raft engine.
const ENGINE: &str = "openraft";
/// Longest time that the end of the process waits for the last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The format of this process's log, once it has started.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether this process stops in order.
static STOPPING: AtomicBool = AtomicBool::new(false);

/// Ends the log of the Raft engine. While it stops, it reports each request that it leaves unanswered
/// as an error, although that harms nobody.
pub fn silence_engine() {
    STOPPING.store(true, Ordering::Relaxed);
}

/// Starts the log of this process. Dropping the returned guard waits until the lines are written.
pub fn start(level: &str, format: LogFormat) -> io::Result<LogGuard> {
    let (lines, guard) = Lines::start(io::stderr())?;
    FORMAT.get_or_init(|| format);
    subscriber(level, format, lines).try_init().map_err(io::Error::other)?;
    Ok(guard)
}

/// Returns the line that says why the process ends, in the format of the log. Its caller writes it to
/// standard error directly: the log's own queue might not be written any more.
pub fn last_line(why: impl Display) -> String {
    match FORMAT.get() {
        None | Some(LogFormat::Text) => format!("leaseholdd: {why}\n"),
        Some(LogFormat::Json) => {
            let mut timestamp = String::new();
            // A `String` takes everything.
            let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
            let message = why.to_string();
            let line = json!({ "timestamp": timestamp, "level": "ERROR", "message": message });
            escaped(line.to_string().as_bytes())
        }
    }
}

/// Formats events as `format` says, and those of the audit trail always as JSON with their target.
fn subscriber(level: &str, format: LogFormat, lines: Lines) -> impl Subscriber + Send + Sync {
    let log = layer().with_writer(lines.clone()).with_ansi(false).with_target(false);
    let log = match format {
        LogFormat::Text => log.boxed(),
        LogFormat::Json => log.json().flatten_event(true).boxed(),
    };
    let audit = layer().with_writer(lines).json().flatten_event(true);
    tracing_subscriber::registry()
        .with(log.with_filter(dynamic_filter_fn(|event, _| {
            let is_silenced =
                event.target().starts_with(ENGINE) && STOPPING.load(Ordering::Relaxed);
            event.target() != AUDIT && !is_silenced
        })))
        .with(audit.with_filter(filter_fn(|event| event.target() == AUDIT)))
        .with(filter(level))
}

/// Returns the log filter. Unless `level` names them, openraft is limited to errors and glommio to
/// warnings: they report every message to a dead peer and every slow task, and Leasehold reports
/// such states itself, once. The audit trail does not depend on the level of the log either.
fn filter(level: &str) -> Targets {
    let mut directives = level.to_owned();
    for (target, quiet) in [(ENGINE, "error"), ("glommio", "warn"), (AUDIT, "info")] {
        if !level.contains(target) && level != "off" {
            directives.extend([",", target, "=", quiet]);
        }
    }
    directives.parse().expect("the configuration was checked")
}

enum Message {
    Line(Vec<u8>),
    Flush(Sender<()>),
}

/// Passes finished lines to the writing thread.
#[derive(Clone)]
struct Lines {
    queue: Sender<Message>,
    dropped: Arc<AtomicU64>,
}

impl Lines {
    fn start(mut output: impl Write + Send + 'static) -> io::Result<(Self, LogGuard)> {
        let (queue, messages) = crossbeam_channel::bounded(QUEUE_LEN_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let lines = Self { queue: queue.clone(), dropped: dropped.clone() };
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || write_lines(&messages, &dropped, &mut output))?;
        Ok((lines, LogGuard { queue }))
    }
}

impl<'a> MakeWriter<'a> for Lines {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

impl Write for &Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Message::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns an event as one line in which keys and labels can hide nothing. JSON keeps its meaning.
fn escaped(event: &[u8]) -> String {
    let event = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
    format!("{}\n", printable(&event))
}

fn write_lines(messages: &Receiver<Message>, dropped: &AtomicU64, output: &mut impl Write) {
    for message in messages {
        let (result, done) = match message {
            Message::Line(line) => (output.write_all(escaped(&line).as_bytes()), None),
            Message::Flush(done) => (output.flush(), Some(done)),
        };
        let lost = dropped.swap(0, Ordering::Relaxed);
        let report = if lost == 0 { Ok(()) } else { writeln!(output, "{lost} log lines dropped") };
        // If the log cannot be written, there is nowhere to report that.
        let _ = result.and(report);
        // Dropped only now, so that a thread that waits for a flush learns that everything is
        // written.
        drop(done);
    }
}

/// Waits, when dropped, until the lines logged so far are written.
#[must_use = "dropping it at once ends the wait for the last lines"]
pub struct LogGuard {
    queue: Sender<Message>,
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        let (done, written) = crossbeam_channel::bounded(0);
        if self.queue.send_timeout(Message::Flush(done), FLUSH_TIMEOUT).is_ok() {
            // The writing thread closes this channel once all earlier lines are written.
            let _ = written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

/// Lets an event pass at most once per interval, and counts the events that it suppresses.
#[derive(Debug)]
pub struct Throttle {
    interval: Duration,
    next: Cell<MonoTime>,
    held_back: Cell<u64>,
}

impl Throttle {
    /// Creates a throttle that lets the first event pass.
    pub const fn new(interval: Duration) -> Self {
        Self { interval, next: Cell::new(MonoTime(0)), held_back: Cell::new(0) }
    }

    /// Returns `Some(n)` if the event may pass; `n` events were suppressed since the last that
    /// passed.
    pub fn pass(&self, now: MonoTime) -> Option<u64> {
        if now < self.next.get() {
            self.held_back.set(self.held_back.get() + 1);
            return None;
        }
        self.next.set(now.after(self.interval));
        Some(self.held_back.replace(0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(level: &str, events: impl FnOnce()) -> String {
        let sink = Sink::default();
        let (lines, guard) = Lines::start(sink.clone()).unwrap();
        let subscriber = subscriber(level, LogFormat::Text, lines);
        tracing::subscriber::with_default(subscriber, events);
        drop(guard);
        let bytes = sink.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn the_guard_waits_for_the_last_line_and_the_filter_holds_the_engine_back() {
        let text = logged("info", || {
            tracing::info!(shard = 3, "kept");
            tracing::debug!("too fine");
            tracing::warn!(target: "openraft::replication", "held back");
            tracing::error!(target: "openraft::core", "a fault");
        });
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert!(lines[0].contains("kept shard=3") && lines[1].contains("a fault"), "{text}");
        let text = logged("info,openraft=warn", || {
            tracing::warn!(target: "openraft::replication", "asked for");
        });
        assert!(text.contains("asked for"), "{text}");
    }

    #[test]
    fn the_audit_trail_is_json_at_every_level() {
        let text = logged("error", || {
            tracing::info!("held back");
            tracing::info!(target: AUDIT, event = "forced", key = "a\n\"b");
        });
        let line: serde_json::Value = serde_json::from_str(&text).expect(&text);
        let fields = (&line["target"], &line["event"], &line["key"]);
        assert_eq!(fields, (&"audit".into(), &"forced".into(), &"a\n\"b".into()));
    }

    #[test]
    fn a_reader_that_stops_costs_lines_and_no_waiting() {
        let sink = Sink::default();
        let guard = {
            let _stopped = sink.0.lock().unwrap();
            let (lines, guard) = Lines::start(sink.clone()).unwrap();
            for _ in 0..QUEUE_LEN_MAX + 10 {
                (&lines).write_all(b"line\n").unwrap();
            }
            guard
        };
        drop(guard);
        let text = String::from_utf8(sink.0.lock().unwrap().clone()).unwrap();
        let written = text.lines().filter(|line| *line == "line").count() as u64;
        let dropped: u64 = text
            .lines()
            .filter_map(|line| line.strip_suffix(" log lines dropped"))
            .map(|count| count.parse::<u64>().unwrap())
            .sum();
        assert_eq!(written + dropped, QUEUE_LEN_MAX as u64 + 10);
        assert!(dropped >= 9, "one line may be in the writer's hand: {dropped}");
    }

    #[test]
    fn a_throttle_passes_once_per_interval_and_counts_the_rest() {
        let throttle = Throttle::new(Duration::from_nanos(10));
        assert_eq!(throttle.pass(MonoTime(5)), Some(0));
        assert_eq!(throttle.pass(MonoTime(6)), None);
        assert_eq!(throttle.pass(MonoTime(14)), None);
        assert_eq!(throttle.pass(MonoTime(15)), Some(2));
        assert_eq!(throttle.pass(MonoTime(25)), Some(0));
    }
}
