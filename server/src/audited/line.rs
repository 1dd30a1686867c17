//! What a line of the record says of one hold. It never has a value.
//!
//! All nodes write the same for an event. Only `cause` and `next` may be missing on some.

use chrono::{DateTime, SecondsFormat};
use leasehold_core::{EndedHold, State};
use leasehold_protocol::event::{EndReason, EventKind};
use leasehold_protocol::ids::{Mode, Token};
use leasehold_protocol::reply::Holder;
use leasehold_protocol::work::Unfinished;
use serde::Serialize;

use crate::watch::Ending;

const ABANDONED: &str = "abandoned";

/// The fields that depend on the kind of event. Their names are those of `leasehold watch --json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Line {
    #[serde(skip)]
    pub(super) event: &'static str,
    /// As text, because `jq` and many log stores round numbers above 2^53, and would merge two holds.
    token: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<&'static str>,
    /// The time of the grant.
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    #[serde(flatten)]
    order: Option<Order>,
    /// The first waiter, after a request to release.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Who asked for the end of a hold, and why.
#[derive(Debug, Serialize)]
struct Order {
    who: String,
    why: String,
}

impl Order {
    fn new(who: &[u8], why: &[u8]) -> Self {
        let [who, why] = [who, why].map(|text| String::from_utf8_lossy(text).into_owned());
        Self { who, why }
    }
}

impl Line {
    fn new(event: &'static str, token: Token) -> Self {
        Self { event, token: token.0.to_string(), ..Self::default() }
    }

    fn with_hold(self, mode: Mode, since_ms: u64) -> Self {
        Self { mode: Some(mode_name(mode)), since: Some(time(since_ms)), ..self }
    }

    /// Describes an event other than the end of a hold. Returns `None` if the record leaves it out.
    pub(super) fn of_event(event: &EventKind, entry_ms: u64, state: &State) -> Option<Self> {
        Some(match event {
            EventKind::Granted { token, mode, .. } => {
                Self::new("granted", *token).with_hold(*mode, entry_ms)
            }
            EventKind::Converted { token, mode, .. } => {
                Self { mode: Some(mode_name(*mode)), ..Self::new("converted", *token) }
            }
            EventKind::ValueChanged { token, .. } => Self::new("value_changed", *token),
            EventKind::YieldAsked { key, token, who, why, .. } => Self {
                order: Some(Order::new(who, why)),
                next: state.next_after(key, *token),
                ..Self::new("release_requested", *token)
            },
            EventKind::ForcedPending { token, who, why, .. } => {
                Self { order: Some(Order::new(who, why)), ..Self::new("forced_pending", *token) }
            }
            _ => return None,
        })
    }

    pub(super) fn of_end(hold: &EndedHold, ending: Option<&Ending>) -> Self {
        let (reason, order) = match &hold.reason {
            EndReason::Released => match hold.unfinished {
                Some(Unfinished::Failed) => (ABANDONED, None),
                Some(Unfinished::Dropped) => ("dropped", None),
                None => ("released", None),
            },
            EndReason::LeaseExpired => ("lease_expired", None),
            EndReason::SessionClosed => ("session_closed", None),
            EndReason::Upgraded => ("upgraded", None),
            EndReason::Forced { who, why } => ("forced", Some(Order::new(who, why))),
            EndReason::Cancelled | EndReason::TimedOut => unreachable!("only a wait ends so"),
        };
        let cause = ending.and_then(|ending| match (ending, &hold.reason) {
            (Ending::MinimumHold, EndReason::LeaseExpired | EndReason::SessionClosed) => {
                Some("minimum hold".to_owned())
            }
            (Ending::Silence, EndReason::LeaseExpired) => Some("silence".to_owned()),
            (Ending::Abandoned(after), EndReason::LeaseExpired) => {
                Some(format!("{ABANDONED} after {after}"))
            }
            _ => None,
        });
        let line = Self::new("ended", hold.token).with_hold(hold.mode, hold.since_ms);
        Self { reason: Some(reason), cause, order, ..line }
    }

    /// Whether it ends a hold whose work has failed or crashed.
    pub(super) fn is_failure(&self) -> bool {
        self.reason == Some(ABANDONED)
            || self.cause.as_ref().is_some_and(|it| it.starts_with(ABANDONED))
    }

    /// Describes a hold for a census.
    pub(super) fn of_holder(holder: &Holder) -> Self {
        Self::new("held", holder.token).with_hold(holder.mode, holder.since_ms)
    }
}

const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::EXCLUSIVE => "exclusive",
        Mode::SHARED => "shared",
        _ => "permits",
    }
}

/// Formats Unix milliseconds so that the texts sort like the times.
pub(super) fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}
