//! The report for a failed seed: faults, crashes, elections and the events of the keys concerned,
//! in simulated time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write as _;

use leasehold_sim_env::rt::SimWorld;

use crate::ledger::Ledger;

/// Maximum number of stored lines; a run stays far below it.
const LINES_MAX: usize = 100_000;

/// Maximum number of printed lines; the file has all of them.
const PRINTED_MAX: usize = 160;

/// Time before and after a violation for which lines are printed.
const AROUND_NS: u64 = 3_000_000_000;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Timeline {
    lines: RefCell<Vec<(u64, String)>>,
    /// Whether each line is printed at once.
    live: bool,
}

impl Timeline {
    /// Creates a timeline. If `LEASEHOLD_SIM_LIVE` is set, it prints each line at once, for runs
    /// that do not end.
    pub(crate) fn new() -> Self {
        let live = std::env::var_os("LEASEHOLD_SIM_LIVE").is_some();
        Self { lines: RefCell::default(), live }
    }

    /// Records something that happened now.
    pub(crate) fn note(&self, text: String) {
        if self.live {
            println!("{}", timed(SimWorld::current().now_ns(), &text));
        }
        let mut lines = self.lines.borrow_mut();
        if lines.len() < LINES_MAX {
            lines.push((SimWorld::current().now_ns(), text));
        }
    }

    /// Writes all lines into a file in the build directory, and prints those related to the
    /// violations.
    pub(crate) fn show(&self, seed: u64, ledger: &Ledger, violations: &[String]) {
        let mut lines = self.lines.borrow().clone();
        for shard in ledger.shards() {
            let log = ledger.shard(shard);
            for event in log.events() {
                let at_ns = log.applied_ns(event.revision.0).expect("it was applied");
                let text = readable(&format!("{:?}", event.kind));
                lines.push((at_ns, format!("shard {shard} rev {}: {text}", event.revision.0)));
            }
        }
        lines.sort_by_key(|(at_ns, _)| *at_ns);
        write_file(seed, &lines);
        let violations: Vec<_> = violations.iter().map(|text| readable(text)).collect();
        print_around(&lines, &keys_in(&violations), times_in(&violations));
    }
}

fn write_file(seed: u64, lines: &[(u64, String)]) {
    let mut text = String::new();
    for (at_ns, line) in lines {
        let _ = writeln!(text, "{}", timed(*at_ns, line));
    }
    let path = format!("{}/sim-seed-{seed}.txt", env!("CARGO_TARGET_TMPDIR"));
    match std::fs::write(&path, text) {
        Ok(()) => println!("seed {seed}: the whole timeline is in {path}"),
        Err(error) => println!("seed {seed}: {path}: {error}"),
    }
}

fn timed(at_ns: u64, line: &str) -> String {
    format!("{:>12.3} ms  {line}", at_ns as f64 / 1e6)
}

/// Prints the lines that do not concern other keys, and only those near the given times if there
/// are any.
fn print_around(lines: &[(u64, String)], keys: &BTreeSet<String>, times: Option<(u64, u64)>) {
    let near = |at_ns: u64| {
        times.is_none_or(|(from_ns, to_ns)| {
            (from_ns.saturating_sub(AROUND_NS)..=to_ns + AROUND_NS).contains(&at_ns)
        })
    };
    let about = |line: &str| {
        let named = keys_in(&[line.to_owned()]);
        keys.is_empty() || named.is_empty() || !named.is_disjoint(keys)
    };
    let chosen: Vec<_> = lines.iter().filter(|(at_ns, line)| near(*at_ns) && about(line)).collect();
    let skipped = chosen.len().saturating_sub(PRINTED_MAX);
    if skipped > 0 {
        println!("  ({skipped} earlier lines only in the file)");
    }
    for (at_ns, line) in &chosen[skipped..] {
        println!("  {}", timed(*at_ns, line));
    }
}

/// Returns the keys named in texts.
fn keys_in(texts: &[String]) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for text in texts {
        for rest in text.split("key/").skip(1) {
            keys.insert(rest.chars().take_while(char::is_ascii_digit).collect());
        }
    }
    keys
}

/// Returns the first and the last of the times in texts like `known_ns: 123`.
fn times_in(texts: &[String]) -> Option<(u64, u64)> {
    let times = texts.iter().flat_map(|text| text.split("_ns: ").skip(1)).filter_map(|rest| {
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits.parse::<u64>().ok().filter(|at_ns| *at_ns > 0)
    });
    let times: Vec<u64> = times.collect();
    Some((*times.iter().min()?, *times.iter().max()?))
}

/// Returns the text with lists of printable bytes shown as strings.
fn readable(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, list)) = rest.split_once('[') {
        out.push_str(before);
        let Some((inside, after)) = list.split_once(']') else {
            out.push('[');
            out.push_str(list);
            return out;
        };
        let bytes: Option<Vec<u8>> = inside.split(", ").map(|byte| byte.parse().ok()).collect();
        let word = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        match word.filter(|word| word.chars().all(|c| c.is_ascii_graphic())) {
            Some(word) => out.push_str(&word),
            None => {
                let _ = write!(out, "[{inside}]");
            }
        }
        rest = after;
    }
    out.push_str(rest);
    out
}
