//! The holds under which a command runs: one key, several keys at once, or several one after the
//! other.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold::error::ErrorCode;
use leasehold::keys::Holder;
use leasehold::lock::{HoldMonitor, LockAllRequest, MultiGuard, QueuePositions, ReleaseRequests};
use leasehold::{Client, Error, ErrorKind, Guard, Session};
use tokio::time::{Instant, sleep, timeout_at};

use super::super::beside;
use super::super::connect::connect_within;
use super::super::exit::CliError;
use super::super::times::wall_ms;
use super::super::waiting::POSITION_EVERY;
use super::keeper::say;
use super::{Grant, Order, OrderMode, Word};

/// Time beyond the limit of a wait in which the slots or floors of a grant may still be read.
const OVERTIME: Duration = Duration::from_secs(1);
/// Pause between two attempts to read them.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) enum Hold {
    One(Guard),
    /// Several keys, granted in one step and lost together.
    Several(MultiGuard),
    /// Several keys, granted and lost individually.
    Each(Vec<Guard>),
}

impl Hold {
    pub(super) fn watches(&self) -> Vec<HoldMonitor> {
        match self {
            Self::One(guard) => vec![guard.monitor()],
            Self::Several(guard) => vec![guard.monitor()],
            Self::Each(guards) => guards.iter().map(Guard::monitor).collect(),
        }
    }

    /// Returns the grant, and outlasts an outage of the cluster to read it.
    async fn grant_patiently(&self, order: &Order) -> Result<Grant, Error> {
        loop {
            match self.grant(order).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown) =>
                {
                    sleep(PAUSE).await;
                }
                read => return read,
            }
        }
    }

    async fn grant(&self, order: &Order) -> Result<Grant, Error> {
        let (holds, slots): (Vec<(u64, u64)>, _) = match self {
            Self::One(guard) => {
                let slots = if order.takes_permits() { guard.slots().await? } else { Vec::new() };
                (vec![numbers(guard)], slots)
            }
            Self::Several(guard) => {
                let tokens = guard.holds().into_iter().map(|(_, token)| token.0);
                let floors = guard.floors().await?.into_iter().map(|floor| floor.0);
                (tokens.zip(floors).collect(), Vec::new())
            }
            Self::Each(guards) => {
                let of = |key: &String| guards.iter().find(|guard| guard.key() == key.as_str());
                (order.keys().filter_map(of).map(numbers).collect(), Vec::new())
            }
        };
        let (tokens, floors) = holds.into_iter().unzip();
        Ok(Grant { tokens, floors, slots })
    }

    /// Returns the requests to release each key, one stream per key.
    pub(super) fn release_requests(&self) -> Vec<ReleaseRequests> {
        match self {
            Self::One(guard) => guard.release_requests().into_iter().collect(),
            Self::Several(guard) => guard.release_requests().unwrap_or_default(),
            Self::Each(guards) => {
                guards.iter().filter_map(|guard| guard.release_requests().ok()).collect()
            }
        }
    }

    pub(super) async fn release(self) {
        // Through `run`, the library learns that the work has finished, however little time is left.
        let finish = |guard: Guard| guard.run(async {});
        // An error means that the hold was lost before: it is no longer held in either case.
        match self {
            Self::One(guard) => drop(finish(guard).await),
            Self::Several(guard) => drop(guard.run(async {}).await),
            Self::Each(guards) => drop(join_all(guards.into_iter().map(finish)).await),
        }
    }
}

/// The token and the floor of a hold.
fn numbers(guard: &Guard) -> (u64, u64) {
    (guard.token().0, guard.floor().0)
}

/// Connects, and takes the time for it off the wait for the lock.
pub(super) async fn connect(order: &mut Order) -> Result<Client, CliError> {
    let config = order.options.config()?.label(order.label.clone());
    let tell = async |error: &Error| {
        let _ = say(&Word::NoAnswer { why: error.message().to_owned() }).await;
    };
    let (client, wait) = connect_within(&order.options, config, order.wait(), tell).await?;
    order.wait_ms = wait.map(|wait| wait.as_millis() as u64);
    Ok(client)
}

/// Waits for the keys. The wait includes reading what the command is told of its grant: if the keys
/// are lost before that succeeds, it queues again.
pub(super) async fn acquire(
    client: &Client,
    order: &mut Order,
) -> Result<(Session, Hold, Grant), Error> {
    let session = client.session(Duration::from_millis(order.ttl_ms))?;
    let until = order.wait().and_then(|wait| Instant::now().checked_add(wait));
    loop {
        let hold = if order.each {
            Hold::Each(acquire_each(&session, order).await?)
        } else if order.also.is_empty() {
            Hold::One(acquire_one(&session, order).await?)
        } else {
            Hold::Several(acquire_several(&session, order).await?)
        };
        let grant = match until {
            _ if order.wait_ms == Some(0) => Ok(hold.grant(order).await?),
            Some(until) => {
                timeout_at(until.max(Instant::now()) + OVERTIME, hold.grant_patiently(order))
                    .await
                    .map_err(|_| no_answer())?
            }
            None => hold.grant_patiently(order).await,
        };
        match grant {
            Err(error)
                if error.kind() == ErrorKind::Lost || error.code() == ErrorCode::NOT_QUEUED => {}
            grant => return Ok((session, hold, grant?)),
        }
        if let Some(until) = until {
            let left = until.checked_duration_since(Instant::now()).ok_or_else(no_answer)?;
            order.wait_ms = Some((left.as_millis() as u64).max(1));
        }
    }
}

/// Returns whether a refusal may count as the usual conflict. With a minimum hold, that takes a hold younger
/// than it. An older one belongs to an earlier run of the job, which may hang.
pub(super) async fn is_done_elsewhere(client: &Client, order: &Order, refusal: &Error) -> bool {
    let Some(min_hold) = order.min_hold else { return true };
    if !matches!(refusal.code(), ErrorCode::HELD | ErrorCode::TIMED_OUT) {
        return false;
    }
    let (Ok(key), Ok(now_ms)) = (client.get(order.key.clone()).await, wall_ms()) else {
        return false;
    };
    // After a wait, the holder may also be the one that was there at its start.
    let oldest = (min_hold + OVERTIME).saturating_add(order.wait().unwrap_or_default());
    let age = |holder: &Holder| Duration::from_millis(now_ms.saturating_sub(holder.since_ms));
    key.info.holders.iter().all(|holder| age(holder) <= oldest)
}

fn no_answer() -> Error {
    let text = "the lock was granted, but then the cluster did not answer within --wait";
    Error::new(ErrorCode::UNREACHABLE, text)
}

async fn acquire_one(session: &Session, order: &Order) -> Result<Guard, Error> {
    let mut request = session.lock(order.key.clone()).patient();
    if let Some(value) = &order.value {
        request = request.value(value.clone());
    }
    if let Some(wait) = order.wait() {
        request = request.wait(wait);
    }
    if let Some(time) = order.min_hold {
        request = request.min_hold(time);
    }
    request = match order.mode {
        OrderMode::Exclusive => request,
        OrderMode::Shared => request.shared(),
        OrderMode::Permits { permits, limit } => request.permits(permits, limit),
    };
    let mut acquiring = request.lock_delay(order.lock_delay()).begin();
    let places = acquiring.queue_positions(POSITION_EVERY);
    beside(acquiring, tell_places(order, places)).await
}

async fn acquire_several(session: &Session, order: &Order) -> Result<MultiGuard, Error> {
    let keys = order.keys().cloned();
    let mut request = if order.mode == OrderMode::Shared {
        keys.fold(session.lock_all::<String>([]), LockAllRequest::and_shared)
    } else {
        session.lock_all(keys)
    }
    .patient();
    if let Some(value) = &order.value {
        request = request.value(value.clone());
    }
    if let Some(wait) = order.wait() {
        request = request.wait(wait);
    }
    let mut acquiring = request.lock_delay(order.lock_delay()).begin();
    let places = acquiring.queue_positions(POSITION_EVERY);
    beside(acquiring, tell_places(order, places)).await
}

async fn acquire_each(session: &Session, order: &Order) -> Result<Vec<Guard>, Error> {
    let mut request =
        session.lock_each(order.keys().cloned()).patient().lock_delay(order.lock_delay());
    if let Some(value) = &order.value {
        request = request.value(value.clone());
    }
    if let Some(wait) = order.wait() {
        request = request.wait(wait);
    }
    request.await
}

/// Reports each change of the position in the queue to the supervisor, if requested.
async fn tell_places(order: &Order, mut positions: QueuePositions) {
    if !order.show_place {
        return;
    }
    while let Some(Ok(position)) = positions.next().await {
        let _ = say(&Word::Place { place: position.into() }).await;
    }
}
