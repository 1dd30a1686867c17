//! JSON output about the past: `history`, the last loss in `why`, and the busiest keys in `top`.

use std::{fs, thread};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use serde_json::json;

use crate::commands::{add_commands, leasehold};
use crate::listing::Listing;
use crate::run::{Output, run, start_cluster, succeed};

#[test]
fn the_past_is_reported_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let [mut holder, mut waiter] = [(); 2].map(|()| Pipe::start(&cluster, &[1]));
    holder.done(json!({ "op": "acquire", "key": "expired", "ttl_ms": 2000 }));
    for key in ["held", "released", "forced"] {
        holder.done(json!({ "op": "acquire", "key": key }));
    }
    holder.done(json!({ "op": "acquire", "key": "pool/a", "permits": 1, "limit": 2 }));
    holder.done(json!({ "op": "acquire", "key": "pool/b", "mode": "shared" }));
    for key in ["released", "pool/a"] {
        holder.done(json!({ "op": "release", "key": key }));
    }
    holder.done(json!({ "op": "force_release", "key": "forced", "why": "hangs", "now": true }));
    waiter.send(json!({ "op": "acquire", "key": "held" }));
    succeed(leasehold(&cluster, "lock minimum --min-hold 5m -- true"));
    fs::write(cluster.path().join("crash"), "kill -9 $$").expect("a script");
    run(leasehold(&cluster, "lock crashed -- sh crash"));
    let top = busiest_keys(&cluster, &mut holder);
    let mut get = |key| holder.done(json!({ "op": "get", "key": key }));
    until("a waiter", || get("held")["waiters_total"] == 1);
    for key in ["expired", "crashed"] {
        until("the hold ends", || get(key)["holders_total"] == 0);
    }

    let mut listing = Listing::default();
    listing.add_output("top --by rate", &top);
    let lines = [
        "history held",
        "history released --since 10m",
        "history forced --losses",
        "history expired",
        "history crashed",
        "history pool/ --prefix --limit 5",
        "history unused",
        "history --since never",
        "why held",
        "why forced",
        "why crashed",
        "why minimum",
    ];
    add_commands(&mut listing, &cluster, &lines);
    listing.check("incidents");
}

/// Takes a key again and again, until `top` has seen that.
fn busiest_keys(cluster: &Cluster, pipe: &mut Pipe) -> Output {
    let mut output = None;
    until("a busy key", || {
        let command = leasehold(cluster, "top busy --by rate --once --every 500ms");
        let top = thread::spawn(|| run(command));
        while !top.is_finished() {
            pipe.done(json!({ "op": "acquire", "key": "busy" }));
            pipe.done(json!({ "op": "release", "key": "busy" }));
        }
        output.insert(top.join().expect("it ends")).stdout.contains(r#""key":"busy""#)
    });
    output.expect("it has run")
}
