//! What older copies of the data and backups must not undo: the order of the tokens, and an operator's limits.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use leasehold_server::identity::Heritage;
use serde_json::json;

use crate::opening::{await_closed, back_up, opening, restore, spec};
use crate::revocation::assert_has;
use crate::start::{ask, cut_power, on_node, token};

fn image(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.data_dir(id).with_extension("image")
}

/// Waits for the rules that protect a copy.
fn await_new_rules(cluster: &Cluster) {
    let has_them = |id| {
        cluster
            .metric(id, "leasehold_shard_rollback_release", "shard=\"0\"")
            .is_ok_and(|release| release > 700.0)
    };
    until("the shard has switched", || cluster.ids().all(has_them));
}

fn take_images(cluster: &mut Cluster) {
    await_new_rules(cluster);
    cluster.kill_all().expect("they run");
    for id in cluster.ids() {
        Command::new("cp").arg("-a").arg(cluster.data_dir(id)).arg(image(cluster, id)).succeeds();
    }
}

fn put_images_back(cluster: &mut Cluster, starting: &[u64]) {
    let ids: Vec<_> = cluster.ids().collect();
    cut_power(cluster, &ids, &[]);
    for id in ids {
        fs::rename(image(cluster, id), cluster.data_dir(id)).expect("moved");
    }
    for id in starting {
        cluster.spawn(*id).expect("it starts");
    }
}

#[test]
fn tokens_rise_when_a_majority_starts_from_older_copies() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let mut tokens = vec![token(&cluster)];
    take_images(&mut cluster);
    cluster.start_all().expect("they start");
    tokens.extend((0..5).map(|_| token(&cluster)));
    put_images_back(&mut cluster, &[2, 3]);
    tokens.push(token(&cluster));
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
#[ignore = "slow"]
fn slow_tokens_rise_when_an_older_closed_cluster_is_reopened() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(spec(1)).expect("a cluster");
    take_images(&mut cluster);
    fs::remove_dir_all(cluster.data_dir(1)).expect("removed");
    cluster.start_all().expect("it starts");
    ask(&cluster, &opening(&cluster));
    let first = token(&cluster);
    put_images_back(&mut cluster, &[1]);
    await_closed(&cluster);
    ask(&cluster, "reopen");
    assert!(token(&cluster) > first);
}

/// The next cluster then does not depend on the clock.
#[test]
fn keep_dir_learns_of_a_raised_counter() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("keep-dir", "{data-dir}.keep");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    await_new_rules(&cluster);
    cluster.kill(1).expect("it runs");
    cluster.revive(1).expect("it starts");
    let raised = token(&cluster);
    until("it is stored", || {
        let heritage = Heritage::load(&cluster.data_dir(1).with_extension("keep"));
        heritage.expect("readable").is_some_and(|heritage| heritage.token_bound >= raised)
    });
}

/// Returns the capacity that a worker gets which states 3.
fn capacity(cluster: &Cluster, key: &str) -> serde_json::Value {
    let mut worker = Pipe::start(cluster, &[1]);
    worker.done(json!({ "op": "acquire", "key": key, "permits": 1, "limit": 3 }));
    worker.done(json!({ "op": "get", "key": key }))["limit"].clone()
}

#[test]
#[ignore = "slow"]
fn slow_a_restore_keeps_the_limits_also_from_a_survivor_and_with_other_shards() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, shards: 4, ..Spec::default() };
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let keys: Vec<_> = (0..8).map(|pool| format!("pool/{pool}")).collect();
    let mut worker = Pipe::start(&cluster, &[1]);
    for key in &keys {
        worker.done(json!({ "op": "acquire", "key": key, "permits": 1, "limit": 3 }));
        assert_has(&ask(&cluster, &format!("set-limit {key} 1 --json")), r#""ok":true"#);
    }
    drop(worker);
    back_up(&cluster, "backup");
    assert_has(&restore(&mut cluster, "backup"), "8 limit(s)");
    cluster.spawn(1).expect("it starts");
    token(&cluster);
    assert!(keys.iter().all(|key| capacity(&cluster, key) == 1));
    assert!(!cluster.data_dir(1).join("limits").exists());

    cluster.kill(1).expect("it runs");
    let mut next =
        Cluster::prepare(Spec { nodes: 1, shards: 3, ..Spec::default() }).expect("a cluster");
    let flags = ["--old-cluster-silent-for=1h", "--force-from-one-node", "--from-data"];
    let said = on_node(&next, 1, "recover").args(flags).arg(cluster.data_dir(1)).succeeds().text();
    assert_has(&said, "8 limit(s)");
    next.start_all().expect("it starts");
    token(&next);
    assert!(keys.iter().all(|key| capacity(&next, key) == 1));
}

#[test]
fn a_minimum_hold_of_a_day_outlasts_its_program_and_a_restart() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("ttl-max-s", 30);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    assert_has(&ask(&cluster, "lock daily --min-hold 24h -- echo it-ran"), "it-ran");
    assert_has(&ask(&cluster, "lock other --min-hold 24h1s -- true"), "1s to 24h");
    cluster.kill(1).expect("it runs");
    cluster.revive(1).expect("it starts");
    assert_eq!(cluster.cli(&["lock", "daily", "--try", "--", "true"]).status.code(), Some(120));
    assert_has(&ask(&cluster, "get daily --json"), r#""remaining_ms":86"#);
    // Its holder has relied on its session alone, so the quarantine need not be longer for it.
    back_up(&cluster, "backup");
    cut_power(&mut cluster, &[1], &[]);
    let said = on_node(&cluster, 1, "restore")
        .arg("--from")
        .arg(cluster.path().join("backup"))
        .succeeds()
        .text();
    assert_has(&said, "no key is granted for 31 s");
}
