//! Counts a connection's requests, and adds them to its core's `Meter` under the client's name.

use std::cell::{Cell, OnceCell};

use leasehold_protocol::command::Command;
use leasehold_protocol::limits::LABEL_LEN_MAX;
use leasehold_protocol::load::Requests;
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Request};

use super::Connection;

/// The counts since the last sweep.
#[derive(Default)]
pub(super) struct Traffic {
    all: Cell<u64>,
    reads: Cell<u64>,
    refused: Cell<u64>,
    /// A copy, because an evicted connection loses its principal before it ends.
    pub(super) identity: OnceCell<Box<str>>,
    /// The label of its first session. A client need not tell another, and those of `sans_io` do not.
    session_label: OnceCell<Box<str>>,
}

impl Traffic {
    /// Must be called before the identity is written into the request.
    pub(super) fn count_request(&self, request: &Request) {
        self.all.update(|count| count + 1);
        match request {
            Request::Command(CommandRequest { command: Command::Open { label, .. }, .. })
                if label.len() <= LABEL_LEN_MAX =>
            {
                self.session_label.get_or_init(|| str::from_utf8(label).unwrap_or_default().into());
            }
            Request::Get(_)
            | Request::List(_)
            | Request::ListAhead(_)
            | Request::Waiters(_)
            | Request::Claim(_)
            | Request::Cause(_)
            | Request::Sessions(_)
            | Request::History(_)
            | Request::Watch(_) => self.reads.update(|count| count + 1),
            _ => {}
        }
    }

    pub(super) fn count_reply(&self, reply: &Reply) {
        let is_refusal = matches!(
            reply,
            Reply::Error(_) | Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { .. }, .. })
        );
        if is_refusal {
            self.refused.update(|count| count + 1);
        }
    }
}

impl Connection {
    /// Moves the counts to the core's meter.
    pub(super) fn report_traffic(&self) {
        let Traffic { all, reads, refused, identity, session_label } = &self.traffic;
        let requests = Requests { all: all.take(), reads: reads.take(), refused: refused.take() };
        if requests == Requests::default() {
            return;
        }
        let conn = self.conn.borrow();
        let labels = [conn.label(), session_label.get().map_or("", |label| label)];
        let label = match labels.into_iter().find(|label| !label.is_empty()) {
            Some(label) if self.over.get() => without_process_id(label),
            Some(label) => label.to_owned(),
            None => self.remote.address.ip().to_canonical().to_string(),
        };
        let identity = identity.get().map_or_default(ToString::to_string);
        self.all.meter.borrow_mut().add(identity, label, requests);
    }
}

/// A script that starts the command line in a loop would otherwise appear as many quiet clients.
fn without_process_id(label: &str) -> String {
    match label.rsplit_once(':') {
        Some((rest, id)) if rest.contains('@') && id.parse::<u32>().is_ok() => format!("{rest}:*"),
        _ => label.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_process_id_of_a_usual_label_is_replaced() {
        assert_eq!(without_process_id("cron@batch-3:4711"), "cron@batch-3:*");
        for label in ["partition:7", "cron@batch-3", "cron@batch-3:", "me@[::1]"] {
            assert_eq!(without_process_id(label), label);
        }
    }
}
