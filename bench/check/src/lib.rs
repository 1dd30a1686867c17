//! The checkers, one file per guarantee. Each judges a history and nothing else.
//!
//! They must never do I/O, read a clock or depend on the order of the records, so that the
//! simulator can use them on virtual time. A reported violation is never a false alarm: if a
//! history leaves something open (an unknown outcome, a revision that the client's interface does
//! not show), the system gets the benefit of the doubt. To keep that from hiding faults, each
//! checker counts what it has really judged, and too low a count makes the run `Invalid`, not `Ok`.
//!
//! If a history contains the nodes' own logs (`history::Applied`), these are judged too. They
//! decide what the clients could not learn.

pub mod bounded;
pub mod clock;
pub mod coverage;
pub mod durable;
pub mod expiry;
pub mod fence;
pub mod fifo;
pub mod heals;
pub mod history;
mod holds;
mod late;
pub mod linear;
mod log;
pub mod majority;
pub mod modes;
pub mod mutex;
pub mod watch;

use std::fmt;

use crate::history::{FaultKind, History, Op, Outcome};

/// Number of violations that a report describes; the rest are only counted.
const VIOLATIONS_SHOWN: usize = 20;

/// What a run proves about one guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The guarantee held, and the run contained enough to show that.
    Ok,
    /// The run did not contain what it must contain to prove anything.
    Invalid,
    /// The guarantee was violated.
    Violation,
}

/// How often something was seen, and must be seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter {
    /// Its name.
    pub name: &'static str,
    /// How often it was seen.
    pub seen: u64,
    /// How often it must be seen.
    pub needed: u64,
}

/// One checker's result.
#[derive(Clone, Debug)]
pub struct Report {
    /// The guarantee, by number and name.
    pub guarantee: &'static str,
    /// Descriptions of the first violations.
    pub violations: Vec<String>,
    /// Number of all violations.
    pub violations_total: u64,
    /// What was judged.
    pub coverage: Vec<Counter>,
    /// Additional figures for the reader.
    pub figures: Vec<(&'static str, String)>,
}

impl Report {
    fn new(guarantee: &'static str) -> Self {
        Self {
            guarantee,
            violations: Vec::new(),
            violations_total: 0,
            coverage: Vec::new(),
            figures: Vec::new(),
        }
    }

    fn violation(&mut self, text: String) {
        self.violations_total += 1;
        if self.violations.len() < VIOLATIONS_SHOWN {
            self.violations.push(text);
        }
    }

    fn cover(&mut self, name: &'static str, seen: u64, needed: u64) {
        self.coverage.push(Counter { name, seen, needed });
    }

    fn figure(&mut self, name: &'static str, value: String) {
        self.figures.push((name, value));
    }

    /// Returns the verdict; a violation outweighs missing coverage.
    pub fn verdict(&self) -> Verdict {
        if self.violations_total > 0 {
            Verdict::Violation
        } else if self.coverage.iter().any(|counter| counter.seen < counter.needed) {
            Verdict::Invalid
        } else {
            Verdict::Ok
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<14} {:?}:", self.guarantee, self.verdict())?;
        for counter in &self.coverage {
            write!(f, " {}={}", counter.name, counter.seen)?;
            if counter.seen < counter.needed {
                write!(f, " (needs {})", counter.needed)?;
            }
        }
        for (name, value) in &self.figures {
            write!(f, " {name}={value}")?;
        }
        for text in &self.violations {
            write!(f, "\n    {text}")?;
        }
        let hidden = self.violations_total.saturating_sub(self.violations.len() as u64);
        if hidden > 0 { write!(f, "\n    and {hidden} more") } else { Ok(()) }
    }
}

/// How much a run must contain before its verdict counts. The default demands nothing.
#[derive(Clone, Debug, Default)]
pub struct Needs {
    /// Pairs of successive holds of a key whose sure intervals were compared (G1).
    pub handovers: u64,
    /// Grants whose tokens were compared (G2).
    pub tokens: u64,
    /// Writes that a store refused for their token (G2).
    pub stale_refused: u64,
    /// Holds that were passed on because their lease expired (G3).
    pub expiries: u64,
    /// Losses that were compared with the last renewal (G3).
    pub losses: u64,
    /// Grants of waiters whose place in the queue is known (G4).
    pub queued_grants: u64,
    /// Acknowledged changes compared with the final state (G5).
    pub acked: u64,
    /// Operations whose revisions were compared (G7).
    pub ordered: u64,
    /// Linearizable reads that were compared (G7).
    pub reads: u64,
    /// Nodes whose digests agree at the end (G5).
    pub nodes: u64,
    /// Grants of the nodes' own logs that were judged (G1, G2, G4, G5, G7).
    pub logged: u64,
    /// Calls that each shard served after the last fault was lifted (G8).
    pub served: u64,
    /// The longest time from then to the first success, in milliseconds (G8); 0 for any.
    pub heal_ms_max: u64,
    /// Peaks that were compared with their limits (G9).
    pub peaks: u64,
    /// How much the rates of two clocks of the run may differ, in parts per million (G3).
    pub rate_ppm: u64,
    /// Requests that were sent more than once (G5).
    pub retries: u64,
    /// Time limits while a majority can communicate (G10).
    pub allowance: majority::Allowance,
    /// Calls that had to be answered because a majority could communicate (G10).
    pub followed_calls: u64,
    /// Waiters that were granted a key while a majority could communicate (G10).
    pub followed_waits: u64,
    /// Holds that had to survive because a majority could communicate (G10).
    pub followed_holds: u64,
    /// How many of these calls, waiters and holds while some voter was dead or cut off.
    pub followed_reduced: u64,
    /// Faults that must have happened.
    pub faults: Vec<(FaultKind, u64)>,
}

impl Needs {
    /// Requirements for a saved history of unknown origin: something to judge for each guarantee of
    /// which it has records.
    pub fn of(history: &History) -> Self {
        let any = |found: bool| u64::from(found);
        let granted = |op: &Op| matches!(op.outcome, Outcome::Granted { .. });
        let read = |op: &Op| matches!(op.outcome, Outcome::Read { stale: false, .. });
        let grants = any(history.ops().any(granted));
        Self {
            handovers: grants,
            tokens: grants,
            losses: any(history.losses().next().is_some()),
            queued_grants: any(history.ops().any(|op| op.queued.is_some())),
            acked: any(history.finals().next().is_some()),
            reads: any(history.ops().any(read)),
            logged: any(history.applied().next().is_some()),
            served: any(history.faults().any(|fault| fault.kind == FaultKind::Healed)),
            peaks: any(history.peaks().next().is_some()),
            followed_calls: any(history.reaches().next().is_some()),
            ..Self::default()
        }
    }
}

/// Returns every checker's report on one history.
pub fn all(history: &History, needs: &Needs) -> Vec<Report> {
    vec![
        mutex::check(history, needs),
        fence::check(history, needs),
        expiry::check(history, needs),
        fifo::check(history, needs),
        durable::check(history, needs),
        linear::check(history, needs),
        heals::check(history, needs),
        bounded::check(history, needs),
        majority::check(history, needs),
        coverage::check(history, needs),
    ]
}

/// Formats the reports as text, one per line.
pub fn text(reports: &[Report]) -> String {
    let lines: Vec<String> = reports.iter().map(|report| format!("{report}\n")).collect();
    lines.concat()
}

/// Returns the worst verdict of these reports; `Invalid` if nothing at all was judged.
pub fn worst(reports: &[Report]) -> Verdict {
    let judged = reports.iter().flat_map(|report| &report.coverage).any(|count| count.seen > 0);
    let least = if judged { Verdict::Ok } else { Verdict::Invalid };
    reports.iter().map(Report::verdict).fold(least, Verdict::max)
}

#[cfg(test)]
pub(crate) mod build;
#[cfg(test)]
mod search;

#[cfg(test)]
mod tests {
    use super::build::{Run, S};
    use super::*;
    use crate::history::{Peak, Record};

    #[test]
    fn a_run_without_what_it_needs_is_invalid() {
        let reports = all(&History::default(), &Needs { handovers: 1, ..Needs::default() });
        assert_eq!(worst(&reports), Verdict::Invalid);
        assert!(reports[0].to_string().contains("needs 1"), "{}", reports[0]);
    }

    #[test]
    fn no_report_and_no_record_prove_nothing() {
        assert_eq!(worst(&[]), Verdict::Invalid);
        let nothing = History::default();
        assert_eq!(worst(&all(&nothing, &Needs::of(&nothing))), Verdict::Invalid);
    }

    #[test]
    fn a_kept_history_needs_something_to_judge_of_all_that_it_has_records_of() {
        let verdict = |run: &Run| worst(&all(&run.history(), &Needs::of(&run.history())));
        let mut run = Run::new();
        run.renew(1, 10 * S, S, S);
        run.grant(1, "k", 5, S, 2 * S);
        run.release(1, "k", 5, 3 * S, 4 * S);
        assert_eq!(verdict(&run), Verdict::Invalid, "nobody followed");
        run.renew(2, 10 * S, 4 * S, 4 * S);
        run.grant(2, "k", 6, 4 * S, 5 * S);
        assert_eq!(verdict(&run), Verdict::Ok);
        run.record(Record::Peak(Peak { node: 1, name: "waits".into(), seen: 0, limit: 5 }));
        assert_eq!(verdict(&run), Verdict::Invalid, "it was never used");
    }

    #[test]
    fn violations_outweigh_missing_coverage_and_are_bounded() {
        let mut report = Report::new("G0 test");
        report.cover("things", 0, 1);
        for n in 0..50 {
            report.violation(format!("number {n}"));
        }
        assert_eq!(report.verdict(), Verdict::Violation);
        assert_eq!(report.violations.len(), VIOLATIONS_SHOWN);
        assert!(report.to_string().ends_with("and 30 more"), "{report}");
    }
}
