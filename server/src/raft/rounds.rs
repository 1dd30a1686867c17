//! Read-index rounds: how a leader proves that it still led after a given moment
//! (docs/contributing/PROOFS.md#renewal-a-read-index-round). Also decides whether the known leader,
//! possibly this node, still has a majority.
//!
//! A renewal or a read takes the next number of its group's counter. A frame to a follower gets the
//! number that is current when it is **handed to the kernel**, and only the accepting reply to that
//! very frame credits (follower, number). A number is confirmed once a quorum of the present voters,
//! both sets of a joint configuration, is credited with it or with a later one. Nothing here reads
//! a clock.
//!
//! A confirmed number also means that everything any node may have reported to a client before is
//! applied here. Followers learn only from this leader's frames what is committed, so it is enough
//! to wait for what those frames had announced when the number was taken.
//!
//! openraft keeps naming a leader until it learns of another one; a leader that nobody answers even
//! names itself. So signs of a majority are tracked: on the leader, a newly confirmed number; on a
//! follower, a frame from the leader it voted for. `silence` judges what it means if there is none.
//!
//! Invariants:
//! - Every voter of a confirming quorum had voted for no other leader when it accepted, and it
//!   accepted after the number was taken. So any later leader is elected after that moment.
//! - The leader counts itself only while its log storage has been asked to save no vote but this
//!   leadership's: `asked` is called before the vote is handed to the WAL.
//! - Frames of a past leadership are neither sent nor credited.
//! - Nothing is sent unless a waiter demands a round; one extra round at most is under way, whatever
//!   the number of waiters.
//! - Nobody waits for a silent voter: a demanded round asks every voter.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn, ready};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_protocol::ids::NodeId;

use super::silence::Silence;
use super::spec::Timings;
use super::types::{LeaderId, Leadership, LogId, Vote};
use crate::env::channels::Notify;

/// With at most this many voters, a leader that reaches any other voter has a majority.
const FEW_VOTERS: usize = 3;

/// The read-index rounds of one group on this node, and what this node knows of its own leadership.
pub(crate) struct Rounds {
    me: u64,
    timings: Timings,
    inner: RefCell<Inner>,
    changed: Notify,
    progress: Notify,
}

#[derive(Default)]
struct Inner {
    /// Whose vote the log storage was last asked to save.
    asked: Option<LeaderId>,
    standing: Standing,
    /// Whether the WAL has failed. Then this process never leads again.
    failed: bool,
    voters: Vec<BTreeSet<u64>>,
    /// The last number taken from the counter.
    last: u64,
    /// The highest commit index that was sent in a frame of this term.
    announced: u64,
    /// The last index applied here.
    applied: u64,
    /// The term of that entry, and that of the last applied entry of an earlier term.
    applied_term: u64,
    previous_term: u64,
    targets: BTreeMap<u64, Target>,
    waiters: BTreeMap<u64, Waker>,
    /// The highest number for which a waiter has demanded an extra round.
    demanded: u64,
    /// The task that starts extra rounds.
    driver: Option<Waker>,
    /// Whether that task waits for the end of its round, and not for waiters.
    is_settling: bool,
    silence: Silence,
    /// Whether the leader that this node voted for was heard from since the last tick.
    heard: bool,
    /// The number that was confirmed at the last tick.
    confirmed_before: u64,
    /// Number of votes and frames of leaders that this node has to sync before it can answer.
    syncing: u32,
}

/// What the vote that the log storage was last asked to save makes of this node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// The vote is for another node, or was merely recovered.
    #[default]
    Follower,
    /// It is for this node and was saved by this process.
    Candidate,
    /// The first entry of that term is applied, too.
    Leader,
}

/// One follower under the present leadership.
#[derive(Clone, Copy, Default)]
struct Target {
    /// Number of frames queued on a live connection and not yet handed to the kernel.
    queued: u32,
    /// The highest number in a frame that was handed to the kernel.
    sent: u64,
    /// The highest number in a frame that the follower accepted.
    credited: u64,
}

/// Why a number could not be confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unconfirmed {
    /// This leader's term has ended.
    Ended,
    /// No majority answers.
    NoMajority,
}

impl Rounds {
    /// Creates the rounds of a group; `recovered` is the vote from the WAL.
    pub(crate) fn new(me: NodeId, timings: Timings, recovered: Option<&Vote>) -> Rc<Self> {
        let asked = recovered.map(|vote| vote.leader_id);
        let inner = Inner { asked, silence: Silence::new(timings), ..Inner::default() };
        let (changed, progress) = (Notify::default(), Notify::default());
        Rc::new(Self { me: me.0, timings, inner: RefCell::new(inner), changed, progress })
    }

    /// Records that the log storage is about to save `vote`. Must be called before the WAL gets it.
    pub(crate) fn asked(&self, vote: &Vote) {
        let mut inner = self.inner.borrow_mut();
        if inner.is_own() && inner.asked == Some(vote.leader_id) {
            return;
        }
        if inner.is_established() {
            inner.silence.deposed();
        }
        inner.asked = Some(vote.leader_id);
        let own = vote.leader_id.node_id == self.me && !inner.failed;
        inner.standing = if own { Standing::Candidate } else { Standing::Follower };
        inner.heard = false;
        inner.silence.voted(vote.committed);
        self.end(inner);
    }

    /// Ends all confirmations, because the WAL has failed.
    pub(crate) fn fail(&self) {
        let mut inner = self.inner.borrow_mut();
        inner.failed = true;
        inner.standing = Standing::Follower;
        self.end(inner);
    }

    fn end(&self, mut inner: RefMut<'_, Inner>) {
        inner.announced = 0;
        inner.targets.clear();
        let waiters = std::mem::take(&mut inner.waiters);
        let woken = waiters.into_values().chain(inner.driver.take()).collect::<Vec<_>>();
        drop(inner);
        woken.into_iter().for_each(Waker::wake);
        self.progress.notify_all();
        self.changed.notify_all();
    }

    /// Records that the entry at `applied` was applied, by itself or as part of a snapshot.
    pub(crate) fn applied(&self, applied: &LogId) {
        let mut inner = self.inner.borrow_mut();
        inner.applied = inner.applied.max(applied.index);
        if applied.leader_id.term > inner.applied_term {
            inner.previous_term = inner.applied_term;
            inner.applied_term = applied.leader_id.term;
        }
        let first = !inner.is_established() && inner.leads_as(&applied.leader_id);
        if first {
            inner.standing = Standing::Leader;
        }
        drop(inner);
        self.progress.notify_all();
        if first {
            self.changed.notify_all();
        }
    }

    /// Returns the index of the last entry that is applied here.
    pub(crate) fn applied_index(&self) -> u64 {
        self.inner.borrow().applied
    }

    /// See `Group::previous_term`.
    pub(crate) fn previous_term(&self) -> u64 {
        self.inner.borrow().previous_term
    }

    /// Waits until the entry at `index` is applied here.
    pub(crate) async fn until_applied(&self, index: u64) {
        while self.applied_index() < index {
            self.progress.since(self.progress.version()).await;
        }
    }

    /// Waits until an entry of a later term is applied here.
    pub(crate) async fn until_applied_after(&self, term: u64) {
        self.progress.until(|| self.inner.borrow().applied_term > term).await;
    }

    /// Sets the voters of the effective membership, committed or not.
    pub(crate) fn set_voters(&self, voters: Vec<BTreeSet<u64>>) {
        let mut inner = self.inner.borrow_mut();
        inner.voters = voters;
        let woken = inner.served(self.me);
        drop(inner);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Returns the signal that is raised when the leader or `has_majority` changes.
    pub(crate) fn changed(&self) -> &Notify {
        &self.changed
    }

    /// Returns this node's leadership, if it has applied the first entry of its term.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let inner = self.inner.borrow();
        inner.asked.filter(|_| inner.is_established()).map(|leader| Leadership::of(&leader))
    }

    /// Resolves once this node no longer leads as `leader`.
    pub(crate) async fn ended(self: Rc<Self>, leader: LeaderId) {
        self.changed.until(|| !self.inner.borrow().leads_as(&leader)).await;
    }

    /// Records a frame from the leader with this `vote`.
    pub(crate) fn heard(&self, vote: &Vote) {
        let mut inner = self.inner.borrow_mut();
        inner.heard |= !inner.is_own() && inner.asked == Some(vote.leader_id);
    }

    /// Drops the leader if it is this node, whose process is gone. Returns whether it was.
    pub(crate) fn drop_leader(&self, node: NodeId) -> bool {
        let mut inner = self.inner.borrow_mut();
        let follows = inner.asked.is_some_and(|leader| leader.node_id == node.0);
        let drops = follows && (std::mem::take(&mut inner.heard) || inner.silence.has_leader());
        if drops {
            inner.silence.leader_is_gone();
        }
        drops
    }

    /// Advances the measurement of silence; call it once per heartbeat interval. Takes a number, so
    /// that the next frames have something to confirm, but sends nothing. If a majority was lost or
    /// has returned, returns whether there is one.
    pub(crate) fn tick(&self) -> Option<bool> {
        let mut inner = self.inner.borrow_mut();
        let had_majority = inner.silence.has_majority();
        let sign = inner.has_sign(self.me);
        let busy = inner.syncing > 0;
        inner.silence.tick(sign, busy);
        inner.heard = false;
        inner.confirmed_before = inner.confirmed(self.me);
        inner.last += 1;
        let has_majority = inner.silence.has_majority();
        if had_majority == has_majority {
            return None;
        }
        // Callers that do not wait for a majority to return give up; the others register again.
        let woken = std::mem::take(&mut inner.waiters);
        drop(inner);
        woken.into_values().for_each(Waker::wake);
        self.changed.notify_all();
        Some(has_majority)
    }

    /// Like `tick`, for one that was due an interval ago. `heard_since` says whether a frame has
    /// arrived since then, which counts for the next tick too.
    pub(crate) fn missed_tick(&self, heard_since: bool) -> Option<bool> {
        let heard = self.inner.borrow().heard;
        let majority = self.tick();
        self.inner.borrow_mut().heard = heard && heard_since;
        majority
    }

    /// Returns whether the known leader, possibly this node, recently showed a sign of a majority.
    pub(crate) fn has_majority(&self) -> bool {
        self.inner.borrow().has_majority(self.me)
    }

    /// Returns whether this process has had a sign of the leader, possibly itself, that it voted for.
    /// After a start, openraft names the former leader at once, whether or not it is reached.
    pub(crate) fn has_met_leader(&self) -> bool {
        let inner = self.inner.borrow();
        inner.silence.is_led() || inner.has_sign(self.me)
    }

    /// Returns whether there is a leader, possibly this node, that must not be replaced yet.
    pub(crate) fn has_leader(&self) -> bool {
        let inner = self.inner.borrow();
        inner.silence.has_leader() || inner.has_sign(self.me)
    }

    /// Returns whether this node should send no heartbeats for now, because it leads without a
    /// majority. The voters that it still reaches can then elect a leader that has one.
    pub(crate) fn pauses_heartbeats(&self) -> bool {
        let inner = self.inner.borrow();
        // While the voters change, no single other one need be a majority.
        let voters: BTreeSet<_> = inner.voters.iter().flatten().collect();
        let has_many_voters = voters.len() > FEW_VOTERS;
        inner.is_own() && has_many_voters && inner.silence.is_pause()
    }

    /// See `Group::failover`.
    pub(crate) fn failover(&self) -> Duration {
        let inner = self.inner.borrow();
        let noticed = self.timings.heartbeat * inner.silence.leader_lost_after();
        self.timings.failover().max(noticed + self.timings.election_max)
    }

    /// Records that this node has something to sync before it can answer others, until the returned
    /// value is dropped.
    pub(crate) fn syncing(self: &Rc<Self>) -> Syncing {
        self.inner.borrow_mut().syncing += 1;
        Syncing(self.clone())
    }

    /// Returns the time since the last sign of a leader, as this node counts it.
    pub(crate) fn silent_for(&self) -> Duration {
        self.timings.heartbeat * self.inner.borrow().silence.ticks()
    }

    /// Calls `with` with the silence of the leader, to decide about elections.
    pub(crate) fn silence<T>(&self, with: impl FnOnce(&mut Silence) -> T) -> T {
        with(&mut self.inner.borrow_mut().silence)
    }

    /// Takes the next number and waits until it is confirmed and everything announced as committed
    /// by then is applied. The caller must act on the answer before its next `await`. Unless
    /// `patient`, fails as soon as there is no majority.
    pub(crate) async fn confirm(
        &self,
        leadership: Leadership,
        patient: bool,
    ) -> Result<(), Unconfirmed> {
        self.confirm_sharing(leadership, patient, ready(())).await
    }

    /// Like `confirm`, but demands no extra round until `spare_time` has resolved. Before then, only frames
    /// that are sent anyway confirm the number.
    pub(crate) async fn confirm_sharing(
        &self,
        leadership: Leadership,
        patient: bool,
        spare_time: impl Future<Output = ()>,
    ) -> Result<(), Unconfirmed> {
        let (number, announced) = self.take(leadership)?;
        self.confirmed(leadership, number, patient, spare_time).await?;
        loop {
            let version = self.progress.version();
            if let Some(done) = self.caught_up(leadership, announced) {
                return done;
            }
            self.progress.since(version).await;
        }
    }

    fn caught_up(&self, leadership: Leadership, announced: u64) -> Option<Result<(), Unconfirmed>> {
        let inner = self.inner.borrow();
        if !inner.is_leadership(leadership) {
            return Some(Err(Unconfirmed::Ended));
        }
        (inner.applied >= announced).then_some(Ok(()))
    }

    async fn confirmed(
        &self,
        leadership: Leadership,
        number: u64,
        patient: bool,
        spare_time: impl Future<Output = ()>,
    ) -> Result<(), Unconfirmed> {
        let guard = Waiting { rounds: self, number };
        let mut spare_time = pin!(spare_time.fuse());
        poll_fn(|cx| {
            let mut inner = self.inner.borrow_mut();
            if !inner.is_leadership(leadership) {
                return Poll::Ready(Err(Unconfirmed::Ended));
            }
            if inner.confirmed(self.me) >= guard.number {
                return Poll::Ready(Ok(()));
            }
            if !patient && !inner.has_majority(self.me) {
                return Poll::Ready(Err(Unconfirmed::NoMajority));
            }
            inner.waiters.insert(guard.number, cx.waker().clone());
            if spare_time.as_mut().poll(cx).is_ready() {
                inner.demanded = inner.demanded.max(guard.number);
            }
            if guard.number <= inner.demanded
                && let Some(driver) = inner.driver.take()
            {
                driver.wake();
            }
            Poll::Pending
        })
        .await
    }

    fn take(&self, leadership: Leadership) -> Result<(u64, u64), Unconfirmed> {
        let mut inner = self.inner.borrow_mut();
        if !inner.is_leadership(leadership) {
            return Err(Unconfirmed::Ended);
        }
        inner.last += 1;
        Ok((inner.last, inner.announced))
    }

    /// Resolves to the last number taken when a waiter demands a round and some voter has not been
    /// asked since. Only for the one task that starts extra rounds.
    pub(crate) fn wanted(&self) -> impl Future<Output = u64> + '_ {
        poll_fn(|cx| {
            let mut inner = self.inner.borrow_mut();
            if inner.wants_round(self.me) {
                return Poll::Ready(inner.last);
            }
            inner.driver = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    /// Resolves once `number` is confirmed or its term has ended.
    pub(crate) fn settled(&self, number: u64) -> impl Future<Output = ()> + '_ {
        poll_fn(move |cx| {
            let mut inner = self.inner.borrow_mut();
            if inner.waiters.is_empty() || inner.confirmed(self.me) >= number {
                return Poll::Ready(());
            }
            inner.is_settling = true;
            inner.driver = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    /// Registers a frame to `target` that carries `vote` and announces `committed`. Call it right
    /// before the frame is queued on a live connection, because a frame without one may wait long.
    pub(crate) fn stamp(
        self: &Rc<Self>,
        target: u64,
        vote: &Vote,
        committed: Option<&LogId>,
    ) -> Rc<Stamp> {
        let leader = vote.leader_id;
        let mut inner = self.inner.borrow_mut();
        if inner.leads_as(&leader) {
            inner.announced = inner.announced.max(committed.map_or(0, |at| at.index));
            inner.targets.entry(target).or_default().queued += 1;
        }
        let state = RefCell::new(Carried::Queued);
        Rc::new(Stamp { rounds: self.clone(), target, leader, state })
    }
}

impl Inner {
    fn is_own(&self) -> bool {
        self.standing >= Standing::Candidate
    }

    fn is_established(&self) -> bool {
        self.standing == Standing::Leader
    }

    fn leads_as(&self, leader: &LeaderId) -> bool {
        self.is_own() && self.asked.as_ref() == Some(leader)
    }

    fn is_leadership(&self, leadership: Leadership) -> bool {
        self.is_established() && self.leads_as(&leadership.leader_id())
    }

    /// Returns the highest number that a quorum of each set of voters has accepted.
    fn confirmed(&self, me: u64) -> u64 {
        let of = |voter: &u64| match self.targets.get(voter) {
            _ if *voter == me && self.is_own() => self.last,
            Some(target) => target.credited,
            None => 0,
        };
        let majority = |set: &BTreeSet<u64>| {
            let has_majority = |number: &u64| {
                set.iter().filter(|voter| of(voter) >= *number).count() > set.len() / 2
            };
            set.iter().map(of).filter(has_majority).max().unwrap_or(0)
        };
        self.voters.iter().map(majority).min().unwrap_or(0)
    }

    /// Returns whether there was a sign of a majority since the last tick.
    fn has_sign(&self, me: u64) -> bool {
        self.heard || self.confirmed(me) > self.confirmed_before
    }

    fn has_majority(&self, me: u64) -> bool {
        self.silence.has_majority() || self.has_sign(me)
    }

    /// Returns whether a voter has not been asked since the last demanded number was taken. Every voter is
    /// asked, not just a majority, because it is not known which of them will answer.
    fn wants_round(&self, me: u64) -> bool {
        let Some((&newest, _)) = self.waiters.range(..=self.demanded).next_back() else {
            return false;
        };
        let is_asked = |voter: &u64| {
            let target = self.targets.get(voter);
            *voter == me || target.is_some_and(|target| target.queued > 0 || target.sent >= newest)
        };
        !self.voters.iter().flatten().all(is_asked)
    }

    /// Removes and returns the waiters whose number is confirmed, and the task that starts extra
    /// rounds if there is work for it.
    fn served(&mut self, me: u64) -> Vec<Waker> {
        if self.waiters.is_empty() && !self.is_settling {
            return Vec::new();
        }
        self.is_settling = false;
        let confirmed = self.confirmed(me);
        let later = self.waiters.split_off(&(confirmed + 1));
        let served = std::mem::replace(&mut self.waiters, later);
        served.into_values().chain(self.driver.take()).collect()
    }
}

/// Removes its waiter when the future ends or is dropped.
struct Waiting<'a> {
    rounds: &'a Rounds,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.rounds.inner.borrow_mut().waiters.remove(&self.number);
    }
}

/// See `Rounds::syncing`.
pub(crate) struct Syncing(Rc<Rounds>);

impl Drop for Syncing {
    fn drop(&mut self) {
        self.0.inner.borrow_mut().syncing -= 1;
    }
}

/// Tracks which round number a frame carried, so that its acceptance can credit the follower.
pub(crate) struct Stamp {
    rounds: Rc<Rounds>,
    target: u64,
    leader: LeaderId,
    state: RefCell<Carried>,
}

#[derive(Clone, Copy)]
enum Carried {
    Queued,
    Sent(u64),
    Spent,
}

impl Stamp {
    /// Stamps the frame. Called right before its bytes are handed to the kernel. Returns false if
    /// the term in which it was queued has ended: then the frame must not be sent.
    pub(crate) fn hand_over(&self) -> bool {
        let mut inner = self.rounds.inner.borrow_mut();
        if !inner.leads_as(&self.leader) {
            self.state.replace(Carried::Spent);
            return false;
        }
        let last = inner.last;
        let target = inner.targets.entry(self.target).or_default();
        assert!(matches!(*self.state.borrow(), Carried::Queued), "a frame is handed over once");
        target.queued = target.queued.saturating_sub(1);
        target.sent = target.sent.max(last);
        self.state.replace(Carried::Sent(last));
        true
    }

    /// Credits the follower, which has accepted this very frame.
    pub(crate) fn accepted(&self) {
        let Carried::Sent(number) = self.state.replace(Carried::Spent) else { return };
        let mut inner = self.rounds.inner.borrow_mut();
        if !inner.leads_as(&self.leader) {
            return;
        }
        let target = inner.targets.entry(self.target).or_default();
        target.credited = target.credited.max(number);
        let woken = inner.served(self.rounds.me);
        drop(inner);
        woken.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Stamp {
    fn drop(&mut self) {
        if !matches!(*self.state.borrow(), Carried::Queued) {
            return;
        }
        let mut inner = self.rounds.inner.borrow_mut();
        if !inner.leads_as(&self.leader) {
            return;
        }
        if let Some(target) = inner.targets.get_mut(&self.target) {
            target.queued = target.queued.saturating_sub(1);
        }
        let driver = inner.driver.take();
        drop(inner);
        driver.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests;
