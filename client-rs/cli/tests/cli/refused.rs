//! A client whose credential is withdrawn says so, and reports no outage.

use leasehold_harness::cluster::{Cluster, Spec};
use rustix::process::Signal;
use serde_json::json;

use crate::eventually;
use crate::real::Real;

#[test]
#[ignore = "slow"]
fn slow_a_removed_identity_is_named_even_while_a_node_is_down() {
    let mut real =
        Real(Cluster::start(Spec::default().secure().expect("keys")).expect("a cluster"));
    real.0.kill(3).expect("it runs");
    let [mut holder, mut waiter] = [(); 2].map(|()| real.pipe(&["pipe", "--ttl", "8s"]));
    holder.done(json!({ "op": "acquire", "key": "k" }));
    let watch = holder.send(json!({ "op": "watch", "key": "k" }));
    let wait = waiter.send(json!({ "op": "acquire", "key": "k" }));
    eventually("it waits", || real.json(&["get", "k"])["waiters_total"] == 1);

    real.0.write_permissions("").expect("writable");
    for node in [1, 2] {
        real.0.signal(node, Signal::HUP).expect("it runs");
    }
    holder.until("the risk", |it| it["event"] == "at_risk" && it["cause"] == "identity_refused");
    for refused in [holder.reply(watch), waiter.reply(wait), real.json(&["get", "k"])] {
        assert_eq!(refused["error"], "identity_refused", "{refused}");
    }
}
