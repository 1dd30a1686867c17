//! How a cluster tells to which release it can return.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process::beside_others;
use serde_json::Value;

use crate::commands::leasehold;
use crate::listing::Listing;
use crate::run::{program, run, spec};

const METRIC: &str = "leasehold_shard_rollback_release";

/// Scripts and alerts compare these values, so their types are not enough.
#[test]
fn status_and_the_metric_name_the_release_as_before() {
    let _slot = beside_others();
    let mut listing = Listing::default();
    for (setting, release) in [("0.7", "0.7.0"), ("v0.8.0", "0.7.0")] {
        let cluster = Cluster::start(spec(1).flag("rollback-to", setting)).expect("a cluster");
        let mut status = Value::Null;
        until(&format!("status names {release}"), || {
            let printed = run(leasehold(&cluster, "status")).stdout;
            status = serde_json::from_str(&printed).unwrap_or_default();
            status["rollback_release"] == release
        });
        let metric = cluster.metric(1, METRIC, "shard=\"0\"").expect(METRIC);
        let subject = format!("a new cluster with rollback-to = {setting}");
        listing.add(&subject, format!("status .rollback_release: {}", status["rollback_release"]));
        listing.add(&subject, format!("{METRIC} {metric}"));
    }
    listing.check("rollback");
}

#[test]
fn a_way_back_that_cannot_be_kept_is_refused() {
    let output = run(program("leaseholdd check-config --node-id=1 --data-dir=d --rollback-to=0.6"));
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.stderr.contains("stay on your release"), "{output:?}");
}
