//! Listings of a client that may read only some keys.

use leasehold_harness::cluster::{Cluster, Spec};
use rustix::process::Signal;
use serde_json::json;

use crate::real::Real;
use crate::{eventually, text};

#[test]
fn a_plain_listing_shows_a_tenants_own_keys() {
    let spec = Spec { nodes: 1, ..Spec::default() }.secure().expect("keys");
    let all = spec.permissions.clone().expect("it has some");
    let mut real = Real(Cluster::start(spec).expect("a cluster"));
    let mut pipe = real.pipe(&["pipe", "--ttl", "10m"]);
    for key in ["a/1", "a/2", "b", "c/1", "d/1"] {
        pipe.done(json!({ "op": "acquire", "key": key }));
    }
    let some = all.replace(r#"["*"]"#, "[\"d/*\", \"b\", \"free\"]\nread = [\"a/*\", \"a/1\"]");
    real.0.write_permissions(&some).expect("writable");
    real.0.signal(1, Signal::HUP).expect("it runs");
    eventually("it is a tenant", || real.run(&["get", "c/1"]).status.code() == Some(123));
    let keys = |arguments: &[&str]| {
        let listed = real.json(arguments);
        listed.as_array().expect("a list").iter().map(|key| key["key"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(keys(&["ls"]), ["a/1", "a/2", "b", "d/1"]);
    assert_eq!(keys(&["ls", "--after", "a/1", "--limit", "2"]), ["a/2", "b"]);
    assert_eq!(keys(&["ls", "--after", "b"]), ["d/1"]);
    assert!(text(&real.run(&["top"]).stdout).starts_with("held keys: 4,"));
    assert_eq!(real.run(&["ls", "c/"]).status.code(), Some(123));
}
