//! The setting `rollback-to`.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Printed as _;
use leasehold_harness::process::beside_others;

use crate::revocation::assert_has;

#[test]
#[ignore = "slow"]
fn slow_one_member_holds_all_shards_back_and_no_request_changes_that() {
    let _slot = beside_others();
    let spec = Spec { shards: 4, ..Spec::default() }
        .flag("rollback-to", "0.6")
        .flag("rejoin", true)
        .flag("ttl-max-s", 5);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let restart = |cluster: &mut Cluster, node| {
        cluster.terminate(node, PATIENCE).expect("it stops");
        cluster.revive(node).expect("it starts");
    };
    let all_shards_are_at = |cluster: &Cluster, release: f64| {
        let metric = "leasehold_shard_rollback_release";
        let of_shard = |shard| cluster.metric(1, metric, &format!("shard=\"{shard}\"")).ok();
        (0..4).all(|shard| of_shard(shard) == Some(release))
    };
    cluster.set_flag("rollback-to", None);
    restart(&mut cluster, 1);
    restart(&mut cluster, 2);
    assert_has(&cluster.cli(&["set-limit", "tpyo", "5"]).text(), "not_in_use");
    until("the old rules", || all_shards_are_at(&cluster, 600.0));
    until("status says so", || cluster.cli(&["status"]).text().contains("roll back to 0.6.0"));

    // Without a quorum, a restarted node cannot know, and must not say that the way back is closed.
    cluster.kill_all().expect("they stop");
    cluster.spawn(1).expect("it starts");
    until("it does not know", || all_shards_are_at(&cluster, 0.0));
    cluster.kill_all().expect("it stops");

    cluster.start_all().expect("they start without the setting");
    until("the new rules", || all_shards_are_at(&cluster, 700.0));

    // A setting that comes too late must not keep its node from rejoining.
    cluster.set_flag("rollback-to", Some("0.6.0"));
    cluster.wipe(3).expect("it starts");
    cluster.wait_ready(PATIENCE).expect("it rejoins");
    until("status says so", || cluster.cli(&["status"]).text().contains("roll back to 0.7.0"));
    until("status warns", || cluster.cli(&["status"]).text().contains("has rollback-to, although"));
}
