//! A withdrawn right ends its waits, wherever they were registered.

use std::fs;

use leasehold_harness::bare::until;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::assert_has;
use super::commands::with_policy;
use crate::site::Site;

fn waiters(site: &Site, key: &str) -> u64 {
    let info: Value =
        serde_json::from_str(&site.operate(&format!("get '{key}' --json"))).expect("JSON");
    info["waiters_total"].as_u64().expect("a number")
}

fn hold(site: &Site, keys: &[&str]) -> Pipe {
    let mut holder = Pipe::spawn(site.command("prod/clients/ops", "pipe --ttl 10m"));
    for key in keys {
        holder.done(json!({ "op": "acquire", "key": key }));
    }
    holder
}

/// Lets `ci` wait through one node. Returns its pipe, and the id of the request.
fn wait(site: &Site, node: usize, key: &str, mut request: Value) -> (Pipe, u64) {
    let endpoint = site.node(node).replace("nodes/", "").replace('-', ":");
    let line = format!("pipe --ttl 10m --endpoints {endpoint}");
    let (mut waiter, before) = (Pipe::spawn(site.command("leaked", &line)), waiters(site, key));
    request["wait_ms"] = 600_000.into();
    let id = waiter.send(request);
    until("it waits", || waiters(site, key) > before);
    (waiter, id)
}

fn acquire(key: &str) -> Value {
    json!({ "op": "acquire", "key": key })
}

/// Leaves `ci` only the keys that end in `kept`, in the permissions of `prod`.
fn withdraw_right(site: &Site, nodes: usize) {
    for id in 1..=nodes {
        let file = site.path(&format!("prod/{}/permissions.toml", site.node(id)));
        let text = fs::read_to_string(&file).expect("text");
        fs::write(file, text.replace(r#""ci/*""#, r#""ci/kept", "ci/{a}/kept""#)).expect("written");
    }
}

#[test]
#[ignore = "slow"]
fn slow_each_kind_of_wait_has_ended_when_the_policy_is_in_force() {
    let _slot = beside_others();
    let mut site = with_policy(3);
    let mut holder = hold(&site, &["ci/lock", "ci/kept", "ci/{a}/kept", "ci/orphan"]);
    holder.done(json!({ "op": "acquire", "key": "ci/pool", "permits": 2, "limit": 2 }));
    let permit = json!({ "op": "acquire", "key": "ci/pool", "permits": 1, "limit": 2 });
    let several = json!({ "op": "acquire_all", "keys": ["ci/{a}/kept", "ci/{a}/other"] });
    let forbidden = [
        wait(&site, 1, "ci/lock", acquire("ci/lock")),
        wait(&site, 2, "ci/lock", acquire("ci/lock")),
        wait(&site, 1, "ci/pool", permit),
        wait(&site, 2, "ci/{a}/kept", several),
    ];
    let _allowed = wait(&site, 1, "ci/kept", acquire("ci/kept"));
    // No node has this wait registered any more.
    let (mut orphan, _) = wait(&site, 3, "ci/orphan", acquire("ci/orphan"));
    orphan.signal(Signal::STOP);
    for id in 1..=3 {
        site.stop(id);
        site.revive(id);
        site.await_health();
    }

    withdraw_right(&site, 3);
    site.run("tenant apply --dir prod");
    for key in ["ci/lock", "ci/pool", "ci/{a}/kept", "ci/orphan"] {
        assert_eq!(waiters(&site, key), 0, "{key}");
    }
    assert_eq!(waiters(&site, "ci/kept"), 1);
    for (mut waiter, id) in forbidden {
        assert_has(&waiter.reply(id).to_string(), "permission_denied");
    }
}

#[test]
#[ignore = "slow"]
fn slow_a_new_leader_ends_the_waits_that_its_file_forbids() {
    let _slot = beside_others();
    let mut site = Site::start(3);
    site.operate("transfer-leader --to 1");
    let _holder = hold(&site, &["ci/lock"]);
    let (mut waiter, id) = wait(&site, 1, "ci/lock", acquire("ci/lock"));
    withdraw_right(&site, 3);
    for id in [2, 3] {
        site.install(id, "prod", &["permissions.toml"], "status_digest");
    }
    // Otherwise it would send its acquire to the new leader, and be refused for that.
    waiter.signal(Signal::STOP);
    site.kill(1);
    until("the wait is gone", || {
        site.ask("prod/clients/ops", "get ci/lock --json").1.contains(r#""waiters_total":0"#)
    });
    site.copy(
        &format!("prod/{}/permissions.toml", site.node(1)),
        &format!("hosts/{}", site.node(1)),
    );
    site.revive(1);
    waiter.signal(Signal::CONT);
    assert_has(&waiter.reply(id).to_string(), "permission_denied");
}
