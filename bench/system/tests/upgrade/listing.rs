//! A listing is whole whichever of the nodes can read ahead.

use futures_util::future::try_join_all;
use leasehold_harness::bare::calm;
use leasehold_harness::cluster::PATIENCE;

use crate::rig::Rig;
use crate::version::Version;

#[tokio::test(flavor = "multi_thread")]
async fn a_long_listing_is_whole_with_a_leader_of_either_version() {
    let mut rig = Rig::start(Version::Old, calm());
    rig.replace(1, Version::New);
    let client = rig.cluster.client().await;
    let session = client.session(10 * PATIENCE).expect("a valid TTL");
    let held: Vec<_> = (0..1500).map(|n| format!("list/{n:04}")).collect();
    let locks = held.iter().map(|name| session.lock(name.as_str()).into_future());
    let _guards = try_join_all(locks).await.expect("free");
    for leader in [1, 2, 1] {
        rig.make_leader(leader);
        let page = client.list("list/").limit(usize::MAX).await.expect("readable");
        assert!(page.keys.iter().map(|state| &state.info.key).eq(&held), "leader {leader}");
    }
    rig.assert_no_panic();
}
