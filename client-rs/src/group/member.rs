//! The decisions of one worker, without I/O or a clock. The driver and the simulation report what
//! has happened, call `decide`, and carry out its actions.
//!
//! Work for two partition counts never overlaps:
//! - A worker takes its permit of `size` first and gives it back last. While a permit is taken, the
//!   cluster refuses other counts.
//! - Work starts only if the permit under which the partition was claimed is still valid.
//! - A hold outlasts a permit that is forced free, and a lock-delay outlasts the lease. So a worker
//!   claims nothing while its view shows either from what may be another count. So the permit
//!   needs no lock-delay of its own.
//!
//! An independent worker joins with the group's count if it has stated more, and shows its own number in its permit.
//! The cluster raises the count once all permits do (`server/core/src/resize.rs`). The owners then write the new count
//! into their holds, after which the rules above let the new partitions be claimed.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, ShardId, Token};

use super::keys::{Keys, Role};
use super::plan::{self, Me};
use super::roster::Roster;
use super::view::View;
use crate::clock::BootTime;
use crate::error::{Error, ErrorKind};
use crate::watch::WatchItem;

/// Time between a change and the next plan, which covers all changes until then.
const PLAN_AFTER: Duration = Duration::from_millis(10);
/// Pause before a request that failed is made again, and before work that ended unasked starts again.
const REST: Duration = Duration::from_secs(1);
/// Pause before another request for a lock that this worker has lost, but the cluster has yet to free.
const SHORT_REST: Duration = Duration::from_millis(100);
/// How long a worker that leaves goes on with partitions that nobody has claimed, and how long the
/// members leave partitions to a worker that is about to join.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);

/// How long a newcomer waits for the first answer of another worker.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// How often the cluster is asked whether the group can grow, apart from when a worker has gone.
const GROW_EVERY: Duration = Duration::from_secs(5);

/// What to do about one of the group's locks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Request it. Report its grant to `granted`, and in any case its end to `ended`.
    Acquire(Role),
    /// Cancel the request, or stop the work and release the lock.
    GiveUp(Role),
    /// Set the permit's value again, which makes the cluster check whether the group can grow.
    Grow,
}

/// The state of a lock that this worker has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Requested,
    Held(Token),
    Ending,
}

/// See the module.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(super) struct Member {
    keys: Keys,
    shard: ShardId,
    stated: u32,
    is_independent: bool,
    /// When the oldest member asks next whether the group can grow.
    grow_at: Option<BootTime>,
    /// Whether the group has grown since this worker's last claims.
    has_grown: bool,
    view: View,
    /// False between the pages of a state.
    is_view_whole: bool,
    me: Me,
    /// The newest worker for which this one has shown that it is alive.
    seen: Token,
    /// Since when this worker is a newcomer that nobody has answered.
    unanswered_since: Option<BootTime>,
    claims: BTreeMap<Role, Claim>,
    /// Locks that are not requested again before these times.
    rests: BTreeMap<Role, BootTime>,
    /// Partitions that were forced free, until their lock-delays are seen to have begun, or would be
    /// over. If the session were closed before that, no lock-delay would follow.
    forced: BTreeMap<Token, BootTime>,
    /// Whether, under the present permit, the view has been free of what other counts left behind.
    is_count_settled: bool,
    plan_at: Option<BootTime>,
    /// Until when claims are put off for a worker that is about to join.
    deferred_until: Option<BootTime>,
    is_leaving: bool,
    /// Whether it is giving everything back, in order to queue for a permit behind the standbys.
    is_stepping_back: bool,
    /// Until when a worker that leaves waits for successors.
    linger_until: Option<BootTime>,
    result: Result<(), Error>,
    actions: Vec<Action>,
}

impl Member {
    pub(super) fn new(keys: Keys, shard: ShardId, partitions: u32, is_independent: bool) -> Self {
        Self {
            keys,
            shard,
            stated: partitions,
            is_independent,
            grow_at: None,
            has_grown: false,
            view: View::new(partitions),
            is_view_whole: false,
            me: Me { lease: LeaseId(0), is_member: false },
            seen: Token(0),
            unanswered_since: None,
            claims: BTreeMap::new(),
            rests: BTreeMap::new(),
            forced: BTreeMap::new(),
            is_count_settled: false,
            plan_at: None,
            deferred_until: None,
            is_leaving: false,
            is_stepping_back: false,
            linger_until: None,
            result: Ok(()),
            actions: Vec::new(),
        }
    }

    /// Applies an item of the group's watch.
    pub(super) fn observe(&mut self, now: BootTime, item: &WatchItem) {
        let permits = self.view.permits + self.view.standbys;
        match item {
            WatchItem::State { shard, keys, first, last, .. } if *shard == self.shard => {
                if *first {
                    let count = self.count();
                    self.view = View::new(self.stated);
                    self.view.set_count(count);
                }
                for info in keys {
                    self.view.load(&self.keys, info);
                }
                self.is_view_whole = *last;
            }
            WatchItem::Change { events, .. } => {
                for event in events {
                    self.view.apply(&self.keys, event);
                }
            }
            _ => return,
        }
        if self.view.permits + self.view.standbys < permits {
            self.grow_at = None;
        }
        self.plan_soon(now);
    }

    /// Returns the number of partitions that the group has, as far as this worker knows.
    pub(super) const fn count(&self) -> u32 {
        self.view.lines.len() as u32
    }

    /// Returns whether a refusal of the permit names a count with which this worker can ask again.
    pub(super) fn adopts_count(&mut self, refusal: &Error) -> bool {
        let is_mismatch = refusal.code() == ErrorCode::LIMIT_MISMATCH;
        let count = refusal
            .limit()
            .filter(|count| self.is_independent && is_mismatch && *count <= self.stated);
        count.map(|count| self.view.set_count(count)).is_some()
    }

    /// Records a grant, and returns whether it may be used. `is_pinned` says whether the last permit
    /// that was granted is valid now: if not, this grant may belong to a new lease.
    pub(super) fn granted(
        &mut self,
        now: BootTime,
        role: Role,
        token: Token,
        is_pinned: bool,
    ) -> bool {
        if !is_pinned || self.claims.get(&role) != Some(&Claim::Requested) {
            self.give_up(|_, other| other == role);
            return false;
        }
        self.claims.insert(role, Claim::Held(token));
        self.plan_soon(now);
        true
    }

    /// Records the end of a request or of its hold; `Ok(true)` if the work has ended unasked.
    pub(super) fn ended(&mut self, now: BootTime, role: Role, result: Result<bool, Error>) {
        let was_given_up = self.claims.remove(&role) == Some(Claim::Ending);
        if role == Role::Size {
            (self.is_count_settled, self.is_stepping_back) = (false, false);
            self.give_up(|_, _| true);
        }
        let rest = match result {
            Ok(is_unasked) => (is_unasked && !was_given_up).then_some(REST),
            Err(error) if role == Role::Size && self.adopts_count(&error) => None,
            Err(error) => match (error.kind(), role) {
                (ErrorKind::Held, _) => Some(SHORT_REST),
                (ErrorKind::Lost, Role::Partition(_)) => None,
                (ErrorKind::Unavailable | ErrorKind::Unknown, _) => Some(REST),
                _ => {
                    self.leave(now, Err(error));
                    Some(REST)
                }
            },
        };
        self.rests.extend(rest.map(|rest| (role, now.after(rest))));
        self.plan_soon(now);
    }

    /// Records, before `ended`, that a partition was forced free and must stay taken until then.
    pub(super) fn forced(&mut self, token: Token, until: BootTime) {
        self.forced.insert(token, until);
    }

    /// Begins to hand all partitions over. The first call sets the worker's result.
    pub(super) fn leave(&mut self, now: BootTime, result: Result<(), Error>) {
        if !self.is_leaving {
            (self.is_leaving, self.result) = (true, result);
            self.linger_until = Some(now.after(SUCCESSOR_WAIT));
        }
    }

    /// Makes room for a standby, if there is one, and the work of all its partitions is hopeless.
    /// Returns whether it is doing so.
    pub(super) fn step_back_if(&mut self, is_hopeless: impl Fn(u32) -> bool) -> bool {
        let is_useful = |role: &Role| matches!(*role, Role::Partition(it) if !is_hopeless(it));
        self.is_stepping_back |= self.view.standbys > 0
            && self.token(Role::Size).is_some()
            && self.has_partitions()
            && !self.claims.keys().any(is_useful);
        self.is_stepping_back
    }

    /// Returns the result once the worker has left. Its session must then be closed, which frees
    /// the permit.
    pub(super) fn outcome(&self) -> Option<Result<(), Error>> {
        let is_drained = !self.has_partitions() && self.forced.is_empty();
        (self.is_leaving && is_drained).then(|| self.result.clone())
    }

    /// Returns when `decide` must be called, unless something happens earlier.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let pauses = self.rests.values().chain(self.forced.values());
        pauses.copied().chain(self.plan_at).chain(self.linger_until).chain(self.grow_at).min()
    }

    /// Returns what follows from the reports so far, and from the time.
    pub(super) fn decide(&mut self, now: BootTime) -> Vec<Action> {
        self.forced.retain(|token, until| now < *until && !self.view.delays.contains(token));
        let resting = self.rests.len();
        self.rests.retain(|_, until| now < *until);
        if self.rests.len() < resting {
            self.plan_soon(now);
        }
        self.acquire(Role::Size);
        self.grow_at.take_if(|at| *at <= now);
        // Others trust the holds of a member, so the claims under a lost permit must end first.
        let has_stale_claims = !self.is_count_settled && self.has_partitions();
        if self.is_leaving {
            self.hand_over(now);
        } else if self.is_stepping_back {
            // As in `hand_over`, its key stays until the standby can have its permit.
            let is_drained = !self.has_partitions();
            self.give_up(|_, role| is_drained || matches!(role, Role::Partition(_)));
        } else if self.token(Role::Size).is_some() && !has_stale_claims {
            self.acquire(Role::Worker);
        }
        let is_plan_due = self.plan_at.take_if(|at| *at <= now).is_some();
        if self.is_view_whole {
            self.give_way();
            self.grow(now);
            if is_plan_due {
                let roster = Roster::of(&self.view);
                self.answer_newcomers(&roster);
                if self.me.is_member {
                    let counted = self.counted(now, roster);
                    self.claim(now, &counted);
                }
            }
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns the token that belongs into the value of this worker's key. It can change in `decide`.
    pub(super) const fn seen(&self) -> Token {
        self.seen
    }

    /// Returns the workers to plan with. If only dead ones count, nobody would work, so then all count.
    fn counted(&mut self, now: BootTime, roster: Roster) -> Vec<LeaseId> {
        if !roster.unanswered.contains(&self.me.lease) {
            self.unanswered_since = None;
            return roster.counted;
        }
        if now.since(*self.unanswered_since.get_or_insert(now)) < ANSWER_WAIT {
            self.plan_soon(now);
            return roster.counted;
        }
        self.view.workers.values().copied().collect()
    }

    /// Follows a growth of the group, or asks for one. Only a member's view is newer than its permit.
    fn grow(&mut self, now: BootTime) {
        if !self.is_independent || !self.me.is_member {
            return;
        }
        let count = self.view.limit.min(self.stated);
        if count > self.count() {
            self.view.set_count(count);
            self.has_grown = true;
        }
        let is_oldest = self.view.workers.values().next() == Some(&self.me.lease);
        if is_oldest && self.count() < self.stated && self.grow_at.is_none() {
            self.grow_at = Some(now.after(GROW_EVERY));
            self.actions.push(Action::Grow);
        }
    }

    fn answer_newcomers(&mut self, roster: &Roster) {
        if let Some(own) = self.token(Role::Worker)
            && self.view.workers.get(&own).is_some_and(|lease| roster.awaited.contains(lease))
            && let Some((&newest, _)) = self.view.workers.last_key_value()
            && newest > own
        {
            self.seen = self.seen.max(newest);
        }
    }

    fn hand_over(&mut self, now: BootTime) {
        // A standby needs this worker's permit. Until then the worker's key stays, so that no other
        // member takes the partition in between.
        let has_standby = self.view.standbys > 0;
        if !has_standby {
            self.give_up(|_, role| role == Role::Worker);
        }
        if self.linger_until.take_if(|until| has_standby || *until <= now).is_some() {
            self.give_up(|_, role| matches!(role, Role::Partition(_)));
        }
    }

    /// Gives up the partitions that others have taken over.
    fn give_way(&mut self) {
        let token = self.token(Role::Worker).filter(|_| !self.is_leaving && !self.is_stepping_back);
        let lease = token.and_then(|token| self.view.workers.get(&token).copied());
        let me = Me { lease: lease.unwrap_or(self.me.lease), is_member: lease.is_some() };
        self.me = me;
        self.give_up(|view, role| {
            matches!(role, Role::Partition(number) if plan::must_yield(view, me, number))
        });
    }

    fn claim(&mut self, now: BootTime, counted: &[LeaseId]) {
        if self.view.has_other_count()
            || !self.is_count_settled && self.view.has_delay_of_unknown_count()
        {
            return;
        }
        self.is_count_settled = true;
        let wanted = self.claims.iter().filter_map(|(role, claim)| match role {
            Role::Partition(number) if *claim != Claim::Ending => Some(*number),
            _ => None,
        });
        let numbers = plan::claims(&self.view, counted, self.me, wanted);
        let expects_more = self.view.expects_standby(counted)
            || self.view.is_gathering(counted)
            || self.has_grown && self.view.has_joining(counted);
        if numbers.is_empty() || !expects_more {
            self.deferred_until = None;
        } else if now < *self.deferred_until.get_or_insert(now.after(SUCCESSOR_WAIT)) {
            return self.plan_soon(now);
        }
        self.has_grown &= numbers.is_empty() && expects_more;
        for number in numbers {
            self.acquire(Role::Partition(number));
        }
    }

    fn has_partitions(&self) -> bool {
        self.claims.keys().any(|role| matches!(role, Role::Partition(_)))
    }

    fn token(&self, role: Role) -> Option<Token> {
        let Claim::Held(token) = self.claims.get(&role)? else { return None };
        Some(*token)
    }

    fn plan_soon(&mut self, now: BootTime) {
        self.plan_at.get_or_insert(now.after(PLAN_AFTER));
    }

    fn acquire(&mut self, role: Role) {
        if !self.claims.contains_key(&role) && !self.rests.contains_key(&role) {
            self.claims.insert(role, Claim::Requested);
            self.actions.push(Action::Acquire(role));
        }
    }

    fn give_up(&mut self, must_end: impl Fn(&View, Role) -> bool) {
        for (role, claim) in &mut self.claims {
            if *claim != Claim::Ending && must_end(&self.view, *role) {
                *claim = Claim::Ending;
                self.actions.push(Action::GiveUp(*role));
            }
        }
    }
}
