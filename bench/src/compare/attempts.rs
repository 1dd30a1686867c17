//! Repeats an open loop during which the whole machine paused, because its p99 would be the host's.

use std::io;

use crate::load::Outcome;

/// A tenth of the target for the p99. On a quiet host, the sleeper wakes within 0.2 ms.
const SLEEPER_P99_MAX_MS: f64 = 2.0;

/// Returns the first run whose sleeper was on time, or else the one whose sleeper was least late.
/// The load's own latency never decides, and a run with errors always counts.
pub(crate) fn least_disturbed(
    attempts: u8,
    mut run: impl FnMut() -> io::Result<Outcome>,
) -> io::Result<Outcome> {
    let mut kept = run()?;
    for _ in 1..attempts {
        let late_ms = kept.sleeper_p99_ms();
        if late_ms > SLEEPER_P99_MAX_MS && kept.errors.is_empty() {
            eprintln!("    the sleeper was {late_ms:.1} ms late: repeating the run");
            let next = run()?;
            if next.sleeper_p99_ms() < late_ms || !next.errors.is_empty() {
                kept = next;
            }
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::Case;
    use crate::load::Record;
    use crate::stats::Summary;
    use crate::usage::Used;

    fn late(ms: Option<f64>) -> Outcome {
        let sleeper = ms.map(|ms| Summary { p99_us: ms * 1e3, ..Summary::default() });
        let outcome = Outcome::new(Case::Steady.plan(1), Record::default(), 0, Used::default());
        Outcome { sleeper, ..outcome }
    }

    /// Returns the position of the run that counts.
    fn chosen(runs: [Outcome; 3]) -> u64 {
        let mut runs = (0..).zip(runs).map(|(operations, run)| Outcome { operations, ..run });
        least_disturbed(3, || Ok(runs.next().expect("three attempts"))).expect("a run").operations
    }

    #[test]
    fn a_late_sleeper_repeats_a_run_but_hides_no_error() {
        assert_eq!(chosen([8.0, 1.0, 0.1].map(Some).map(late)), 1);
        assert_eq!(chosen([8.0, 3.0, 9.0].map(Some).map(late)), 1);
        assert_eq!(chosen([None, Some(0.1), Some(0.1)].map(late)), 0);
        let mut runs = [8.0, 9.0, 0.1].map(Some).map(late);
        runs[1].errors.insert("election".to_owned(), 1);
        assert_eq!(chosen(runs), 1);
    }
}
