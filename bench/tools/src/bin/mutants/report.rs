//! The results, stored in `target/mutants/results.json` and shown in
//! `docs/contributing/MUTANTS.md`.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::patches::Fault;

const BEGIN: &str = "<!-- mutants: written by `make mutants` -->";
const END: &str = "<!-- mutants: end -->";

/// The result for one fault.
#[derive(Serialize, Deserialize)]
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
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Findings(BTreeMap<String, Finding>);

impl Findings {
    /// Loads the results of earlier runs.
    pub(crate) fn load(target: &Path) -> io::Result<Self> {
        match std::fs::read(target.join("results.json")) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn save(&self, target: &Path) -> io::Result<()> {
        std::fs::write(target.join("results.json"), serde_json::to_vec_pretty(self)?)
    }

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

    /// Replaces the part of the page between the markers.
    pub(crate) fn write_report(&self, root: &Path, faults: &[Fault]) -> io::Result<()> {
        let path = root.join("docs/contributing/MUTANTS.md");
        let text = std::fs::read_to_string(&path)?;
        let missing = || io::Error::other("docs/contributing/MUTANTS.md has no markers");
        let (before, rest) = text.split_once(BEGIN).ok_or_else(missing)?;
        let (_, after) = rest.split_once(END).ok_or_else(missing)?;
        std::fs::write(&path, format!("{before}{BEGIN}\n{}{END}{after}", self.table(faults)))
    }

    fn table(&self, faults: &[Fault]) -> String {
        let mut table = format!("\n{}\n\n", self.summary(faults));
        table.push_str("| fault | breaks | program | caught by | after |\n|---|---|---|---|---|\n");
        for Fault { name, rule, breaks, program } in faults {
            let result = match self.0.get(name) {
                None => "not tried |".to_owned(),
                Some(Finding::Caught { test, seconds }) => format!("`{test}` | {seconds:.1} s"),
                Some(Finding::Missed) => "**nobody** |".to_owned(),
                Some(Finding::Invalid { .. }) => "**INVALID** |".to_owned(),
            };
            let program = format!("{} {}", program.package, program.target);
            let program = program.trim_start_matches("leasehold-");
            let _ = writeln!(table, "| `{name}` | {rule}: {breaks} | {program} | {result} |");
        }
        table.push('\n');
        table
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
