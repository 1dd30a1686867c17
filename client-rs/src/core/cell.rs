//! The state that a guard reads without taking the core's lock: until when its hold is valid, and
//! how it ended.
//!
//! A reader compares with the clock at each call. So a process that slept past the end sees the end
//! in its first call after waking, whether or not its timers have fired. A hold that was once seen
//! as lost stays lost: the reader latches that, and the core checks the latch before it extends
//! anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_protocol::ids::{Mode, Token};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::acquisition::Acquisition;
use crate::clock::BootTime;
use crate::users::{Caller, Users};

/// Why a hold is at risk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RiskCause {
    /// The renewal is overdue and nothing is known about why: its answer has not come, or this
    /// process was not running.
    Late,
    /// No node could be reached.
    Unreachable,
    /// A node answers, but the cluster has no majority or no leader.
    NoQuorum,
    /// The cluster is about to end the lease.
    Expiring,
    /// An operator forced the hold's end; it is passed on when its validity runs out.
    Forced,
    /// The hold has a lease of its own, which is renewed only when asked.
    NotRenewed,
    /// The client's identity was removed, or its certificate or access token was revoked.
    IdentityRefused,
    /// The client's or the nodes' certificate is refused, for example because it has expired.
    CertificateRefused,
    /// No progress was reported in time for this hold, or for another one of its session.
    NoProgress,
}

impl RiskCause {
    const ALL: [Self; 9] = [
        Self::Late,
        Self::Unreachable,
        Self::NoQuorum,
        Self::Expiring,
        Self::Forced,
        Self::NotRenewed,
        Self::IdentityRefused,
        Self::CertificateRefused,
        Self::NoProgress,
    ];

    /// Returns the name in JSON and documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Unreachable => "unreachable",
            Self::NoQuorum => "no_quorum",
            Self::Expiring => "expiring",
            Self::Forced => "forced",
            Self::NotRenewed => "not_renewed",
            Self::IdentityRefused => "identity_refused",
            Self::CertificateRefused => "certificate_refused",
            Self::NoProgress => "no_progress",
        }
    }

    pub(super) const fn is_refusal(self) -> bool {
        matches!(self, Self::IdentityRefused | Self::CertificateRefused)
    }

    fn from_byte(byte: u8) -> Self {
        Self::ALL.into_iter().find(|cause| *cause as u8 == byte).unwrap_or(Self::Late)
    }
}

/// Why a hold was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// Its validity ended before a renewal was acknowledged.
    Expired,
    /// The cluster reported that the lease is dead.
    LeaseDead,
    /// An operator ended it.
    Forced,
    /// The session was closed.
    SessionClosed,
    /// The client library has failed, and nothing renews the hold any more.
    ClientFailed,
}

impl LossCause {
    const ALL: [Self; 5] =
        [Self::Expired, Self::LeaseDead, Self::Forced, Self::SessionClosed, Self::ClientFailed];

    /// Returns the name in JSON and documents.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::LeaseDead => "lease_dead",
            Self::Forced => "forced",
            Self::SessionClosed => "session_closed",
            Self::ClientFailed => "client_failed",
        }
    }
}

/// What a holder may believe at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldState {
    /// Held, and renewed in time.
    Held,
    /// Still held, but more than half of the TTL passed without an acknowledged renewal, or its
    /// end is decided.
    AtRisk {
        /// Why.
        cause: RiskCause,
        /// How long it is valid if nothing changes.
        remaining: Duration,
    },
    /// Not held any more; it never comes back.
    Lost(LossCause),
    /// Its client released it. Only a `HoldMonitor` shows this, because a guard is gone by then.
    Released,
}

/// What the library knows about the work under a hold. It never returns to an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The program keeps the guard itself.
    Unknown,
    /// The library runs the work, so any end of the hold interrupts it.
    Running,
    Finished,
    /// Its guard was dropped without `release` or `finish`, so it may have failed.
    Dropped,
    /// The work has returned an error.
    Failed,
    Interrupted,
}

const LIVE: u8 = 0;
const RELEASED: u8 = 1;
const LOST: u8 = 2;

/// A lease's validity.
#[derive(Debug)]
pub(crate) struct LeaseCell {
    valid_until: AtomicU64,
    ttl_ns: u64,
    cause: AtomicU8,
    /// Set before one of its holds is latched as expired, so that the core need not look at each.
    seen_expired: AtomicBool,
    /// See `lease::batch`. Only the core uses it.
    calm: AtomicBool,
}

impl LeaseCell {
    pub(crate) fn new(ttl: Duration, cause: RiskCause) -> Arc<Self> {
        Arc::new(Self {
            valid_until: AtomicU64::new(0),
            ttl_ns: ttl.as_nanos() as u64,
            cause: AtomicU8::new(cause as u8),
            seen_expired: AtomicBool::new(false),
            calm: AtomicBool::new(false),
        })
    }

    pub(crate) fn valid_until(&self) -> BootTime {
        BootTime(self.valid_until.load(Ordering::Acquire))
    }

    /// Moves the end to a later time, never to an earlier one.
    pub(crate) fn extend(&self, until: BootTime) {
        self.valid_until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Whether one of its holds may have been latched as expired.
    pub(crate) fn was_seen_expired(&self) -> bool {
        self.seen_expired.load(Ordering::Acquire)
    }

    pub(super) fn is_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed)
    }

    pub(super) fn set_calm(&self, calm: bool) {
        // Guards on other threads read this cell, and a store would take it from their caches.
        if self.is_calm() != calm {
            self.calm.store(calm, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_cause(&self, cause: RiskCause) {
        self.cause.store(cause as u8, Ordering::Release);
    }

    /// Whether a renewal has found the cluster unavailable, and none has succeeded since.
    pub(crate) fn is_cut_off(&self) -> bool {
        let cause = RiskCause::from_byte(self.cause.load(Ordering::Acquire));
        matches!(cause, RiskCause::Unreachable | RiskCause::NoQuorum) || cause.is_refusal()
    }

    /// Returns why its renewal is overdue, if it is.
    pub(super) fn risk(&self, now: BootTime) -> Option<RiskCause> {
        let cause = RiskCause::from_byte(self.cause.load(Ordering::Acquire));
        (now >= self.risk_from(self.valid_until())).then_some(cause)
    }

    /// Returns the time from which on a hold that is not renewed is at risk.
    pub(crate) fn risk_from(&self, until: BootTime) -> BootTime {
        until.before(Duration::from_nanos(self.ttl_ns / 2))
    }
}

/// One hold.
#[derive(Debug)]
pub(crate) struct HoldCell {
    lease: Arc<LeaseCell>,
    /// The end of a forced hold, which renewals do not extend.
    cap: AtomicU64,
    ended: AtomicU8,
    work: AtomicU8,
    token: AtomicU64,
    floor: AtomicU64,
    mode: AtomicU32,
    /// Number of changes that were announced.
    changes: AtomicU32,
    changed: Notify,
    progress_timeout: Option<Duration>,
    /// When the work counts as stuck, unless it reports progress.
    stuck_at: AtomicU64,
    pub(crate) acquisition: Acquisition,
    pub(crate) users: Users,
    has_outlasted_close: AtomicBool,
    /// Number of monitors whose last check has found the hold valid.
    pub(crate) promises: AtomicU32,
    /// Whether its guard has ended, and its release waits for those monitors.
    is_left_to_monitors: AtomicBool,
}

impl HoldCell {
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_nanos(self.lease.ttl_ns)
    }

    /// Creates the cell of a hold with this token, floor and mode.
    pub(crate) fn new(lease: Arc<LeaseCell>, (token, floor): (Token, Token), mode: Mode) -> Self {
        Self {
            lease,
            cap: AtomicU64::new(u64::MAX),
            ended: AtomicU8::new(LIVE),
            work: AtomicU8::new(Work::Unknown as u8),
            token: AtomicU64::new(token.0),
            floor: AtomicU64::new(floor.0),
            mode: AtomicU32::new(mode.0),
            changes: AtomicU32::new(0),
            changed: Notify::new(),
            progress_timeout: None,
            stuck_at: AtomicU64::new(BootTime::NEVER.0),
            acquisition: Acquisition::default(),
            users: Users::default(),
            has_outlasted_close: AtomicBool::new(false),
            promises: AtomicU32::new(0),
            is_left_to_monitors: AtomicBool::new(false),
        }
    }

    /// Sets the progress timeout, which begins now.
    pub(super) fn with_progress_timeout(
        mut self,
        timeout: Option<Duration>,
        now: BootTime,
    ) -> Self {
        self.progress_timeout = timeout;
        self.progress(now);
        self
    }

    /// Records that the work is not stuck at this time.
    pub(crate) fn progress(&self, at: BootTime) {
        if let Some(timeout) = self.progress_timeout {
            self.stuck_at.store(at.after(timeout).0, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_stuck(&self, now: BootTime) -> bool {
        now.0 >= self.stuck_at.load(Ordering::Relaxed)
    }

    /// Whether its lease's last renewal was held back, because some work under it was stuck.
    pub(crate) fn lacks_progress(&self) -> bool {
        self.lease.cause.load(Ordering::Acquire) == RiskCause::NoProgress as u8
    }

    pub(crate) fn note_work(&self, work: Work) {
        self.work.fetch_max(work as u8, Ordering::AcqRel);
    }

    /// Counts a dropped guard or partition as a failure, unless the library knows how the work has ended.
    pub(crate) fn note_drop(&self) {
        let (unknown, dropped) = (Work::Unknown as u8, Work::Dropped as u8);
        let _ = self.work.compare_exchange(unknown, dropped, Ordering::AcqRel, Ordering::Acquire);
    }

    pub(crate) fn leave_to_monitors(&self) {
        self.is_left_to_monitors.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_left_to_monitors(&self) -> bool {
        self.is_left_to_monitors.load(Ordering::SeqCst)
    }

    pub(crate) fn work(&self) -> Work {
        let states = [
            Work::Unknown,
            Work::Running,
            Work::Finished,
            Work::Dropped,
            Work::Failed,
            Work::Interrupted,
        ];
        states[usize::from(self.work.load(Ordering::Acquire))]
    }

    pub(crate) fn token(&self) -> Token {
        Token(self.token.load(Ordering::Acquire))
    }

    /// See `Grant::floor`.
    pub(crate) fn floor(&self) -> Token {
        Token(self.floor.load(Ordering::Acquire))
    }

    pub(crate) fn mode(&self) -> Mode {
        Mode(self.mode.load(Ordering::Acquire))
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.mode.store(mode.0, Ordering::Release);
    }

    /// Sets the token and the floor of a new grant. The mode is set afterwards, so a reader that
    /// sees the new mode sees the new token too.
    pub(crate) fn regrant(&self, (token, floor): (Token, Token)) {
        self.floor.store(floor.0, Ordering::Release);
        self.token.store(token.0, Ordering::Release);
    }

    /// Wakes all who wait for a change. Never call it while the core is locked: a waker is the
    /// user's code.
    pub(crate) fn announce(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Returns how many changes were announced.
    pub(crate) fn changes(&self) -> u32 {
        self.changes.load(Ordering::Acquire)
    }

    /// Resolves at the next announcement after the future was enabled or polled.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(super) fn until(&self) -> BootTime {
        self.lease.valid_until().min(BootTime(self.cap.load(Ordering::Acquire)))
    }

    /// Limits the validity to `until`.
    pub(crate) fn cap(&self, until: BootTime) {
        self.cap.fetch_min(until.0, Ordering::AcqRel);
    }

    pub(crate) fn is_capped(&self) -> bool {
        self.cap.load(Ordering::Acquire) != u64::MAX
    }

    /// Ends the hold because its client released it. It then no longer counts as held, nor as lost.
    pub(crate) fn release(&self) {
        let _ = self.ended.compare_exchange(LIVE, RELEASED, Ordering::AcqRel, Ordering::Acquire);
    }

    pub(super) fn is_released(&self) -> bool {
        self.ended.load(Ordering::Acquire) == RELEASED
    }

    /// Marks the hold as lost, unless it ended before; the first end stays. Returns the loss that
    /// counts.
    pub(crate) fn lose(&self, cause: LossCause) -> Option<LossCause> {
        if cause == LossCause::Expired {
            self.lease.seen_expired.store(true, Ordering::Release);
        }
        let byte = LOST + cause as u8;
        let _ = self.ended.compare_exchange(LIVE, byte, Ordering::AcqRel, Ordering::Acquire);
        self.lost()
    }

    /// Marks the hold as lost because of a close. Returns whether somebody else may still be working under it.
    pub(super) fn lose_to_close(&self, closer: Caller) -> bool {
        let was_live = self.lose(LossCause::SessionClosed) == Some(LossCause::SessionClosed);
        let may_be_working = matches!(self.work(), Work::Unknown | Work::Running);
        self.is_left_to_monitors()
            || was_live && may_be_working && self.users.has_other_than(closer)
    }

    pub(super) fn note_outlasted_close(&self) {
        self.has_outlasted_close.store(true, Ordering::Release);
    }

    /// Whether a close has left it to its users (`flow::close`).
    pub(crate) fn has_outlasted_close(&self) -> bool {
        self.has_outlasted_close.load(Ordering::Acquire)
    }

    /// Returns the loss, if one was latched.
    pub(crate) fn lost(&self) -> Option<LossCause> {
        let byte = self.ended.load(Ordering::Acquire);
        LossCause::ALL.into_iter().find(|cause| LOST + *cause as u8 == byte)
    }

    /// Returns how long the hold is valid without another renewal; zero if it has ended. Latches an
    /// end that the clock shows.
    pub(crate) fn remaining(&self, now: BootTime) -> Duration {
        let until = self.until();
        if now >= until {
            // Reports the same cause whether a reader or the core notices the end first.
            self.lose(if self.is_capped() { LossCause::Forced } else { LossCause::Expired });
        }
        if self.ended.load(Ordering::Acquire) == LIVE { until.since(now) } else { Duration::ZERO }
    }

    /// Returns the state.
    pub(crate) fn state(&self, now: BootTime) -> HoldState {
        let remaining = self.remaining(now);
        if remaining.is_zero() {
            return self.lost().map_or(HoldState::Released, HoldState::Lost);
        }
        if self.is_capped() {
            return HoldState::AtRisk { cause: RiskCause::Forced, remaining };
        }
        if now < self.lease.risk_from(self.until()) {
            return HoldState::Held;
        }
        let cause = RiskCause::from_byte(self.lease.cause.load(Ordering::Acquire));
        HoldState::AtRisk { cause, remaining }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn held_until(seconds: u64) -> (Arc<LeaseCell>, HoldCell) {
        let lease = LeaseCell::new(TTL, RiskCause::Late);
        lease.extend(BootTime(seconds * 1_000_000_000));
        let granted = (Token(5), Token(5));
        (Arc::clone(&lease), HoldCell::new(lease, granted, Mode::EXCLUSIVE))
    }

    fn at(seconds: u64) -> BootTime {
        BootTime(seconds * 1_000_000_000)
    }

    #[test]
    fn held_then_at_risk_then_lost() {
        let (lease, hold) = held_until(20);
        assert_eq!(hold.state(at(14)), HoldState::Held);
        lease.set_cause(RiskCause::NoQuorum);
        let remaining = Duration::from_secs(4);
        assert_eq!(hold.state(at(16)), HoldState::AtRisk { cause: RiskCause::NoQuorum, remaining });
        assert_eq!(hold.state(at(20)), HoldState::Lost(LossCause::Expired));
    }

    #[test]
    fn a_seen_loss_is_latched_against_a_late_renewal() {
        let (lease, hold) = held_until(20);
        assert_eq!(hold.remaining(at(21)), Duration::ZERO);
        lease.extend(at(40));
        assert_eq!(hold.state(at(22)), HoldState::Lost(LossCause::Expired));
        assert_eq!(hold.lose(LossCause::Forced), Some(LossCause::Expired), "the first cause stays");
    }

    #[test]
    fn a_forced_hold_is_not_extended() {
        let (lease, hold) = held_until(20);
        hold.cap(lease.valid_until());
        lease.extend(at(40));
        assert!(matches!(hold.state(at(11)), HoldState::AtRisk { cause: RiskCause::Forced, .. }));
        assert_eq!(hold.remaining(at(20)), Duration::ZERO);
        assert_eq!(hold.lost(), Some(LossCause::Forced));
    }

    #[test]
    fn a_released_hold_is_neither_held_nor_lost() {
        let (_, hold) = held_until(20);
        hold.release();
        assert_eq!(hold.remaining(at(1)), Duration::ZERO);
        assert_eq!(hold.state(at(1)), HoldState::Released);
        assert_eq!(hold.lost(), None);
        assert_eq!(hold.lose(LossCause::Expired), None);
    }
}
