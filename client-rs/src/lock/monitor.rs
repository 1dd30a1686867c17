//! `HoldMonitor`: what is known about a hold, without any claim on it.

use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold_protocol::ids::{Mode, Token};

use crate::clock::{BootTime, sleep_for};
use crate::core::{Acquisition, Held, HoldCell, HoldState, LossCause, RiskCause, Work};
use crate::stream::{Step, Steps, impl_next};
use crate::timer::sleep;
use crate::users::Caller;

/// What is known about a hold. It can be cloned and given to other threads and tasks.
///
/// After a check with `remaining` or `state`, its owner may be in the middle of a step. So if the guard ends without
/// a success, the lock passes on only when this monitor has seen that end or is dropped, or the time
/// that it has promised is over.
#[derive(Debug)]
pub struct HoldMonitor {
    cell: Arc<HoldCell>,
    /// The number of changes that this monitor has noticed.
    noticed: u32,
    /// Whether it counts in `HoldCell::promises`.
    has_promised: AtomicBool,
}

impl Clone for HoldMonitor {
    fn clone(&self) -> Self {
        let cell = Arc::clone(&self.cell);
        Self { cell, noticed: self.noticed, has_promised: AtomicBool::new(false) }
    }
}

impl Drop for HoldMonitor {
    fn drop(&mut self) {
        self.retract();
    }
}

impl HoldMonitor {
    pub(super) fn new(held: Held) -> Self {
        held.cell.users.add_caller();
        Self { cell: held.cell, noticed: 0, has_promised: AtomicBool::new(false) }
    }

    /// Makes the calling thread or task a user, under whom a close does not free the hold. For the C library.
    #[doc(hidden)]
    #[inline]
    pub fn note_user(&self) {
        self.cell.users.add_caller();
    }

    /// Keeps every close from freeing the hold, even one by its only user. For the C library.
    #[doc(hidden)]
    pub fn outlast_close(&self) {
        self.cell.users.add_unknown();
    }

    /// Whether a close has reported the hold as lost, and left it to its users. For the C library.
    #[doc(hidden)]
    pub fn has_outlasted_close(&self) -> bool {
        self.cell.has_outlasted_close()
    }

    /// Lets every close free the hold, because no work depends on it.
    pub(crate) fn disregard_users(&self) {
        self.cell.users.disregard();
    }

    /// Has no effect once the release has begun.
    pub(crate) fn note_work(&self, work: Work) {
        self.cell.note_work(work);
    }

    /// Makes the coming release that of failed work. For the C library and the command line.
    #[doc(hidden)]
    pub fn note_failure(&self) {
        self.note_work(Work::Failed);
    }

    pub(crate) fn work(&self) -> Work {
        self.cell.work()
    }

    /// Like `note_failure`, for work that only may have failed. See `HoldCell::note_drop`.
    #[doc(hidden)]
    pub fn note_drop(&self) {
        self.cell.note_drop();
    }

    /// Ends the hold as released, unless it is lost, if only by the clock.
    pub(super) fn mark_released(&self) {
        if !self.cell.remaining(BootTime::now()).is_zero() {
            self.cell.release();
        }
    }

    /// Wakes whoever waits for the end of a hold that its guard has ended.
    pub(super) fn announce(&self) {
        self.cell.announce();
    }

    /// Returns the TTL: the longest time for which a renewal makes the hold valid.
    pub fn ttl(&self) -> Duration {
        self.cell.ttl()
    }

    /// See `Guard::token`.
    pub fn token(&self) -> Token {
        self.cell.token()
    }

    /// See `Guard::acquisition`.
    pub fn acquisition(&self) -> Acquisition {
        self.cell.acquisition
    }

    /// See `Guard::floor`.
    pub fn floor(&self) -> Token {
        self.cell.floor()
    }

    /// See `Guard::mode`.
    pub fn mode(&self) -> Mode {
        self.cell.mode()
    }

    /// See `Guard::remaining`.
    pub fn remaining(&self) -> Duration {
        self.promise();
        let remaining = self.remaining_for_guard();
        if remaining.is_zero() {
            self.retract();
        }
        remaining
    }

    /// See `Guard::state`.
    pub fn state(&self) -> HoldState {
        self.promise();
        let state = self.state_for_guard();
        if matches!(state, HoldState::Lost(_) | HoldState::Released) {
            self.retract();
        }
        state
    }

    /// Promises nothing, because no check of a guard outlives the guard.
    pub(super) fn remaining_for_guard(&self) -> Duration {
        self.note_user();
        self.cell.remaining(BootTime::now())
    }

    pub(super) fn state_for_guard(&self) -> HoldState {
        self.note_user();
        self.cell.state(BootTime::now())
    }

    /// Call it before a check. Then that check either sees the end of the guard, or is seen by it.
    #[inline]
    fn promise(&self) {
        if !self.has_promised.load(Ordering::Relaxed)
            && !self.has_promised.swap(true, Ordering::Relaxed)
        {
            self.cell.promises.fetch_add(1, Ordering::SeqCst);
            fence(Ordering::SeqCst);
        }
    }

    /// Takes back what its checks have promised.
    #[inline]
    pub(crate) fn retract(&self) {
        if self.has_promised.load(Ordering::Relaxed)
            && self.has_promised.swap(false, Ordering::Relaxed)
        {
            let was_last = self.cell.promises.fetch_sub(1, Ordering::SeqCst) == 1;
            if was_last && self.cell.is_left_to_monitors() {
                self.cell.announce();
            }
        }
    }

    /// Ends the hold like `mark_released`. If another thread or task may be in a step that a monitor has allowed,
    /// returns a future for the end of that step, or of the promised time.
    pub(super) fn end_under_monitors(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let promised = self.cell.remaining(BootTime::now());
        self.mark_released();
        fence(Ordering::SeqCst);
        let is_relied_on = self.cell.promises.load(Ordering::SeqCst) > 0
            && self.cell.users.has_other_than(Caller::in_async_code());
        // The release would free a hold that has outlasted a close. Any other lost one is not renewed.
        let promised = if self.has_outlasted_close() { self.ttl() } else { promised };
        if !is_relied_on || promised.is_zero() {
            return None;
        }
        self.cell.leave_to_monitors();
        let cell = Arc::clone(&self.cell);
        Some(async move {
            let let_go = async {
                loop {
                    let changed = cell.changed();
                    if cell.promises.load(Ordering::SeqCst) == 0 {
                        return;
                    }
                    changed.await;
                }
            };
            let _ = tokio::time::timeout(promised, let_go).await;
        })
    }

    /// See `Guard::progress`.
    pub fn progress(&self) {
        self.progress_at(BootTime::now());
    }

    pub(crate) fn progress_at(&self, time: BootTime) {
        self.cell.progress(time);
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.cell.is_stuck(BootTime::now())
    }

    /// Whether the hold has expired because of a progress timeout. For the C library.
    #[doc(hidden)]
    pub fn has_expired_stuck(&self) -> bool {
        self.cell.lost() == Some(LossCause::Expired) && self.cell.lacks_progress()
    }

    /// Explains a loss. `LossCause` cannot name a progress timeout, because programs match `Expired`.
    pub(super) fn explain(&self, cause: LossCause) -> String {
        if self.has_expired_stuck() { RiskCause::NoProgress.to_string() } else { cause.to_string() }
    }

    /// See `Guard::lost`.
    pub fn lost(&self) -> impl Future<Output = LossCause> + Send + 'static {
        let ended = self.ended();
        async move {
            match ended.await {
                Some(cause) => cause,
                None => pending().await,
            }
        }
    }

    /// See `Guard::ended`.
    pub fn ended(&self) -> impl Future<Output = Option<LossCause>> + Send + 'static {
        let mut hold = self.clone();
        async move {
            while hold.goes_on().await {}
            hold.cell.lost()
        }
    }

    /// The state at each change: at risk, held again, lost.
    pub fn changes(&self) -> HoldChanges {
        HoldChanges(Steps::new(self.clone(), next_change))
    }

    /// Waits for the next change. Returns false if the hold is over.
    ///
    /// The end is noticed without a message from the client, whose runtime may no longer run: each
    /// poll looks at the clock, and a timer of the caller's own triggers a poll at the end.
    pub(crate) async fn goes_on(&mut self) -> bool {
        let Self { cell, noticed, .. } = self;
        loop {
            let end = cell.remaining(BootTime::now());
            let (mut changed, mut end) = (pin!(cell.changed()), pin!(sleep(sleep_for(end))));
            let change = poll_fn(|context| {
                // Registers for the next change before it looks for earlier ones.
                let announced = changed.as_mut().poll(context);
                if cell.remaining(BootTime::now()).is_zero() {
                    return Poll::Ready(Some(false));
                }
                let changes = cell.changes();
                if std::mem::replace(noticed, changes) != changes {
                    return Poll::Ready(Some(true));
                }
                if announced.is_ready() {
                    return Poll::Ready(None);
                }
                // The timer is early, or the lease was renewed in the meantime.
                end.as_mut().poll(context).map(|()| None)
            });
            if let Some(goes_on) = change.await {
                return goes_on;
            }
        }
    }
}

/// The state of a hold at each change, as a stream. It ends after a loss, and when the hold is
/// released.
#[derive(Debug)]
pub struct HoldChanges(Steps<HoldMonitor, HoldState>);

fn next_change(mut hold: HoldMonitor) -> Step<HoldMonitor, HoldState> {
    Box::pin(async move {
        let state =
            if hold.goes_on().await { Some(hold.cell.state(BootTime::now())) } else { None };
        match state {
            Some(HoldState::Lost(_) | HoldState::Released) | None => {
                (hold.cell.lost().map(HoldState::Lost), None)
            }
            state => (state, Some(hold)),
        }
    })
}

impl Stream for HoldChanges {
    type Item = HoldState;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<HoldState>> {
        self.0.poll_next(context)
    }
}
impl_next!(HoldChanges, HoldState);
