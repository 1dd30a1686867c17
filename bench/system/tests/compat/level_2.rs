//! What came with level 2: the bytes of batch 5 and of the roll call, and JSON about waiters.

use data_encoding::HEXLOWER;
use leasehold_core::Batch;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use leasehold_protocol::command::{Command, Level, OwnLease};
use leasehold_protocol::ids::{LeaseId, Number, ShardId, Token};
use leasehold_protocol::peer::envelope;
use leasehold_protocol::{codec, peer};
use leasehold_server::raft::Notice;
use serde_json::{Value, json};

use crate::commands::{add_commands, leasehold};
use crate::listing::Listing;
use crate::rejoin::{frames, hex, recordings};
use crate::run::{Running, run, spec, start_cluster};

const SWITCH_OVER: &str = "request-release job --reason deploy --to standby";

fn roll_call(shard: ShardId, lease: LeaseId, number: Number) -> Vec<u8> {
    let notice = Notice { shard, body: codec::encode(&(lease, number)) };
    let mut body = Vec::new();
    envelope::wrap(envelope::ROLL_CALL, &notice, &mut body);
    body
}

#[test]
fn batch_5_and_the_roll_call_keep_their_bytes() {
    let mut listing = Listing::default();
    let switch_over = Command::SwitchOver {
        key: b"job".to_vec(),
        token: Token(1 << 60),
        who: b"ops".to_vec(),
        why: b"deploy".to_vec(),
        within_ms: 30_000,
        successor: LeaseId(8),
    };
    for (subject, command) in [
        ("batch that upgrades", Command::Upgrade { to: Level::V2 }),
        ("batch that switches over", switch_over),
    ] {
        let batch = Batch { wall_ms: 1_000, commands: vec![command] };
        listing.add(subject, HEXLOWER.encode(&batch.encode()));
        assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    }
    listing.add("level 1", hex(&Level::V1));
    listing.add("level 2", hex(&Level::V2));
    listing.add("flag of a minimum hold in a TTL", format!("{:#x}", OwnLease::MIN_HOLD));
    listing.add("roll call", HEXLOWER.encode(&roll_call(ShardId(3), LeaseId(8), Number(4))));
    listing.check("level-2-bodies");
}

/// Returns the key's first waiter, once it has one.
fn await_waiter(pipe: &mut Pipe, key: &str) -> Value {
    let mut waiter = Value::Null;
    until("a waiter", || {
        waiter = pipe.done(json!({ "op": "get", "key": key }))["waiters"].get(0).cloned().into();
        !waiter.is_null()
    });
    waiter
}

/// Returns the holder of `job`, and a standby that waits for it.
fn line_up(cluster: &Cluster) -> [Pipe; 2] {
    let [mut holder, mut standby] = ["holder", "standby"]
        .map(|label| Pipe::spawn(leasehold(cluster, &format!("pipe --label {label} --ttl 10m"))));
    holder.done(json!({ "op": "acquire", "key": "job" }));
    standby.send(json!({ "op": "acquire", "key": "job", "value": "v" }));
    await_waiter(&mut holder, "job");
    [holder, standby]
}

#[test]
fn a_leader_sends_that_roll_call() {
    let _slot = beside_others();
    let cluster = Cluster::start_with(Spec { proxied_peers: true, ..spec(3) }, |cluster| {
        cluster.links().peers().for_each(|(_, proxy)| proxy.record());
        Ok(())
    });
    let cluster = cluster.expect("a cluster");
    let [mut holder, _standby] = line_up(&cluster);
    let lease = await_waiter(&mut holder, "job")["lease"].as_u64().expect("a lease");
    let expected = roll_call(ShardId(0), LeaseId(lease), Number(1));
    until("a roll call", || {
        run(leasehold(&cluster, SWITCH_OVER));
        recordings(&cluster)
            .flat_map(|recording| frames(&recording.to_server, peer::ENVELOPE))
            .any(|(_, body)| body == expected)
    });
}

#[test]
fn waiters_and_switch_overs_are_reported_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let [mut holder, mut standby] = line_up(&cluster);
    let mut listing = Listing::default();
    let lines = [SWITCH_OVER, "request-release job --reason deploy --to nobody"];
    add_commands(&mut listing, &cluster, &lines);

    let mut third = Pipe::start(&cluster, &[1]);
    third.send(json!({ "op": "acquire_all", "keys": ["first", "job"] }));
    await_waiter(&mut holder, "first");
    add_commands(&mut listing, &cluster, &["why first"]);

    standby.done(json!({ "op": "acquire", "key": "deadlocked" }));
    holder.send(json!({ "op": "acquire", "key": "deadlocked" }));
    await_waiter(&mut standby, "deadlocked");
    add_commands(&mut listing, &cluster, &["why deadlocked"]);
    listing.check("waiters");
}

#[test]
fn the_result_of_a_switch_over_is_reported_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let primary = Running::start(leasehold(&cluster, "elect job primary --release-on-request"));
    let mut standby = Pipe::spawn(leasehold(&cluster, "pipe --label standby --ttl 10m"));
    until("a holder", || {
        standby.done(json!({ "op": "get", "key": "job" }))["holders"].get(0).is_some()
    });
    standby.send(json!({ "op": "acquire", "key": "job" }));
    await_waiter(&mut Pipe::start(&cluster, &[1]), "job");

    let mut listing = Listing::default();
    let fulfilled = format!("{SWITCH_OVER} --wait");
    let ignored = "request-release job --reason ignored --within 1s --wait";
    add_commands(&mut listing, &cluster, &[&fulfilled, ignored]);
    primary.finish();
    listing.check("switch-overs");
}
