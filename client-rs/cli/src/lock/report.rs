//! Messages of `lock` on standard error; standard output belongs to the command.

use serde_json::{Value, json};

use super::super::hint;

/// Writes `object` if `json` is set, and `text` otherwise.
pub(crate) fn note(json: bool, object: &Value, text: &str) {
    hint(&if json { object.to_string() } else { format!("leasehold: {text}") });
}

/// Writes an error, given as JSON, and what to do about it.
pub(super) fn note_failure(json: bool, error: &Value, next_step: Option<&str>) {
    let text = |field: &str| error[field].as_str().unwrap_or_default();
    note(json, error, &format!("{}: {}", text("error"), text("message")));
    if let (false, Some(step)) = (json, next_step) {
        hint(step);
    }
}

/// Names the processes for which the lock is kept although the command has exited.
pub(super) fn note_lingering(json: bool, pids: &[i32], has_daemons: bool) {
    let advice =
        if has_daemons { ". To let daemons outlive the lock, add --leave-daemons" } else { "" };
    let text = format!(
        "the command has exited, and the lock is kept until the processes that it started end: {}{advice}",
        list(pids)
    );
    note(json, &json!({ "event": "lingering", "pids": pids }), &text);
}

/// Names the daemons that end with a service's command.
pub(super) fn note_detached(json: bool, pids: &[i32]) {
    let text = format!(
        "the command has exited, so the daemons that it started are stopped: {}. A service must run in \
         the foreground",
        list(pids)
    );
    note(json, &json!({ "event": "detached", "pids": pids }), &text);
}

pub(super) fn list(pids: &[i32]) -> String {
    pids.iter().map(i32::to_string).collect::<Vec<_>>().join(" ")
}
