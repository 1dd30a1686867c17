//! What an answer means for its exchange.
//!
//! A hedged request may be under way to several nodes at once. The first final answer to any copy ends the
//! exchange. Any other answer (`queued`, an error that may pass) affects only its own copy.

use std::time::Duration;

use leasehold_protocol::error::{ErrorClass, ErrorCode};
use leasehold_protocol::ids::{NodeId, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};

use super::exchange::{Class, State};
use super::nodes::Target;
use super::retry::{FailedAttempt, Retry, Scope};
use super::{Answer, ConnId, Event, ExchangeId, Finished, Refusal, Timer, Transport};
use crate::clock::BootTime;
use crate::error::Failure;

impl<T> Transport<T> {
    /// Handles an answer to the attempt that was sent at `sent_at`.
    #[inline]
    pub(super) fn take_answer(
        &mut self,
        conn: ConnId,
        id: ExchangeId,
        sent_at: BootTime,
        is_first: bool,
        reply: Reply,
    ) -> Option<Event<T>> {
        let target = self.conns[conn].target;
        let node = self.nodes.node(target);
        let is_news = self.detector.awaits_news(target);
        if is_news {
            self.signal(|detector, context| detector.answered(context, target));
        }
        let exchange = self.exchanges.get(id)?;
        let class = exchange.class;
        let answer =
            Answer { id, node, sent_at, is_to_last_attempt: sent_at == exchange.last_sent, conn };
        let shard = exchange.leader_of();
        let is_error = matches!(reply, Reply::Error(_));
        if is_first && !is_error {
            self.note_progress(exchange.queue(), self.now.since(sent_at));
        }
        if let Some(shard) = shard {
            self.take_hint(target, shard, &reply);
            // Every hedged request needs a majority, so its answer proves that the node can serve.
            if class.is_hedged() && !is_error {
                if is_first {
                    self.detector.rtt.learn(self.now.since(sent_at), self.now);
                }
                if is_news {
                    self.signal(|detector, context| detector.served(context, shard, conn, sent_at));
                }
            }
        }
        match &reply {
            _ if class == Class::Stray && self.conns.awaits(id) => {
                return Some(Event::Progress { answer, reply });
            }
            _ if class == Class::Stray => {}
            Reply::Error(error) => {
                let why = self.credentials.explain(Failure::new(error.code, error.message.clone()));
                return Some(self.refused(Refusal { answer, reply, why }));
            }
            _ if class == Class::Stream => return self.take_frame(answer, reply),
            Reply::Outcome(OutcomeReply { outcome: Outcome::Queued { .. }, .. }) => {
                // The final answer comes where the request was sent last.
                if class == Class::Blocking && self.is_present(answer) {
                    self.await_more(answer);
                }
                return Some(Event::Progress { answer, reply });
            }
            Reply::Outcome(OutcomeReply { outcome: Outcome::Refused { code, .. }, .. })
                if Retry::after(*code) != Retry::Never =>
            {
                let why = Failure::of(*code);
                return Some(self.refused(Refusal { answer, reply, why }));
            }
            _ if self.connecting.as_ref().is_some_and(|connecting| connecting.ping == id) => {
                self.await_other_endpoints();
                return None;
            }
            _ => {}
        }
        Some(Event::Finished(self.finish_with(id, Some(answer), Ok(reply))))
    }

    pub(super) fn probe_answered(
        &mut self,
        conn: ConnId,
        shard: ShardId,
        sent_at: BootTime,
        reply: &Reply,
    ) {
        self.take_hint(self.conns[conn].target, shard, reply);
        self.signal(|detector, context| match reply {
            Reply::Error(error) => {
                detector.probe_failed(context.now, shard, conn, sent_at, error.code);
            }
            _ => detector.served(context, shard, conn, sent_at),
        });
    }

    /// Whether an answer belongs to the attempt that its exchange waits for.
    pub(super) fn is_present(&self, answer: Answer) -> bool {
        answer.is_to_last_attempt && self.exchanges[answer.id].conn() == Some(answer.conn)
    }

    /// Records that the present attempt was answered, and that further answers follow.
    pub(super) fn await_more(&mut self, answer: Answer) {
        let exchange = self.exchange_mut(answer.id);
        exchange.state = State::Queued(answer.conn);
        exchange.failures = 0;
        exchange.redirects = 0;
        self.timers.cancel(Timer::Exchange(answer.id));
        self.return_permit(answer.id);
    }

    /// Learns from a reply who leads the shard.
    #[inline]
    fn take_hint(&mut self, target: Target, shard: ShardId, reply: &Reply) {
        let answering = self.nodes.node(target).unwrap_or(NodeId(0));
        let leader = match reply {
            Reply::Outcome(reply) if reply.leader == NodeId(0) => answering,
            Reply::Outcome(reply) => reply.leader,
            Reply::Renewed(reply) if reply.leader == NodeId(0) => answering,
            Reply::Renewed(reply) => reply.leader,
            Reply::Error(error)
                if matches!(error.code, ErrorCode::NOT_LEADER | ErrorCode::NO_QUORUM) =>
            {
                // A node that cannot answer is not the leader, even if it believes so.
                self.nodes.not_led_by(shard, target);
                if error.leader == answering { NodeId(0) } else { error.leader }
            }
            Reply::Error(error) => error.leader,
            _ => return,
        };
        if leader != NodeId(0) {
            self.nodes.set_leader(shard, leader);
        }
    }

    fn refused(&mut self, refusal: Refusal) -> Event<T> {
        match Retry::after(refusal.why.code) {
            Retry::Never => Event::Finished(self.give_up(refusal)),
            Retry::Always | Retry::IfPatient => Event::AttemptFailed(Box::new(refusal)),
        }
    }

    /// Makes a refusal the final answer.
    pub(crate) fn give_up(&mut self, refusal: Refusal) -> Finished<T> {
        let Refusal { answer, reply, why } = refusal;
        let result = if matches!(reply, Reply::Error(_)) { Err(why) } else { Ok(reply) };
        self.finish_with(answer.id, Some(answer), result)
    }

    /// Schedules another attempt, and returns the pause before it. `None` if one was made already.
    pub(crate) fn retry(&mut self, refusal: &Refusal) -> Option<Duration> {
        let Answer { id, conn, is_to_last_attempt, .. } = refusal.answer;
        if matches!(refusal.reply, Reply::Error(_)) && !is_to_last_attempt {
            return None;
        }
        let target = self.conns[conn].target;
        let attempt = self.failed_attempt(refusal, target);
        let exchange = self.exchange_mut(id);
        exchange.is_uncertain |= attempt.code.class() == ErrorClass::Unknown;
        exchange.redirects += u32::from(attempt.is_redirect());
        exchange.failures = attempt.failures;
        exchange.note_refusal(&refusal.why);
        let service = exchange.service();
        self.signal(|detector, context| detector.refused(context, conn, service, &refusal.why));
        if attempt.needs_further_node() {
            self.signal(|detector, context| detector.needs_further_node(context, target));
        }
        let pause = attempt.pause(&mut self.rng);
        match Scope::of(refusal) {
            Scope::Request => self.return_permit(id),
            Scope::Load if !pause.is_zero() => {
                self.note_obstacle(id);
                self.throttle(id, pause);
                return Some(pause);
            }
            Scope::Load | Scope::Outage => self.note_obstacle(id),
        }
        self.set_state(id, State::Resting, self.now.after(pause));
        if pause.is_zero() {
            self.dispatch_soon(id);
        }
        Some(pause)
    }

    /// Like `retry`, for an answer that says nothing against its node, and with the owner's own pause.
    pub(crate) fn retry_after(&mut self, refusal: &Refusal, pause: Duration) {
        let Answer { id, is_to_last_attempt, .. } = refusal.answer;
        if !is_to_last_attempt {
            return;
        }
        self.exchange_mut(id).is_uncertain = true;
        self.return_permit(id);
        self.set_state(id, State::Resting, self.now.after(pause));
        if pause.is_zero() {
            self.dispatch_soon(id);
        }
    }

    /// Ends the pause before the next attempt, if the exchange is in one.
    pub(crate) fn retry_now(&mut self, id: ExchangeId) {
        if self.exchanges.get(id).is_some_and(|exchange| exchange.state == State::Resting) {
            self.dispatch_soon(id);
        }
    }

    fn failed_attempt(&self, refusal: &Refusal, target: Target) -> FailedAttempt {
        let exchange = &self.exchanges[refusal.answer.id];
        let (leader, retry_after_ms) = match &refusal.reply {
            Reply::Error(error) => (error.leader, error.retry_after_ms),
            _ => (NodeId(0), 0),
        };
        // A keepalive does not wait for a connection, so for it only connected nodes count.
        let is_usable =
            |other| exchange.class != Class::Keepalive || self.conns.ready(other).is_some();
        FailedAttempt {
            class: exchange.class,
            code: refusal.why.code,
            node: refusal.answer.node,
            leader: (leader != NodeId(0)).then_some(leader),
            retry_after: Duration::from_millis(retry_after_ms.into()),
            attempt_timeout: exchange.attempt_timeout,
            failures: exchange.failures + 1,
            redirects: exchange.redirects,
            has_other_node: self.detector.alternatives(&self.nodes, target).any(is_usable),
            follows_crash: self.detector.follows_crash(self.now),
        }
    }

    /// Ends an exchange with a result that no node has given.
    pub(crate) fn finish(&mut self, id: ExchangeId, result: Result<Reply, Failure>) -> Finished<T> {
        self.finish_with(id, None, result)
    }

    #[inline]
    fn finish_with(
        &mut self,
        id: ExchangeId,
        answer: Option<Answer>,
        result: Result<Reply, Failure>,
    ) -> Finished<T> {
        let exchange = self.remove(id).expect("the exchange is open");
        Finished {
            id,
            tag: exchange.tag,
            result,
            answer,
            first_sent: exchange.first_sent,
            deadline: exchange.deadline,
            was_retried: exchange.attempts > 1,
            is_uncertain: exchange.is_uncertain,
        }
    }
}
