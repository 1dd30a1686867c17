//! A request's way out: from `submit` to a connection, and again when its timer runs.

use std::time::Duration;

use leasehold_protocol::conn::RequestError;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use super::conn::{InFlight, Lane, Traffic};
use super::detector::{Service, Standing};
use super::exchange::{Class, Exchange, State};
use super::nodes::Target;
use super::route::{Choice, Route};
use super::{ConnId, ExchangeId, Slot, Task, Timer, Transport};
use crate::clock::BootTime;
use crate::error::Failure;

impl<T> Transport<T> {
    /// Starts an exchange. Nothing happens to it before the next `poll_event`.
    #[inline]
    pub(crate) fn submit(&mut self, exchange: Exchange<T>) -> ExchangeId {
        let id = ExchangeId(self.fresh());
        self.exchanges.insert(id, exchange);
        self.tasks.push_back((id, Task::Dispatch { from: State::Resting }));
        id
    }

    /// Forgets an exchange without an answer, and returns its tag.
    pub(crate) fn cancel(&mut self, id: ExchangeId) -> Option<T> {
        self.remove(id).map(|exchange| exchange.tag)
    }

    #[inline]
    pub(super) fn remove(&mut self, id: ExchangeId) -> Option<Exchange<T>> {
        self.timers.cancel(Timer::Exchange(id));
        self.forget_first_attempt(id);
        self.connecting.take_if(|connecting| connecting.ping == id);
        let exchange = self.exchanges.remove(id)?;
        self.leave_queue(exchange.queue(), exchange.state);
        if exchange.has_permit {
            self.pass_permit_on(exchange.queue());
        }
        if exchange.class == Class::Keepalive {
            self.end_urgency(id);
        }
        Some(exchange)
    }

    /// Lets `stray` get the answers to the copies that an ended exchange has left behind, if there are any.
    pub(crate) fn await_copies(&mut self, id: ExchangeId, stray: Exchange<T>) {
        assert!(stray.class == Class::Stray && !self.exchanges.contains(id));
        if self.conns.awaits(id) {
            self.exchanges.insert(id, stray);
            self.suspend(id);
        }
    }

    /// Holds a request back until `resume`, or until its deadline.
    pub(crate) fn suspend(&mut self, id: ExchangeId) {
        self.return_permit(id);
        self.set_state(id, State::Resting, BootTime::NEVER);
    }

    pub(crate) fn resume(&mut self, id: ExchangeId) {
        self.dispatch_soon(id);
    }

    /// Asks again for the final answer to a request that was sent before `before`, and answered `queued`.
    pub(crate) fn resend_queued(&mut self, id: ExchangeId, before: BootTime) {
        let Some(exchange) = self.exchanges.get_mut(id) else { return };
        if exchange.is_queued() && exchange.last_sent < before {
            exchange.is_uncertain = true;
            self.dispatch_soon(id);
        }
    }

    /// Moves a slot behind these unanswered requests, if one connection has them all. A request that a node has
    /// refused gets none: that node may refuse the others again, and accept this one.
    pub(crate) fn behind(
        &self,
        slot: Slot,
        earlier: impl Iterator<Item = ExchangeId>,
    ) -> Option<Slot> {
        if self.exchanges[slot.id].failures > 0 {
            return None;
        }
        let mut states = earlier.map(|id| self.exchanges.get(id).map(|exchange| exchange.state));
        let State::Sent(conn) = states.next()?? else { return None };
        states.all(|state| state == Some(State::Sent(conn))).then_some(Slot { conn, ..slot })
    }

    pub(super) fn dispatch_soon(&mut self, id: ExchangeId) {
        self.tasks.push_back((id, Task::Dispatch { from: self.exchanges[id].state }));
    }

    pub(super) fn send_soon(&mut self, id: ExchangeId, conn: ConnId) {
        self.tasks.push_back((id, Task::Send { from: self.exchanges[id].state, conn }));
    }

    /// Ends an exchange with this result, as the next event.
    pub(crate) fn finish_soon(&mut self, id: ExchangeId, result: Result<Reply, Failure>) {
        self.tasks.push_front((id, Task::Finish(Box::new(result))));
    }

    /// Finds a connection for a request, or makes the request wait for one.
    pub(super) fn dispatch(&mut self, id: ExchangeId) -> Option<Slot> {
        if !self.admit(id) {
            return None;
        }
        let exchange = &self.exchanges[id];
        if self.now >= exchange.deadline {
            self.finish_soon(id, Err(self.verdict(exchange)));
            return None;
        }
        let conn = match self.route(exchange).to_leader() {
            Some(conn) => conn.id,
            None => self.find_conn(id)?,
        };
        self.slot(id, conn)
    }

    /// Returns a slot at the node of this connection, or makes the request wait for one.
    #[inline]
    fn slot(&mut self, id: ExchangeId, conn: ConnId) -> Option<Slot> {
        let exchange = &self.exchanges[id];
        let timeout_ms = self.timeout_ms(exchange);
        let conn =
            if self.conns[conn].has_room(exchange.class) { conn } else { self.overflow(id, conn)? };
        Some(Slot { id, timeout_ms, conn })
    }

    #[inline]
    pub(super) const fn route(&self, exchange: &Exchange<T>) -> Route<'_> {
        Route {
            nodes: &self.nodes,
            conns: &self.conns,
            detector: &self.detector,
            now: self.now,
            service: exchange.service(),
            lane: exchange.class.lane(),
        }
    }

    /// Does the work of `dispatch` if the leader is unknown, in doubt or not connected.
    fn find_conn(&mut self, id: ExchangeId) -> Option<ConnId> {
        let lot = self.rng.next();
        let exchange = &self.exchanges[id];
        if exchange.ends_when_refused()
            && let Some(refusal) = self.all_refused()
        {
            self.finish_soon(id, Err(refusal.clone()));
            return None;
        }
        if let Some(only) = self.only_conn_for(exchange) {
            return Some(only);
        }
        let route = self.route(exchange);
        let Route { service, lane, .. } = route;
        // Any connected node passes a request on to the leader. So a keepalive does not wait for a
        // better connection, and other requests wait for only one.
        let has_waited = matches!(exchange.state, State::Parked(_));
        let may_wait = lane == Lane::Stream || exchange.class != Class::Keepalive && !has_waited;
        // After the loss of a node, all its clients would shake hands with the new leader at once.
        let is_storm = lane != Lane::Stream && self.now < self.detector.calm_at();
        let can_stand_in = |conn: ConnId| {
            self.standing_at(conn, service) == Standing::Healthy && !self.conns[conn].has_backlog()
        };
        let ready = route.best_ready().filter(|conn| !may_wait || is_storm && can_stand_in(*conn));
        match (route.choose(lot), ready) {
            (Choice::Connect(target), Some(conn)) => {
                return Some(self.note_detour(conn, target, lane, service));
            }
            (Choice::Use(conn), _) | (Choice::Park(_), Some(conn)) => return Some(conn),
            (Choice::Park(conn), None) => self.park(id, conn),
            (Choice::Connect(target), None) => {
                let conn = self.connect_to(target, lane);
                self.park(id, conn);
            }
            (Choice::Rest(until), _) => {
                self.note_credential_refusal(id);
                self.set_state(id, State::Resting, until);
            }
        }
        None
    }

    /// Returns the client's only connection, if a read can use it until the spare one is opened. So a short command
    /// shakes hands only once. An acquire goes to the leader, which would be the first to know of its grant.
    fn only_conn_for(&self, exchange: &Exchange<T>) -> Option<ConnId> {
        let mut conns = self.conns.all();
        let only = conns.next().filter(|_| conns.next().is_none())?;
        let is_new_read = exchange.class.is_read() && exchange.attempts == 0;
        let is_usable = only.is_ready
            && only.lane == Lane::Bulk
            && !only.has_backlog()
            && self.standing_at(only.id, exchange.service()) == Standing::Healthy;
        (is_new_read && is_usable && self.detector.plans_spare()).then_some(only.id)
    }

    /// Tells the detector if a request takes `used` only for lack of a better connection. Returns `used`.
    fn note_detour(&mut self, used: ConnId, best: Target, lane: Lane, service: Service) -> ConnId {
        if self.conns.primary(best, lane).is_none() {
            let standing = self.standing_at(used, service);
            let traffic = self.conns[used].traffic;
            self.signal(|detector, context| {
                detector.detoured(context, best, lane, standing, traffic);
            });
        }
        used
    }

    /// Like `dispatch`, but takes this connection unless it has ended.
    pub(super) fn dispatch_to(&mut self, id: ExchangeId, conn: ConnId) -> Option<Slot> {
        let exchange = self.exchange_mut(id);
        exchange.is_uncertain |= exchange.conn().is_some();
        if !self.admit(id) {
            return None;
        }
        let Some(link) = self.conns.get(conn) else { return self.dispatch(id) };
        if !link.is_ready {
            self.park(id, conn);
            return None;
        }
        self.slot(id, conn)
    }

    /// Returns the time that a node gets for the next attempt.
    #[inline]
    fn timeout_ms(&self, exchange: &Exchange<T>) -> u32 {
        let timeout = exchange.attempt_timeout.min(self.timing.attempt);
        timeout.min(exchange.deadline.since(self.now)).as_millis().clamp(1, u32::MAX.into()) as u32
    }

    pub(super) fn park(&mut self, id: ExchangeId, conn: ConnId) {
        self.conns[conn].parked.insert(id);
        let until = self.now.after(self.detector.handshake_delay());
        self.set_state(id, State::Parked(conn), until);
    }

    /// Sets the state and the timer, which never runs past the deadline.
    pub(super) fn set_state(&mut self, id: ExchangeId, state: State, at: BootTime) {
        let exchange = self.exchange_mut(id);
        let former = std::mem::replace(&mut exchange.state, state);
        let at = at.min(exchange.deadline);
        let queue = exchange.queue();
        self.leave_queue(queue, former);
        self.timers.set(Timer::Exchange(id), at);
    }

    /// Sends an attempt. Returns whether the connection has taken it.
    pub(crate) fn send(&mut self, slot: Slot, request: &Request) -> bool {
        let Slot { id, conn, .. } = slot;
        let what = InFlight::Exchange { exchange: id, sent_at: self.now, answered: false };
        match self.put_out(conn, request, what) {
            Ok(()) => {
                self.await_answer(id, conn, request);
                return true;
            }
            // The request is too large for a frame, and a retry would not change that.
            Err(RequestError::Encode(error)) => {
                let text = format!("the request is too large: {error}");
                self.finish_soon(id, Err(Failure::new(ErrorCode::FRAME_TOO_LARGE, text)));
            }
            Err(error) => self.not_sent(id, error.to_string()),
        }
        false
    }

    #[inline]
    fn await_answer(&mut self, id: ExchangeId, conn: ConnId, request: &Request) {
        let exchange = self.exchanges.get_mut(id).expect("it was just sent");
        exchange.attempts += 1;
        exchange.last_sent = self.now;
        exchange.first_sent = exchange.first_sent.min(self.now);
        exchange.state = State::Sent(conn);
        let timeout = exchange.attempt_timeout.min(self.timing.attempt);
        let due = self
            .detector
            .late_at(exchange.class, timeout, self.now)
            .min(end_of_attempt(self.now, timeout));
        // Only such attempts are all due after about the same time.
        let is_usual = exchange.class.is_hedged()
            && exchange.attempt_timeout == Duration::MAX
            && exchange.deadline == BootTime::NEVER;
        let lane = exchange.class.lane();
        // A request to any node, such as a ping, has a short answer.
        let is_read = exchange.class.is_read() && exchange.shard.is_some();
        let traffic = match request {
            Request::List(_) | Request::ListAhead(_) => Traffic::Heavy,
            _ if is_read => Traffic::Read,
            _ => Traffic::Light,
        };
        if is_usual && exchange.attempts == 1 {
            self.time_first_attempt(id, due);
        } else {
            self.timers.set(Timer::Exchange(id), due.min(exchange.deadline));
        }
        if let Some(missing) = self.conns[conn].note_request(lane, traffic) {
            self.note_detour(conn, self.conns[conn].target, missing, Service::Node);
        }
    }

    /// Handles the timer of an exchange.
    pub(super) fn exchange_due(&mut self, id: ExchangeId) {
        let Some(exchange) = self.exchanges.get(id) else { return };
        if self.now >= exchange.deadline {
            return self.finish_soon(id, Err(self.verdict(exchange)));
        }
        match exchange.state {
            State::Resting | State::Parked(_) => self.dispatch_soon(id),
            State::Sent(conn) => self.answer_due(id, conn),
            State::Throttled => {
                self.return_permit(id);
                self.dispatch_soon(id);
            }
            State::Queued(_) | State::Backlogged(_) | State::Admitted => {}
        }
    }

    /// Handles an attempt that has had no answer for longer than usual.
    fn answer_due(&mut self, id: ExchangeId, conn: ConnId) {
        let Exchange { class, shard, last_sent, attempt_timeout, .. } = self.exchanges[id];
        let ends = end_of_attempt(last_sent, attempt_timeout.min(self.timing.attempt));
        // The next check comes after the same time again, because the node may fail after this one.
        let due = self.now.after(self.now.since(last_sent));
        if self.is_slowed_by_link(&self.exchanges[id]) {
            self.set_state(id, State::Sent(conn), due);
        } else if self.now < ends {
            self.set_state(id, State::Sent(conn), due.min(ends));
            if let Some(shard) = shard {
                self.signal(|detector, context| detector.late(context, shard, conn));
            }
        } else if class == Class::Stream
            && let Some(end) = self.backlog_ends(conn, last_sent)
        {
            self.set_state(id, State::Sent(conn), end);
        } else {
            self.attempt_timed_out(id, conn);
        }
    }

    /// Whether this is a read whose connection is still bringing a large answer. Its copy would need the same
    /// narrow link, and would soon fill the renewals' connection too. Other requests gain from a copy.
    pub(super) fn is_slowed_by_link(&self, exchange: &Exchange<T>) -> bool {
        let State::Sent(conn) = exchange.state else { return false };
        let Some(fragment_at) = self.conns.get(conn).and_then(|link| link.last_fragment) else {
            return false;
        };
        // The longer the answer has taken, the longer are the link's usual pauses.
        let pause_max = self.detector.rtt.hedge_delay().max(self.now.since(exchange.last_sent) / 2);
        exchange.class.is_read() && self.now.since(fragment_at) <= pause_max
    }

    /// An attempt got no answer in time, although the node should have answered an error by now.
    fn attempt_timed_out(&mut self, id: ExchangeId, conn: ConnId) {
        let why = self.unreachable(conn, "no answer in time");
        let target = self.conns[conn].target;
        let exchange = self.exchange_mut(id);
        exchange.is_uncertain = true;
        exchange.failures += 1;
        exchange.note_silence(&why);
        let service = exchange.service();
        self.signal(|detector, context| detector.timed_out(context, target, service));
        self.note_obstacle(id);
        self.tasks.push_back((id, Task::Interrupt(why.code)));
        self.dispatch_soon(id);
    }

    /// Records refused credentials as the reason for a delay, whichever node has failed last.
    pub(super) fn note_credential_refusal(&mut self, id: ExchangeId) {
        if let Some(refusal) = self.credential_refusal().cloned() {
            self.tasks.push_back((id, Task::Interrupt(refusal.code)));
            self.exchange_mut(id).last_failure = Some(Box::new(refusal));
        }
    }
}

/// The node answers an error within `timeout`, and that answer gets a quarter more to travel.
#[inline]
fn end_of_attempt(sent_at: BootTime, timeout: Duration) -> BootTime {
    let timeout_ns = sent_at.after(timeout).0 - sent_at.0;
    BootTime((sent_at.0 + timeout_ns).saturating_add(timeout_ns / 4))
}
