//! The busiest keys, which need not have waiters.

use leasehold_harness::cluster::{Cluster, Spec};
use serde_json::json;

use crate::real::Real;
use crate::{eventually, text};

#[test]
#[ignore = "slow"]
fn slow_top_ranks_a_tenants_keys_by_their_grants() {
    let mut spec = Spec { nodes: 1, shards: 2, ..Spec::default() }.secure().expect("keys");
    // Two patterns cover the hot key.
    let patterns = r#"["jobs/*", "jobs/hot", "calm"]"#;
    spec.permissions = spec.permissions.map(|all| all.replace(r#"["*"]"#, patterns));
    let real = Real(Cluster::start(spec).expect("a cluster"));
    let mut pipe = real.pipe(&["pipe", "--ttl", "10m", "--label", "worker"]);
    pipe.done(json!({ "op": "acquire", "key": "jobs/idle" }));
    let mut under_load = |arguments: &[&str]| {
        let mut command = real.command(arguments);
        let top = std::thread::spawn(move || command.output().expect("it runs"));
        let keys = ["jobs/hot", "jobs/hot", "jobs/hot", "calm"].into_iter().cycle();
        for key in keys.take_while(|_| !top.is_finished()) {
            pipe.done(json!({ "op": "acquire", "key": key }));
            pipe.done(json!({ "op": "release", "key": key }));
        }
        top.join().expect("it ends")
    };
    eventually("the hot key has about three times the rate", || {
        let keys = crate::json(&under_load(&["top", "--by", "rate", "--json"]));
        let rate = |index: usize| keys[index]["grants_per_second"].as_f64().unwrap_or_default();
        assert!(keys[2].is_null(), "{keys}");
        keys[0]["key"] == "jobs/hot" && (2.0..4.0).contains(&(rate(0) / rate(1)))
    });
    eventually("the table names the key and its holder", || {
        let shown = text(&under_load(&["top", "--limit", "1"]).stdout);
        shown.lines().last().is_some_and(|it| it.starts_with("jobs/hot") && it.contains("/worker"))
    });
    assert_eq!(crate::json(&under_load(&["top", "--json"])), json!([]), "nobody waits");
}
