//! Runs `leaseholdd doctor`, and reads its report.

use std::process::Command;

use serde_json::Value;

/// Returns the doctor for the node that `start` would start. `flags` replace those of their names.
pub fn instead_of(start: &Command, flags: &[String]) -> Command {
    let name = |flag: &str| flag.split('=').next().map(str::to_owned);
    let own = start.get_args().skip(1).map(|flag| flag.to_string_lossy().into_owned());
    let kept = own.filter(|own| flags.iter().all(|flag| name(flag) != name(own)));
    let mut doctor = Command::new(start.get_program());
    doctor.arg("doctor").args(kept).args(flags);
    doctor
}

/// What a doctor has reported.
#[derive(Debug)]
pub struct Report {
    /// The exit code.
    pub code: i32,
    findings: Vec<Value>,
}

impl Report {
    /// Runs the command with `--json`.
    pub fn of(mut doctor: Command) -> Self {
        let output = doctor.arg("--json").output().expect("it runs");
        let report: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let findings = report["findings"].as_array().expect("a list").clone();
        Self { code: output.status.code().expect("no signal"), findings }
    }

    /// Returns the names of the checks, in order.
    pub fn checks(&self) -> Vec<&str> {
        let mut checks: Vec<_> =
            self.findings.iter().filter_map(|it| it["check"].as_str()).collect();
        checks.dedup();
        checks
    }

    /// Returns whether a finding of this check and level has all these words, in its text or its remedy.
    pub fn finds(&self, check: &str, level: &str, words: &[&str]) -> bool {
        let fits = |finding: &Value| {
            let text = format!("{} {}", finding["what"], finding["remedy"]);
            let is_it = finding["check"] == check && finding["level"] == level;
            is_it && words.iter().all(|word| text.contains(word))
        };
        self.findings.iter().any(fits)
    }

    /// Asserts what `finds` returns.
    #[track_caller]
    pub fn has(&self, check: &str, level: &str, words: &[&str]) {
        assert!(self.finds(check, level, words), "no {level} of {check} with {words:?}: {self:#?}");
    }
}
