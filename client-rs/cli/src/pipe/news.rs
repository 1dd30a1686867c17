//! Events: lines without an id. Each subject has its own task, which ends with the subject or when
//! the receiver is dropped.

use leasehold::election::Observation;
use leasehold::lock::{HoldMonitor, ReleaseRequest, ReleaseRequests};
use leasehold::{Error, HoldState};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::super::exit::error_json;
use super::super::observe;

/// Reports changes of an election's leader.
pub(super) async fn tell_leaders(
    name: String,
    mut observation: Observation,
    out: mpsc::Sender<String>,
) {
    loop {
        let (line, last) = match observation.next().await {
            None => return,
            Some(Ok(observed)) => (observe::object(&name, &observed), false),
            Some(Err(error)) => {
                let mut line = error_json(&error);
                (line["event"], line["name"]) = ("unobserved".into(), name.as_str().into());
                (line, true)
            }
        };
        if out.send(line.to_string()).await.is_err() || last {
            return;
        }
    }
}

/// Reports requests to release a hold until the hold is over.
pub(super) async fn tell_release_requests(
    key: String,
    mut requests: ReleaseRequests,
    out: mpsc::Sender<String>,
) {
    loop {
        let token = requests.token().0;
        let (line, last) = match requests.next().await {
            None => return,
            Some(Ok(ReleaseRequest { who, why, within, .. })) => {
                let within_ms = within.as_millis() as u64;
                let line = json!({
                    "event": "release_requested", "key": key, "token": token, "who": who,
                    "why": why, "within_ms": within_ms,
                });
                (line, false)
            }
            Some(Err(error)) => (deaf(&key, token, &error), true),
        };
        if out.send(line.to_string()).await.is_err() || last {
            return;
        }
    }
}

/// Returns the event that says that requests to release a hold are no longer reported.
pub(super) fn deaf(key: &str, token: u64, error: &Error) -> Value {
    let mut line = error_json(error);
    line["event"] = "release_requests_ended".into();
    (line["key"], line["token"]) = (key.into(), token.into());
    line
}

/// Reports changes of a hold's state until it is lost or released.
pub(super) async fn tell_changes(key: String, hold: HoldMonitor, out: mpsc::Sender<String>) {
    let mut changes = hold.changes();
    while let Some(state) = changes.next().await {
        let token = hold.token().0;
        let (event, last) = match state {
            HoldState::AtRisk { cause, remaining } => (
                json!({
                    "event": "at_risk", "key": key, "token": token, "cause": cause.name(),
                    "remaining_ms": remaining.as_millis() as u64,
                }),
                false,
            ),
            HoldState::Lost(cause) => (
                json!({ "event": "lost", "key": key, "token": token, "cause": cause.name() }),
                true,
            ),
            _ => (
                json!({
                    "event": "held", "key": key, "token": token,
                    "remaining_ms": hold.remaining().as_millis() as u64,
                }),
                false,
            ),
        };
        if out.send(event.to_string()).await.is_err() || last {
            return;
        }
    }
}
