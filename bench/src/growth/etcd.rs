//! Many holders, and a light user, in etcd.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::Client;
use leasehold_harness::clock::Deadline;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::holders::{Counts, Crowd, OPENING, TTL};
use crate::compare::peers::etcd::{Owner, name};
use crate::load::tasks::Locker as _;
use crate::network::etcd::hold_counting;

/// etcd is expected to open at least this many sessions in a second.
const OPENED_PER_S: u32 = 1_500;

pub(crate) async fn connect(addr: SocketAddr) -> Result<Owner, String> {
    Owner::new(Client::connect([addr.to_string()], None).await.map_err(name)?, false).await
}

/// Takes a lock on a connection of its own for each session, and renews it on a stream.
pub(super) async fn hold(crowd: Crowd) -> Result<impl Fn() -> Counts, String> {
    let (renewals, mut starts) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for number in 0..crowd.sessions {
        let renewals = Arc::clone(&renewals);
        starts.spawn(async move {
            sleep(crowd.start_of(number)).await;
            let owner = connect(crowd.addr).await?;
            hold_counting(&owner, &format!("held/{number:07}"), crowd.ttl, renewals).await
        });
    }
    let keepers = starts.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(move || Counts {
        renewals: renewals.load(Ordering::Relaxed),
        lost: keepers.iter().filter(|keeper| keeper.is_finished()).count(),
    })
}

/// Takes locks whose leases end as if their holders had died when this returns. Nothing renews them, because
/// etcd needs a message for each renewal, and so many would saturate it.
pub(super) async fn abandon_locks(addr: SocketAddr, sessions: usize) -> Result<(), String> {
    let owner = connect(addr).await?;
    let death = Deadline::after(Duration::from_secs(sessions as u64) / OPENED_PER_S + TTL / 2);
    let mut openers = JoinSet::new();
    for first in 0..OPENING {
        let owner = owner.clone();
        openers.spawn(async move {
            for number in (first..sessions).step_by(OPENING) {
                let since_renewal = TTL / 3 * first as u32 / OPENING as u32;
                let ttl_s = (death.left() + TTL).saturating_sub(since_renewal).as_secs() as i64;
                let lease =
                    owner.client.lease_client().grant(ttl_s, None).await.map_err(name)?.id();
                Owner { lease, ..owner.clone() }.acquire(&format!("held/{number:07}")).await?;
            }
            Ok::<_, String>(())
        });
    }
    openers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    if death.passed() {
        return Err(format!("etcd opened fewer than {OPENED_PER_S} sessions a second"));
    }
    sleep(death.left()).await;
    Ok(())
}
