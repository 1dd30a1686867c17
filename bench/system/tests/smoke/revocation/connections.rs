//! A connection ends when a new one would be refused, and those of rightful clients go on.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use serde_json::json;

use super::assert_has;
use crate::site::Site;

const TLS_FILES: [&str; 4] = ["ca.pem", "crl.pem", "node.pem", "node-key.pem"];

/// Starts a client that holds this key.
fn holder(site: &Site, credentials: &str, key: &str, ttl: &str) -> Pipe {
    let mut pipe = Pipe::spawn(site.command(credentials, &format!("pipe --ttl {ttl}")));
    pipe.done(json!({ "op": "acquire", "key": key }));
    pipe
}

fn has_waiters(site: &Site, key: &str) -> bool {
    !site.operate(&format!("get {key} --json")).contains(r#""waiters_total":0"#)
}

#[test]
#[ignore = "slow"]
fn slow_a_replaced_ca_ends_only_the_connections_that_have_missed_it_and_stays_out() {
    let _slot = beside_others();
    let mut site = Site::start(3);
    site.copy("prod/clients/ops", "missed");
    let mut rightful = holder(&site, "prod/clients/ops", "kept", "10s");
    let mut missed = holder(&site, "missed", "other", "10m");
    let wait = missed.send(json!({ "op": "acquire", "key": "kept", "wait_ms": 600_000 }));
    until("it waits", || has_waiters(&site, "kept"));
    for step in ["add", "switch", "finish"] {
        assert!(has_waiters(&site, "kept"), "before {step}");
        site.run(&format!("ca {step} --dir prod"));
        site.copy("prod", step);
        site.copy("prod/ca/ca.pem", "missed");
        for id in 1..=3 {
            site.install(id, "prod", &TLS_FILES, "the certificates were replaced");
        }
    }
    assert_has(&missed.reply(wait).to_string(), "certificate_refused");
    until("its wait is gone", || !has_waiters(&site, "kept"));
    site.await_health();
    rightful.done(json!({ "op": "acquire", "key": "further" }));
    rightful.done(json!({ "op": "release", "key": "kept" }));

    for id in 1..=3 {
        site.install(
            id,
            "switch",
            &TLS_FILES,
            "was replaced, and its certificates would work again",
        );
    }
    assert!(!site.admits("missed"));
}

#[test]
#[ignore = "slow"]
fn slow_a_list_that_the_node_finds_by_itself_ends_an_open_connection() {
    let _slot = beside_others();
    let site = Site::start(1);
    site.run("tenant renew ci --dir prod");
    let _holder = holder(&site, "prod/clients/ops", "ci/job", "10m");
    let mut thief = holder(&site, "prod/clients/ci", "ci/other", "10m");
    let wait = thief.send(json!({ "op": "acquire", "key": "ci/job", "wait_ms": 600_000 }));
    until("it waits", || has_waiters(&site, "ci/job"));
    site.run("cert revoke prod/clients/ci/client.pem --no-apply --dir prod");
    let list = |dir| site.path(&format!("{dir}/{}/crl.pem", site.node(1)));
    fs::copy(list("prod"), list("hosts")).unwrap();
    assert_has(&thief.reply(wait).to_string(), "is revoked");
    until("its wait is gone", || !has_waiters(&site, "ci/job"));
}
