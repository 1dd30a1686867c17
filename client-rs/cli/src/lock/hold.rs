//! The holds under which a command runs: one key, several keys at once, or several one after the
//! other.

use std::time::Duration;

use leasehold::lock::{HoldMonitor, LockAllRequest, MultiGuard, QueuePositions, ReleaseRequests};
use leasehold::{Client, Error, Guard, Session};

use super::super::beside;
use super::super::connect::connect_within;
use super::super::exit::CliError;
use super::super::waiting::POSITION_EVERY;
use super::keeper::say;
use super::{Grant, Order, OrderMode, Word};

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

    pub(super) async fn grant(&self, order: &Order) -> Result<Grant, Error> {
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
        // An error means that the hold was lost before: it is no longer held in either case.
        match self {
            Self::One(guard) => drop(guard.release().await),
            Self::Several(guard) => drop(guard.release().await),
            Self::Each(guards) => {
                for guard in guards {
                    let _ = guard.release().await;
                }
            }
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

pub(super) async fn acquire(client: &Client, order: &Order) -> Result<(Session, Hold), Error> {
    let session = client.session(Duration::from_millis(order.ttl_ms))?;
    let hold = if order.each {
        Hold::Each(acquire_each(&session, order).await?)
    } else if order.also.is_empty() {
        Hold::One(acquire_one(&session, order).await?)
    } else {
        Hold::Several(acquire_several(&session, order).await?)
    };
    Ok((session, hold))
}

async fn acquire_one(session: &Session, order: &Order) -> Result<Guard, Error> {
    let mut request = session.lock(order.key.clone()).patient();
    if let Some(value) = &order.value {
        request = request.value(value.clone());
    }
    if let Some(wait) = order.wait() {
        request = request.wait(wait);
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
