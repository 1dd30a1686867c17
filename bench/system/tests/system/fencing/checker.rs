//! `leasehold::fence::Fence` with tokens of real locks: shared, exclusive, and of a semaphore.

use std::time::Duration;

use leasehold::fence::Fence;
use leasehold::{Client, Guard, Session};
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process::beside_others;
use leasehold_harness::runtime;
use tokio::runtime::Builder;

use crate::fencing::support::cluster;

async fn session(cluster: &Cluster) -> Session {
    let client = Client::with_config(cluster.client_config()).await.expect("connected");
    client.session(Duration::from_secs(10)).expect("in range")
}

fn admits(fence: &mut Fence, guard: &Guard) -> bool {
    fence.admit_shared(guard.token(), guard.floor()).is_ok()
}

#[test]
fn a_fence_accepts_those_who_hold_the_lock_and_no_others() {
    let _slot = beside_others();
    let cluster = cluster();
    runtime::with_workers(1).block_on(async {
        let (one, two) = (session(&cluster).await, session(&cluster).await);
        readers_and_writers(&one, &two).await;
        slots(&one, &two).await;
    });
}

async fn readers_and_writers(one: &Session, two: &Session) {
    let mut fence = Fence::default();
    let writer = one.lock("plan").await.expect("free");
    let late = writer.token();
    assert!(admits(&mut fence, &writer) && fence.lowest() == late);
    writer.release().await.expect("held");

    let readers = [
        one.lock("plan").shared().await.expect("free"),
        two.lock("plan").shared().await.expect("shared"),
    ];
    for reader in [&readers[1], &readers[0], &readers[1]] {
        assert!(admits(&mut fence, reader), "readers do not shut each other out");
    }
    assert!(fence.admit(late).is_err(), "the writer before the readers");
    let [reader, other] = readers;
    let late = other.token();
    other.release().await.expect("held");
    let token = reader.upgrade().await.expect("the only one");
    assert!(fence.admit(token).is_ok() && fence.admit(late).is_err());
    // A writer that becomes a reader keeps its token, and other readers do not shut it out.
    reader.downgrade().await.expect("held");
    let other = two.lock("plan").shared().await.expect("shared");
    assert!(admits(&mut fence, &other) && admits(&mut fence, &reader));
}

/// Each slot of a semaphore has a fence of its own.
async fn slots(one: &Session, two: &Session) {
    let mut fences = [Fence::default(); 2];
    let permit = async |session: &Session| session.lock("gpu").permits(1, 2).await.expect("free");
    let slot = async |guard: &Guard| guard.slots().await.expect("held")[0] as usize;
    let (first, second) = (permit(one).await, permit(two).await);
    let (a, b) = (slot(&first).await, slot(&second).await);
    assert_ne!(a, b);
    assert!(fences[b].admit(second.token()).is_ok() && fences[a].admit(first.token()).is_ok());
    let late = first.token();
    first.release().await.expect("held");
    let next = permit(one).await;
    assert_eq!(slot(&next).await, a, "the free slot");
    assert!(fences[a].admit(next.token()).is_ok() && fences[a].admit(late).is_err());
    assert!(fences[b].admit(second.token()).is_ok(), "the other slot's holder goes on");
}
