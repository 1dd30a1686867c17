//! Carries the deadlines that users have named from leader to leader (docs/contributing/PROOFS.md#named-times).
//!
//! While a shard may have any, each follower keeps a question open at the leader, which answers it
//! with the next remaining times. Nothing of this enters the log. Without it, a new leader continues
//! from the log, which is later and so still safe.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::lease::NS_PER_MS;
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, NodeId, Revision, Secret, Token};
use openraft::AsyncRuntime;
use rkyv::{Archive, Deserialize, Serialize};

use super::expire::{RETRY_AFTER, WALK_LEN};
use super::{Origin, Shard};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, SlowTime, within};
use crate::lease::{Deadline, NamedDeadlines, Subject};
use crate::raft::Leadership;

/// Time after which a question is answered without news, well within the asker's time limit.
const QUESTION_OPEN_MAX: Duration = Duration::from_secs(2);

/// How much of one leader's deadlines a follower has. This is its question.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default)]
struct Cursor {
    term: u64,
    place: u64,
}

/// The leader's answer.
#[derive(Archive, Serialize, Deserialize, Debug)]
struct News {
    cursor: Cursor,
    /// The revision at which all subjects were live.
    revision: Revision,
    /// Each subject's remaining time in milliseconds, and `Deadline::close`.
    remaining: Vec<(Subject, u32, Option<Secret>)>,
}

/// The named deadlines that this node knows.
#[derive(Default)]
pub(super) struct Named {
    deadlines: RefCell<NamedDeadlines>,
    /// The last place in `deadlines` when this leader took over.
    before_term: Cell<u64>,
    /// Raised when this node has set a deadline.
    changed: Notify,
    /// Raised while the state shows that the leader may have any.
    expected: Notify,
}

impl Named {
    pub(super) fn begin_term(&self) {
        self.before_term.set(self.deadlines.borrow().last_place());
    }

    pub(super) fn forget(&self, subject: Subject) {
        self.deadlines.borrow_mut().remove(subject);
    }

    pub(super) fn expect(&self) {
        self.expected.notify_all();
    }
}

impl<E: Env> Shard<E> {
    /// Keeps the end of a lease that this leader has shortened.
    pub(super) fn keep_lease_end(&self, leadership: Leadership, lease: LeaseId, ttl_ms: u32) {
        let (now, leases) = (self.clock.slow_now(), self.leases.borrow());
        let at = after_ms(now, leases.remaining_ms(lease, ttl_ms, now));
        let deadline = Deadline { at, close: leases.closing_secret(lease), term: leadership.term };
        self.named.deadlines.borrow_mut().set(Subject::Lease(lease), deadline);
        self.named.changed.notify_all();
    }

    /// Returns the end of a lock-delay that has begun by now, and keeps it.
    pub(super) fn keep_delay_end(&self, token: Token, delay_ms: u32) -> SlowTime {
        let term = self.term.leadership().map_or(0, |leadership| leadership.term);
        let deadline =
            Deadline { at: after_ms(self.clock.slow_now(), delay_ms), close: None, term };
        self.named.changed.notify_all();
        self.named.deadlines.borrow_mut().set(Subject::Delay(token), deadline)
    }

    /// Shortens a lease as the previous leader had. The word of an earlier leader does not count,
    /// because the lease may have been renewed since.
    pub(super) fn resume_shortened(&self, leadership: Leadership, lease: LeaseId, ttl_ms: u32) {
        let Some(deadline) = self.named.deadlines.borrow().get(Subject::Lease(lease)) else {
            return;
        };
        if deadline.term != self.group.previous_term() || self.leases.borrow().has_stamp(lease) {
            return;
        }
        let now = self.clock.slow_now();
        let remaining_ms = ms_until(deadline.at, now);
        self.leases.borrow_mut().shorten(lease, ttl_ms, remaining_ms, deadline.close, now);
        self.keep_lease_end(leadership, lease, ttl_ms);
    }

    /// Forgets the deadlines whose ends a snapshot has skipped.
    pub(super) fn forget_ended_deadlines(&self) {
        self.named.deadlines.borrow_mut().retain(|subject| self.is_live(subject));
    }

    fn is_live(&self, subject: Subject) -> bool {
        match subject {
            Subject::Lease(lease) => self.state.borrow().lease(lease).is_some(),
            Subject::Delay(token) => self.state.borrow().is_delayed(token),
        }
    }

    /// Returns whether the leader may have named deadlines. It records each lease that it shortens.
    pub(super) fn may_have_named_deadlines(&self) -> bool {
        let state = self.state.borrow();
        !state.remaining_times().is_empty() || state.has_delays()
    }

    /// Follows the leader's deadlines, as long as the shard exists. Runs as one task.
    pub async fn run_named_deadlines(self: Rc<Self>) {
        let mut cursor = Cursor::default();
        loop {
            self.named.expected.until(|| self.may_have_named_deadlines()).await;
            let (changed, leader) =
                (self.group.leadership_changed(), self.elsewhere(Origin::Client));
            let follow = async {
                let Some(leader) = leader else { return std::future::pending().await };
                match self.ask_for_news(leader, cursor).await {
                    Some(news) => cursor = self.take_news(news),
                    None => E::Rt::sleep(5 * RETRY_AFTER).await,
                }
            };
            E::Rt::select2(changed, follow).await;
        }
    }

    async fn ask_for_news(&self, leader: NodeId, cursor: Cursor) -> Option<News> {
        let asked = self.group.ask_for_deadlines(leader, codec::encode(&cursor));
        codec::decode(&within::<E, _>(2 * QUESTION_OPEN_MAX, asked).await??).ok()
    }

    fn take_news(&self, News { cursor, revision, remaining }: News) -> Cursor {
        // A node that is behind has yet to apply the ends of these subjects.
        let (now, is_behind) = (self.clock.slow_now(), self.state.borrow().revision() < revision);
        for (subject, remaining_ms, close) in remaining {
            if is_behind || self.is_live(subject) {
                let deadline =
                    Deadline { at: after_ms(now, remaining_ms), close, term: cursor.term };
                self.named.deadlines.borrow_mut().set(subject, deadline);
            }
        }
        cursor
    }

    pub(super) fn answer_questions_for_deadlines(self: &Rc<Self>) {
        let shard = Rc::downgrade(self);
        self.group.on_question_for_deadlines(Box::new(move |body| {
            let (shard, cursor) = (shard.upgrade(), codec::decode::<Cursor>(body));
            let answer = async move {
                let shard = shard.ok_or(ErrorCode::SHUTTING_DOWN)?;
                let news = shard.next_news(cursor.map_err(|_| ErrorCode::MALFORMED)?).await;
                news.map(|news| codec::encode(&news)).ok_or(ErrorCode::NOT_LEADER)
            };
            answer.boxed_local()
        }));
    }

    /// A node that was just elected waits too, so that its followers get the deadlines at once.
    async fn next_news(&self, cursor: Cursor) -> Option<News> {
        let unseen = || {
            let term = self.leads()?.term;
            // What is older than the take-over was not set by this leader.
            let place =
                if cursor.term == term { cursor.place } else { self.named.before_term.get() };
            Some(Cursor { term, place })
        };
        let has_news =
            || unseen().is_some_and(|it| it.place < self.named.deadlines.borrow().last_place());
        within::<E, _>(QUESTION_OPEN_MAX, self.named.changed.until(has_news)).await;
        let (mut cursor, now, named) =
            (unseen()?, self.clock.slow_now(), self.named.deadlines.borrow());
        let news: Vec<_> = named.after(cursor.place).take(WALK_LEN).collect();
        cursor.place = news.last().map_or(named.last_place(), |(place, ..)| *place);
        let own = news.into_iter().filter(|(.., deadline)| deadline.term == cursor.term);
        let remaining = own.map(|(_, subject, it)| (subject, ms_until(it.at, now), it.close));
        Some(News {
            cursor,
            revision: self.state.borrow().revision(),
            remaining: remaining.collect(),
        })
    }
}

fn after_ms(now: SlowTime, ms: u32) -> SlowTime {
    now.after(Duration::from_millis(ms.into()))
}

/// Rounds up, so that no time is lost on its way from node to node.
fn ms_until(at: SlowTime, now: SlowTime) -> u32 {
    u32::try_from(at.since(now).as_nanos().div_ceil(NS_PER_MS.into())).unwrap_or(u32::MAX)
}
