//! The verdict on a run, with its report. The history is saved if the verdict is not `Ok`.

use std::io;
use std::path::PathBuf;

use leasehold_check::history::Recorder;
use leasehold_check::{self as check, Needs, Verdict};

/// Returns the reports of all checkers; if the verdict is not `Ok`, as an error with the path of
/// the saved history.
pub fn judge(recorder: &Recorder, needs: &Needs) -> Result<String, String> {
    match verdict(recorder, needs) {
        (Verdict::Ok, text) => Ok(text),
        (_, text) => Err(format!("{text}{}", keep(recorder))),
    }
}

/// Returns the worst verdict and the reports of all checkers.
pub fn verdict(recorder: &Recorder, needs: &Needs) -> (Verdict, String) {
    let reports = check::all(&recorder.history(), needs);
    (check::worst(&reports), check::text(&reports))
}

/// Saves the history for `bench check` and returns a line that says where.
pub fn keep(recorder: &Recorder) -> String {
    match save(&recorder.history()) {
        Ok(path) => format!("the history is kept in {}", path.display()),
        Err(error) => format!("the history could not be kept: {error}"),
    }
}

fn save(history: &leasehold_check::history::History) -> io::Result<PathBuf> {
    let dir = tempfile::Builder::new().prefix("leasehold-history-").tempdir()?.keep();
    let path = dir.join("history.jsonl");
    history.save(&path)?;
    Ok(path)
}
