//! Tracks how current this node's applied state is: for watchers, for acquires that wait here, and
//! for stale reads.
//!
//! A node reports only what it has applied, and only the leader knows the latest revision. So while
//! there are watchers, waiters or recent stale reads, this node regularly asks the leader for the
//! shard's revision, linearizably. Once it has applied that revision, it has everything that was
//! acknowledged before it *asked*; the reported age counts from then, so it is never too low. After
//! `BEHIND_MAX` without being current, watchers get `no_quorum`. A waiter may already have been
//! granted its key without learning of it. So waits are answered with `resync` much sooner: as soon
//! as an election would be over and another node could report the grant. Watchers are sent away at the
//! same time, but only once: if no other node is current either, they must stay somewhere to be told so.
//!
//! The node asks five times a second. If it cannot show for 3 s that it is current, its watchers hear so within
//! another 5 s, and again when it is current. Waits get `resync` after 600 ms, or later on slow hardware.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{NodeId, Revision};
use leasehold_protocol::peer::special::{LIMIT_IF_WATCHED, URGENT_PROBE};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{Freshness as Wanted, ListRequest, Request};
use openraft::AsyncRuntime;

use super::{Origin, Shard};
use crate::env::channels::Notify;
use crate::env::{Clock, Env, FastTime, MonoTime};

/// How long after a probe from a node with watchers the leader tells its followers of every commit at once.
const WATCHED_FOR: Duration = Duration::from_secs(1);
/// Interval between questions to the leader, while anybody needs the answer.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(200);
/// Interval after a question that got no answer.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// How much longer than a change of leader this node may be unsure whether it is current before its
/// waiters are sent away.
const UNSURE_MARGIN: Duration = Duration::from_millis(300);
/// How many waits are answered at once, and the pause that lets other tasks run in between.
pub(super) const RESYNCS_LEN: usize = 512;
pub(super) const RESYNCS_PAUSE: Duration = Duration::from_millis(1);
/// How long this node may be unsure whether it is current before its watchers are told.
const BEHIND_MAX: Duration = Duration::from_secs(3);
/// How long after a stale read the age is still tracked, for the next one.
const READ_LATELY: Duration = Duration::from_secs(10);
/// How long a stale read waits until its age is known, if it was not tracked.
const AGE_WAIT: Duration = Duration::from_millis(50);
/// How often this node checks meanwhile whether it has caught up with the leader's answer.
const CATCH_UP_POLL: Duration = Duration::from_millis(1);

/// What a shard knows about how current its state is.
#[derive(Default)]
pub(super) struct Freshness {
    /// Everything that was acknowledged before this time is applied here.
    known: Cell<Option<MonoTime>>,
    /// The same moment on the fast clock, from which the age counts.
    known_fast: Cell<Option<FastTime>>,
    /// Time of the last stale read.
    read: Cell<Option<MonoTime>>,
    /// When another node last told this one that it has watchers.
    watched_elsewhere: Cell<Option<MonoTime>>,
    /// Notifies that `known` has changed.
    told: Notify,
    /// Wakes the task that asks the leader.
    needed: Notify,
}

impl Freshness {
    /// Notes a new watcher, waiter or stale read.
    pub(super) fn note_need(&self) {
        self.needed.notify_one();
    }

    fn is_known(&self, at: MonoTime, at_fast: FastTime) {
        self.known.set(self.known.get().max(Some(at)));
        self.known_fast.set(self.known_fast.get().max(Some(at_fast)));
        self.told.notify_all();
    }
}

impl<E: Env> Shard<E> {
    /// Records a stale read. Returns whether the age of the state is already tracked.
    pub(super) fn begin_stale_read(&self) -> bool {
        let lately = self.reads_stale();
        self.freshness.read.set(Some(self.clock.now()));
        if !lately {
            self.freshness.note_need();
        }
        lately || !self.watches.hub().is_quiet()
    }

    /// Returns whether there was a stale read recently.
    fn reads_stale(&self) -> bool {
        let read = self.freshness.read.get();
        read.is_some_and(|at| self.clock.now().since(at) <= READ_LATELY)
    }

    /// Records whether a peer's request is the probe of a node with watchers.
    pub(super) fn note_watchers(&self, request: &Request) {
        if let Request::List(ListRequest { prefix, limit: LIMIT_IF_WATCHED, .. }) = request
            && prefix == URGENT_PROBE
        {
            self.freshness.watched_elsewhere.set(Some(self.clock.now()));
        }
    }

    /// Returns whether another node has recently had watchers.
    pub(super) fn is_watched_elsewhere(&self) -> bool {
        let told = self.freshness.watched_elsewhere.get();
        told.is_some_and(|at| self.clock.now().since(at) <= WATCHED_FOR)
    }

    /// Waits briefly until the age is known again.
    pub(super) async fn await_age(&self) {
        let read = self.freshness.read.get();
        let found = async {
            while self.freshness.known.get() < read {
                self.freshness.told.notified().await;
            }
        };
        let _found_or_not = E::Rt::timeout(AGE_WAIT, found).await;
    }

    /// Returns an upper bound for the age of the applied state, in milliseconds; `None` if it is
    /// not known.
    pub(super) fn age_ms(&self) -> Option<u32> {
        let age = self.clock.fast_now().since(self.freshness.known_fast.get()?);
        // Rounded up: it is an upper bound.
        Some(u32::try_from(age.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX))
    }

    /// Tracks whether this node is current, as long as the shard exists. Runs as one task.
    pub async fn run_freshness(self: Rc<Self>) {
        loop {
            self.freshness.needed.notified().await;
            self.follow_freshness().await;
        }
    }

    /// Runs while there are watchers, waiters, reads of a state or recent stale reads.
    async fn follow_freshness(&self) {
        let (mut tick, mut fresh_at) = (0, self.clock.now());
        // When waits were last answered with `resync`.
        let mut resynced_at = fresh_at;
        // Whether this node has been current since it last sent its watchers away.
        let mut was_current = false;
        // The shard's revision as the leader reported it, and when the leader was asked.
        let mut awaited: Option<(Revision, MonoTime, FastTime)> = None;
        while !self.watches.hub().is_quiet()
            || !self.waits.borrow().is_empty()
            || self.reads_stale()
        {
            let (asked, asked_fast) = (self.clock.now(), self.clock.fast_now());
            let answer = self.present_revision(URGENT_PROBE).await;
            let pause = if answer.is_ok() { ASK_EVERY } else { ASK_AGAIN_AFTER };
            if let Ok(present) = answer
                && awaited.is_none()
            {
                awaited = Some((present, asked, asked_fast));
                if tick == 0 && self.reads_stale() {
                    self.await_revision(present, asked.after(AGE_WAIT)).await;
                }
            }
            let mut known = false;
            if let Some((present, asked, asked_fast)) = awaited
                && self.watches.hub().head() >= present
            {
                // Having reached that revision counts only if it did not take too long.
                known = self.clock.now().since(asked) <= BEHIND_MAX;
                (fresh_at, awaited) = (fresh_at.max(asked), None);
                self.freshness.is_known(asked, asked_fast);
            }
            if known {
                was_current |= self.clock.now().since(fresh_at) <= self.unsure_max();
                self.watches.set_quorum(true);
            } else if self.clock.now().since(fresh_at) > BEHIND_MAX {
                self.watches.set_quorum(false);
            }
            if self.clock.now().since(fresh_at.max(resynced_at)) > self.unsure_max() {
                self.resync_waits().await;
                if was_current {
                    was_current = false;
                    let watchers = self.watches.hub().names();
                    self.send_watchers_away(watchers).await;
                }
                resynced_at = self.clock.now();
            }
            tick += 1;
            self.watches.tick(tick, self.clock.now());
            E::Rt::sleep(pause).await;
        }
    }

    /// Waits until `revision` is applied here, but not beyond the deadline. A
    /// follower of a busy shard is nearly always a moment behind.
    pub(super) async fn await_revision(&self, revision: Revision, deadline: MonoTime) {
        while self.watches.hub().head() < revision && self.clock.now() < deadline {
            E::Rt::sleep(CATCH_UP_POLL).await;
        }
    }

    /// Returns how long this node may be unsure whether it is current while there are waiters or watchers.
    pub(super) fn unsure_max(&self) -> Duration {
        self.group.failover() + UNSURE_MARGIN
    }

    /// Ends all waits at once. The future answers them with `resync`, a few at a time, so that neither
    /// this core nor the next node has to handle all of them at once: their clients must send their
    /// acquires again under the same number.
    pub(super) fn resync_waits(&self) -> impl Future<Output = ()> + use<E> {
        let mut waits = self.waits.borrow_mut().take_all().peekable();
        async move {
            while waits.peek().is_some() {
                for to in waits.by_ref().take(RESYNCS_LEN) {
                    to.error(ErrorCode::RESYNC, NodeId(0));
                }
                E::Rt::sleep(RESYNCS_PAUSE).await;
            }
        }
    }

    /// Returns the shard's present revision, by a linearizable read.
    pub(super) async fn present_revision(&self, probe: &[u8]) -> Result<Revision, ErrorCode> {
        let timeout_ms = u32::try_from(self.unsure_max().as_millis()).unwrap_or(u32::MAX);
        if let Some(leadership) = self.leads() {
            self.barrier(leadership, timeout_ms).await?;
            return Ok(self.state.borrow().revision());
        }
        let leader = self.elsewhere(Origin::Client).ok_or(ErrorCode::NO_QUORUM)?;
        let request = Request::List(ListRequest {
            shard: self.id,
            prefix: probe.to_vec(),
            after: Vec::new(),
            limit: if self.watches.hub().is_empty() { 1 } else { LIMIT_IF_WATCHED },
            freshness: Wanted::Linearizable,
            timeout_ms,
        });
        match self.ask(leader, &request, self.own_terms(), Self::timeout(timeout_ms)).await? {
            Reply::Keys(page) => Ok(page.revision),
            Reply::Error(error) => Err(error.code),
            _ => Err(ErrorCode::INTERNAL),
        }
    }
}
