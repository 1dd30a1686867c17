//! The counts that `make instructions` must not exceed. Lower them with each gain.
//!
//! They are for x86-64 and the Rust version of `Cargo.toml`.

use super::{Counts, Instructions, Load};
use crate::page::number;

/// A count fails if it exceeds its record by this factor.
const TOLERANCE: f64 = 1.05;

const fn record_of(load: Load) -> Counts {
    match load {
        Load::Alone => {
            Counts { leader: 134_300.0, follower: 65_600.0, rust: 15_400.0, c: 21_700.0 }
        }
        Load::Tls => Counts { leader: 154_100.0, follower: 73_100.0, rust: 22_200.0, c: 27_700.0 },
        Load::Pipelined => {
            Counts { leader: 12_600.0, follower: 5_100.0, rust: 11_700.0, c: 14_800.0 }
        }
        Load::Connections => {
            Counts { leader: 17_300.0, follower: 5_800.0, rust: 16_400.0, c: 22_500.0 }
        }
    }
}

impl Instructions {
    /// Describes each count that is too far above its record.
    pub(super) fn regressions(&self) -> Vec<String> {
        let counts = self.counts.by_program().into_iter().zip(record_of(self.load).by_program());
        let describe = |(program, (count, record))| {
            let (count, record) = (number(count), number(record));
            format!(
                "{program}, {}: {count} instructions, and the record is {record}",
                self.load.name()
            )
        };
        Counts::PROGRAMS
            .into_iter()
            .zip(counts)
            .filter(|(_, (count, record))| count.is_nan() || *count > record * TOLERANCE)
            .map(describe)
            .collect()
    }

    /// Keeps the lower count of each program. Timers and smaller batches add instructions on a busy machine,
    /// but a regression shows in every attempt.
    pub(super) fn keep_lower(&mut self, attempt: &Self) {
        assert_eq!(self.load, attempt.load, "attempts repeat a load");
        self.counts = Counts {
            leader: self.counts.leader.min(attempt.counts.leader),
            follower: self.counts.follower.min(attempt.counts.follower),
            rust: self.counts.rust.min(attempt.counts.rust),
            c: self.counts.c.min(attempt.counts.c),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The record, with the count of one program multiplied.
    fn attempt(load: Load, program: usize, factor: f64) -> Instructions {
        let mut counts = record_of(load).by_program();
        counts[program] *= factor;
        let [leader, follower, rust, c] = counts;
        let counts = Counts { leader, follower, rust, c };
        Instructions { load, counts, counted_batch: 1.0, usual_batch: 1.0 }
    }

    #[test]
    fn each_count_fails_beyond_the_tolerance_and_so_does_a_missing_one() {
        for load in Load::ALL {
            for (program, name) in Counts::PROGRAMS.into_iter().enumerate() {
                assert_eq!(attempt(load, program, 1.04).regressions(), [""; 0]);
                for factor in [1.06, f64::NAN] {
                    let regressions = attempt(load, program, factor).regressions();
                    assert_eq!(regressions.len(), 1);
                    assert!(regressions[0].starts_with(name), "{regressions:?}");
                }
            }
        }
    }

    #[test]
    fn only_a_rise_in_every_attempt_fails() {
        let mut result = attempt(Load::Alone, 0, 1.1);
        result.keep_lower(&attempt(Load::Alone, 0, 1.2));
        assert_eq!(result.regressions().len(), 1);
        result.keep_lower(&attempt(Load::Alone, 1, 1.2));
        assert_eq!(result.regressions(), [""; 0]);
    }
}
