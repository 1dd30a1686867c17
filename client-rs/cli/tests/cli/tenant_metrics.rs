//! A node's metrics by tenant.

use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::wire::Wire;
use rustix::process::Signal;
use serde_json::json;

use crate::real::Real;
use crate::{PATIENCE, eventually};

fn token(name: &str) -> String {
    format!("the access token of {name}, which nobody else has")
}

fn section(name: &str) -> String {
    let hash = token_hash(&token(name));
    format!("[{name}]\ntoken-sha256 = '{hash}'\nlock = ['{name}/*']\nlocks = 2\n")
}

fn start(permissions: String) -> Real {
    let spec = Spec { nodes: 1, shards: 1, permissions: Some(permissions), ..Spec::default() };
    Real(Cluster::start(spec).expect("a cluster"))
}

fn value(real: &Real, tenant: &str, metric: &str) -> i64 {
    let (name, label) = (format!("leasehold_tenant_{metric}"), format!("\"{tenant}\""));
    real.0.metric(1, &name, &label).expect("it answers") as i64
}

fn reaches(real: &Real, tenant: &str, values: &[(&str, i64)]) {
    for (metric, expected) in values {
        eventually(metric, || value(real, tenant, metric) == *expected);
    }
}

#[test]
#[ignore = "slow"]
fn slow_each_tenant_is_counted_separately_and_across_a_reload() {
    let mut real = start(["red", "blue"].map(section).concat());
    let [mut red, mut blue] = [("red", "10m"), ("blue", "3s")].map(|(name, ttl)| {
        std::fs::write(real.0.path().join(name), token(name)).expect("writable");
        real.pipe(&["pipe", "--ttl", ttl, "--access-token-file", name])
    });
    blue.done(json!({ "op": "acquire", "key": "blue/1" }));
    blue.signal(Signal::KILL);
    let cron = ["lock", "red/cron", "--min-hold", "1s", "--access-token-file", "red", "--", "true"];
    assert!(real.run(&cron).status.success());
    reaches(&real, "red", &[("locks", 0)]);
    red.send(json!({ "op": "watch", "key": "red/1" }));
    red.done(json!({ "op": "acquire", "key": "red/1" }));
    red.done(json!({ "op": "acquire", "key": "red/2" }));
    red.send(json!({ "op": "acquire", "key": "red/3" }));
    red.ask(json!({ "op": "get", "key": "blue/1" }));
    for metric in ["requests_total", "over_quota_total", "connections"] {
        eventually(metric, || value(&real, "red", metric) > 0);
    }
    real.0.write_permissions(&["red", "blue", "new"].map(section).concat()).expect("writable");
    real.0.signal(1, Signal::HUP).expect("it runs");
    eventually("reloaded", || {
        Wire::connect_as(real.0.endpoint(1), &token("new"), PATIENCE).is_ok()
    });

    reaches(&real, "blue", &[("expired_total", 1), ("grants_total", 1), ("denied_total", 0)]);
    reaches(&real, "blue", &[("locks", 0), ("sessions", 0), ("connections", 0)]);
    reaches(&real, "red", &[("expired_total", 0), ("grants_total", 3), ("denied_total", 1)]);
    reaches(&real, "red", &[("locks", 2), ("sessions", 1), ("watches", 1)]);
}

#[test]
#[ignore = "slow"]
fn slow_tenants_beyond_the_limit_share_one_series() {
    let names: Vec<_> = (0..300).map(|number| format!("t{number}")).collect();
    let real = start(names.iter().map(|name| section(name)).collect());
    let connect = |name: &String| Wire::connect_as(real.0.endpoint(1), &token(name), PATIENCE);
    let mut wires = names.iter().map(|name| connect(name).expect("it is known"));
    wires.by_ref().take(290).for_each(drop);
    let _open: Vec<_> = wires.collect();
    reaches(&real, "(other)", &[("connections", 10)]);
    let (_, page) = real.0.admin(1, "/metrics").expect("it answers");
    assert_eq!(page.matches("leasehold_tenant_connections{").count(), 257);
}
