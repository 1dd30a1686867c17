//! A request under a session from a pool.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::{Acquiring, LockRequest};
use tokio::time::Instant;

use crate::border::LockOptions;
use crate::error::Failure;
use crate::hold::{Owned, Pending, Positions, check_refusal, share};
use crate::options::{self, Limit};
use crate::pool::{Loan, Offer, Pool};

/// A request that was sent.
struct Sent {
    // Fields are dropped in this order: the request is withdrawn before its session is lent again.
    acquiring: Acquiring,
    loan: Loan,
}

/// What a request needs to move to another session.
struct Move {
    offer: Offer,
    request: LockRequest,
    wait: Limit,
    began: Instant,
    positions: Positions,
}

/// See `leasehold_begin`.
pub(crate) fn begin(
    pool: &Arc<Pool>,
    key: &[u8],
    options: &LockOptions,
    wait: Limit,
) -> Result<Pending, Failure> {
    if options.reentrant == 1 {
        let text = "options.reentrant does not go together with a pool: use a session";
        return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
    }
    let (mut loan, offer) = pool.lend(key, options.shared == 0 && options.permits == 0)?;
    loan.lock_delay = options.lock_delay()?;
    let request = options::apply(loan.session.lock(key), options, wait)?;
    let movable = offer.map(|offer| (offer, request.clone()));
    let mut acquiring = request.begin();
    check_refusal(acquiring.refusal())?;
    let positions = share(acquiring.queue_positions(Duration::ZERO));
    let movable = movable.map(|(offer, request)| Move {
        offer,
        request,
        wait,
        began: Instant::now(),
        positions: Arc::clone(&positions),
    });
    Ok(Pending::sent(positions, outcome(Sent { acquiring, loan }, movable)))
}

/// Waits for the grant, and takes an offered session unless the request has reached the cluster.
async fn outcome(mut sent: Sent, movable: Option<Move>) -> Result<Owned, leasehold::Error> {
    if let Some(Move { offer, mut request, wait, began, positions }) = movable {
        let offered = tokio::select! {
            biased;
            guard = &mut sent.acquiring => return Ok(Owned::One(guard?, Some(sent.loan))),
            offered = offer => offered,
        };
        if let Some(mut loan) = offered.ok().filter(|_| !sent.loan.is_open()) {
            loan.lock_delay = sent.loan.lock_delay;
            if let Some(wait) = wait.0.filter(|wait| !wait.is_zero()) {
                // A wait of zero would mean a single try.
                let rest = wait.saturating_sub(began.elapsed()).max(Duration::from_millis(1));
                request = request.wait(rest);
            }
            sent = Sent { acquiring: request.under(&loan.session).begin(), loan };
            *positions.lock().unwrap_or_else(PoisonError::into_inner) =
                sent.acquiring.queue_positions(Duration::ZERO);
        }
    }
    let guard = (&mut sent.acquiring).await?;
    Ok(Owned::One(guard, Some(sent.loan)))
}
