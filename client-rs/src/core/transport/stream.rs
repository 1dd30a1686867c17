//! Streams: requests that are answered again and again.
//!
//! Invariant: only the frames of a stream's present attempt are reported. An earlier attempt is ended at
//! its node.

use std::time::Duration;

use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::watch::UnwatchRequest;

use super::conn::InFlight;
use super::exchange::{Exchange, State};
use super::{Answer, ConnId, Event, ExchangeId, Transport};
use crate::clock::BootTime;

/// Pause before a stream moves from a node that cannot serve it to another.
const MOVE_PAUSE: Duration = Duration::from_millis(200);

impl<T> Transport<T> {
    /// Starts a stream after a short pause, and if possible not at the node that has sent `last`.
    pub(crate) fn submit_elsewhere(&mut self, stream: Exchange<T>, last: Answer) -> ExchangeId {
        let target = self.conns[last.conn].target;
        self.signal(|detector, context| detector.suspect(context, target, stream.service()));
        let id = ExchangeId(self.fresh());
        self.exchanges.insert(id, stream);
        self.set_state(id, State::Resting, self.now.after(MOVE_PAUSE));
        id
    }

    /// Forgets a stream, and ends it at its node.
    pub(crate) fn cancel_stream(&mut self, id: ExchangeId) {
        if let Some(conn) = self.remove(id).and_then(|stream| stream.conn()) {
            self.end_at_node(conn, |request| request.exchange() == Some(id));
        }
    }

    fn end_at_node(&mut self, conn: ConnId, is_unwanted: impl Fn(&InFlight) -> bool) {
        let Some(link) = self.conns.get_mut(conn) else { return };
        for id in link.requests(is_unwanted) {
            // If the connection accepts no further request, the stream ends with the connection.
            let _ = self.put_out(conn, &Request::Unwatch(UnwatchRequest { id }), InFlight::Ignored);
        }
    }

    /// Handles a reply that is not an error.
    pub(super) fn take_frame(&mut self, answer: Answer, reply: Reply) -> Option<Event<T>> {
        let Answer { id, conn, sent_at, .. } = answer;
        if !self.is_present(answer) {
            let attempt = InFlight::Exchange { exchange: id, sent_at, answered: true };
            self.end_at_node(conn, |request| *request == attempt);
            return None;
        }
        if !self.exchanges[id].is_queued() {
            self.conns.get_mut(conn)?.last_begun = Some((sent_at, self.now));
            self.await_more(answer);
        }
        Some(Event::Progress { answer, reply })
    }

    /// Returns until when an unanswered stream waits on, because earlier ones are still beginning. Copies
    /// of thousands of streams would only lengthen that backlog.
    pub(super) fn backlog_ends(&mut self, conn: ConnId, sent_at: BootTime) -> Option<BootTime> {
        let (other_sent_at, answered_at) = self.conns.get_mut(conn)?.last_begun?;
        let end = answered_at.after(self.timing.attempt);
        (other_sent_at <= sent_at && end > self.now).then_some(end)
    }
}
