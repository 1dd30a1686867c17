//! The results of a run, as they are printed.

use std::collections::BTreeMap;
use std::fmt;

use crate::patches::Fault;

/// The result for one fault.
pub(crate) enum Finding {
    /// This test failed, after this time.
    Caught { test: String, seconds: f64 },
    /// The test passed in spite of the fault.
    Missed,
    /// The attempt proves nothing.
    Invalid { why: String },
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught { test, seconds } => write!(f, "failed after {seconds:.1} s: {test}"),
            Self::Missed => f.write_str("NOT CAUGHT"),
            Self::Invalid { why } => write!(f, "INVALID: {why}"),
        }
    }
}

/// The results for all faults.
#[derive(Default)]
pub(crate) struct Findings(BTreeMap<String, Finding>);

impl Findings {
    pub(crate) fn put(&mut self, fault: &Fault, finding: Finding) {
        self.0.insert(fault.name.clone(), finding);
    }

    pub(crate) fn summary(&self, faults: &[Fault]) -> Summary {
        let found = faults.iter().filter_map(|fault| self.0.get(&fault.name));
        let mut summary = Summary { planted: faults.len(), caught: 0, missed: 0, invalid: 0 };
        for finding in found {
            match finding {
                Finding::Caught { .. } => summary.caught += 1,
                Finding::Missed => summary.missed += 1,
                Finding::Invalid { .. } => summary.invalid += 1,
            }
        }
        summary
    }
}

/// The totals.
pub(crate) struct Summary {
    planted: usize,
    caught: usize,
    missed: usize,
    invalid: usize,
}

impl Summary {
    pub(crate) fn exit_code(&self) -> u8 {
        if self.invalid > 0 { 2 } else { u8::from(self.missed > 0) }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { planted, caught, missed, invalid } = self;
        let tried = caught + missed + invalid;
        write!(f, "{planted} faults, {tried} tried: ")?;
        write!(f, "{caught} caught, {missed} not caught, {invalid} invalid.")
    }
}
