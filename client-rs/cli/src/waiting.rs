//! What is shown while a verb waits for a key: on a terminal one line that changes, and with
//! `--json` an object for each change, both on standard error. Otherwise only a quarantine is named.

use std::fmt;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold::error::ErrorCode;
use leasehold::keys::Holder;
use leasehold::lock::{QueuePosition, QueuePositions};
use leasehold::{Client, Error, ErrorKind, Token};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::output::LiveLine;
use super::times::lasted;
use super::{farewell, hint};

/// Interval at which the position in the queue is read.
pub(super) const POSITION_EVERY: Duration = Duration::from_millis(500);
/// Interval at which the line's times are brought up to date.
pub(super) const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// How long a refusal may be held back to name the holder.
const HOLDER_READ_MAX: Duration = Duration::from_millis(500);
/// How long a verb that has given up in an outage still tries to close its session.
const LAST_TRY: Duration = Duration::from_millis(200);

/// Who holds a key: the first holder, and how many more there are.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) struct HeldBy {
    label: String,
    token: u64,
    since_ms: u64,
    others: usize,
}

impl HeldBy {
    fn of(holders: &[Holder]) -> Option<Self> {
        let first = holders.first()?;
        let (label, token, since_ms) = (first.label.clone(), first.token.0, first.since_ms);
        Some(Self { label, token, since_ms, others: holders.len() - 1 })
    }
}

impl fmt::Display for HeldBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "held by {} for {}", self.label, lasted(self.since_ms))?;
        match self.others {
            0 => Ok(()),
            1 => f.write_str(" and 1 other"),
            others => write!(f, " and {others} others"),
        }
    }
}

/// Where a request waits.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    ahead: u32,
    waiters_total: u32,
    held_by: Option<HeldBy>,
}

impl From<QueuePosition> for Place {
    fn from(position: QueuePosition) -> Self {
        let QueuePosition { ahead, waiters_total, holders, .. } = position;
        Self { ahead, waiters_total, held_by: HeldBy::of(&holders) }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Waiting {
    key: String,
    json: bool,
    line: Option<LiveLine>,
    quiet: bool,
    /// What is known, as text; only its times change.
    seen: Seen,
}

#[derive(Debug)]
enum Seen {
    Nothing,
    NoAnswer(String),
    Place(Place),
}

impl Waiting {
    pub(super) fn new(key: &str, json: bool, quiet: bool) -> Self {
        let line = if json || quiet { None } else { LiveLine::new() };
        Self { key: key.to_owned(), json: json && !quiet, line, quiet, seen: Seen::Nothing }
    }

    /// Whether anybody is shown anything. Otherwise the cluster need not be asked.
    pub(super) const fn is_shown(&self) -> bool {
        self.json || self.line.is_some()
    }

    pub(super) const fn is_quiet(&self) -> bool {
        self.quiet
    }

    pub(super) fn set_place(&mut self, place: Place) {
        if self.json {
            let object = json!({
                "event": "place",
                "position": place.ahead,
                "waiters_total": place.waiters_total,
                "holder_label": place.held_by.as_ref().map(|by| &by.label),
                "holder_token": place.held_by.as_ref().map(|by| by.token),
            });
            hint(&object.to_string());
        }
        self.seen = Seen::Place(place);
        self.refresh();
    }

    /// The cluster does not answer, and the verb goes on trying.
    pub(super) fn set_no_answer(&mut self, why: String) {
        self.seen = Seen::NoAnswer(why);
        self.refresh();
    }

    /// Names a quarantine, also without a terminal: it may last for minutes, and need an operator.
    pub(super) fn name_quarantine(&mut self, why: &str) {
        // Dropping the line erases it.
        let had_line = self.line.take().is_some();
        if self.json {
            hint(&json!({ "event": "quarantine", "text": why }).to_string());
        } else if !self.quiet {
            hint(&format!("leasehold: {why}"));
        }
        self.line = had_line.then(LiveLine::new).flatten();
    }

    pub(super) fn refresh(&mut self) {
        let text = self.text();
        if let Some(line) = &mut self.line {
            line.show(&text);
        }
    }

    fn text(&self) -> String {
        let key = &self.key;
        match &self.seen {
            Seen::Nothing => format!("waiting for {key}"),
            Seen::NoAnswer(why) => format!("waiting for a cluster: {why}"),
            Seen::Place(Place { ahead, held_by, .. }) => {
                let nobody = || "held by nobody now".to_owned();
                let held = held_by.as_ref().map_or_else(nobody, HeldBy::to_string);
                format!("waiting for {key}, {held}, {} in line", ordinal(u64::from(*ahead) + 1))
            }
        }
    }

    /// Shows the position as it changes. Never ends, because the wait has its own end.
    pub(super) async fn follow(mut self, client: &Client, mut positions: QueuePositions) {
        let mut quarantine = std::pin::pin!(quarantine(client).fuse());
        loop {
            tokio::select! {
                Some(why) = &mut quarantine => self.name_quarantine(&why),
                Some(Ok(position)) = positions.next(), if self.is_shown() => self.set_place(position.into()),
                () = tokio::time::sleep(REFRESH_EVERY) => self.refresh(),
            }
        }
    }
}

/// Returns the explanation of a quarantine. Asks only once the caller has waited for a while.
pub(super) async fn quarantine(client: &Client) -> Option<String> {
    tokio::time::sleep(REFRESH_EVERY).await;
    super::health::quarantine(client).await
}

/// `1st`, `2nd`, `3rd`, `4th`, ...
fn ordinal(number: u64) -> String {
    let ending = match (number % 10, number % 100) {
        (_, 11..=13) => "th",
        (1, _) => "st",
        (2, _) => "nd",
        (3, _) => "rd",
        _ => "th",
    };
    format!("{number}{ending}")
}

/// Closes the client of a failed request, which may have been granted some of its keys. Returns the
/// error to report. See `name_holder` for `own`.
pub(super) async fn withdraw(
    client: Client,
    keys: impl Iterator<Item = &String>,
    own: &str,
    error: Error,
) -> Error {
    let error = name_holder(&client, keys, own, error).await;
    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown) {
        let _ = tokio::time::timeout(LAST_TRY, client.close()).await;
    } else {
        farewell(client).await;
    }
    error
}

/// Adds to the refusal of a lock who holds it, if the cluster says so quickly. `own` is the label
/// of the client that was refused: it may still have some of the keys.
async fn name_holder(
    client: &Client,
    keys: impl Iterator<Item = &String>,
    own: &str,
    error: Error,
) -> Error {
    if !matches!(error.code(), ErrorCode::HELD | ErrorCode::TIMED_OUT) {
        return error;
    }
    let keys: Vec<&String> = keys.collect();
    let may_hold_some = keys.len() > 1;
    let read = async {
        for key in keys {
            let mut holders = client.get(key.clone()).await.ok()?.info.holders;
            holders.retain(|holder| !(may_hold_some && holder.label == own));
            if let Some(held_by) = HeldBy::of(&holders) {
                return Some((key, held_by));
            }
        }
        None
    };
    let Ok(Some((key, held_by))) = tokio::time::timeout(HOLDER_READ_MAX, read).await else {
        return error;
    };
    let text = match error.code() {
        ErrorCode::HELD => format!("{key} is {held_by}"),
        _ => format!("{key} did not become free in time; it is {held_by}"),
    };
    Error::new(error.code(), text).with_holder(Token(held_by.token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_names_the_key_the_holder_and_the_position() {
        let mut waiting = Waiting::new("jobs/a", false, true);
        assert!(!waiting.is_shown());
        assert_eq!(waiting.text(), "waiting for jobs/a");
        let held_by =
            HeldBy { label: "me@host:7".to_owned(), token: 5, since_ms: u64::MAX, others: 0 };
        let place = Place { ahead: 1, waiters_total: 3, held_by: Some(held_by) };
        waiting.set_place(place);
        assert_eq!(waiting.text(), "waiting for jobs/a, held by me@host:7 for 0s, 2nd in line");
    }

    #[test]
    fn positions_are_counted_as_people_do() {
        let texts = [1, 2, 3, 4, 11, 12, 13, 21, 112].map(ordinal);
        assert_eq!(texts, ["1st", "2nd", "3rd", "4th", "11th", "12th", "13th", "21st", "112th"]);
    }
}
