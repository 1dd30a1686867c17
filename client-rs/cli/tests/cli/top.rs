//! The busiest keys, which need not have waiters, and the busiest clients.

use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::pipe::Pipe;
use serde_json::{Value, json};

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

/// Repeats `work` until the busiest client fits, and returns the listing.
fn until_busiest(real: &Real, mut work: impl FnMut(), fits: impl Fn(&Value) -> bool) -> Value {
    let mut listing = Value::Null;
    eventually("the client is the busiest", || {
        let mut command = real.command(&["top", "--by", "client", "--json"]);
        let top = std::thread::spawn(move || {
            std::thread::sleep(std::time::Duration::from_millis(500));
            command.output().expect("it runs")
        });
        while !top.is_finished() {
            work();
        }
        listing = crate::json(&top.join().expect("it ends"));
        fits(&listing["clients"][0])
    });
    listing
}

/// Whether most of a client's requests are of this kind.
fn mostly(client: &Value, kind: &str) -> bool {
    let figure = |name: &str| client[format!("{name}_per_second")].as_u64().unwrap_or_default();
    2 * figure(kind) > figure("requests")
}

#[test]
#[ignore = "slow"]
fn slow_top_names_readers_pollers_and_loops_of_short_processes() {
    let mut real = Real(Cluster::start(Spec::default()).expect("a cluster"));
    let mut holder = real.pipe(&["pipe", "--ttl", "10m"]);
    holder.done(json!({ "op": "acquire", "key": "k" }));

    let pipe_of = |user: &str| {
        let mut command = real.command(&["pipe"]);
        command.env("USER", user);
        Pipe::spawn(command)
    };
    let is_of = |client: &Value, user: &str| {
        client["label"].as_str().is_some_and(|label| label.starts_with(&format!("{user}@")))
    };
    let (mut reader, mut poller) = (pipe_of("reader"), pipe_of("poller"));
    let read = || drop(reader.done(json!({ "op": "get", "key": "k" })));
    until_busiest(&real, read, |top| is_of(top, "reader") && mostly(top, "reads"));

    let poll = || drop(poller.ask(json!({ "op": "acquire", "key": "k", "wait_ms": 0 })));
    until_busiest(&real, poll, |top| is_of(top, "poller") && mostly(top, "refused"));

    let script = || drop(real.run(&["lock", "free", "--", "true"]));
    let is_script = |top: &Value| top["label"].as_str().is_some_and(|label| label.ends_with(":*"));
    until_busiest(&real, script, is_script);

    real.0.kill(3).expect("it ends");
    let shown = text(&real.run(&["top", "--by", "client"]).stdout);
    assert!(shown.contains("the clients of node 3 are missing (no answer)"), "{shown}");
    assert_eq!(real.run(&["top", "jobs/", "--by", "client"]).status.code(), Some(2));
}
