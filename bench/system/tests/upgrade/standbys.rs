//! Short TTLs and switch-overs work with clients and nodes of both versions.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Spec;
use leasehold_harness::command::Printed as _;
use leasehold_harness::pipe::Pipe;
use serde_json::json;

use crate::rig::Rig;
use crate::version::Version;

fn ask(rig: &mut Rig, version: Version, line: &str) -> String {
    rig.command_line(version).args(line.split(' ')).output().expect("it starts").text()
}

fn succeeds(rig: &mut Rig, version: Version, line: &str) -> bool {
    rig.command_line(version).args(line.split(' ')).output().expect("it starts").status.success()
}

fn pipe(rig: &mut Rig, version: Version, label: &str, ttl: &str) -> Pipe {
    let mut command = rig.command_line(version);
    command.args(["pipe", "--label", label, "--ttl", ttl]);
    Pipe::spawn(command)
}

#[test]
fn short_ttls_and_switch_overs_work_during_an_upgrade_and_a_rollback() {
    let mut rig = Rig::start(Version::Old, Spec::with_fast_failover());
    for (from, to) in [(Version::Old, Version::New), (Version::New, Version::Old)] {
        for node in 1..=3 {
            restart_as_leader(&mut rig, node, to);
            switch_over(&mut rig, &format!("job/{to:?}/{node}"), to, from);
            for version in Version::BOTH {
                // A busy machine can lose so short a lease.
                until("a lock with a short TTL", || {
                    let text = ask(&mut rig, version, "lock short --ttl 250ms -- echo it-ran");
                    assert!(!text.contains("ttl_out_of_range"), "{text}");
                    text.contains("it-ran")
                });
            }
        }
    }
    rig.assert_no_panic();
}

/// Unlike `Rig::replace`, this tolerates the unplanned elections that fast timings bring.
fn restart_as_leader(rig: &mut Rig, node: u64, version: Version) {
    rig.cluster.kill(node).expect("it ends");
    rig.select(version);
    rig.cluster.revive(node).expect("it starts");
    ask(rig, version, &format!("transfer-leader --to {node}"));
}

/// Returns the holder of a key and its two waiters, of which the second has the label `chosen`.
fn line_up(rig: &mut Rig, key: &str, version: Version) -> [Pipe; 3] {
    ["primary", "passed", "chosen"].map(|label| {
        let mut client = pipe(rig, version, label, "10m");
        client.send(json!({ "op": "acquire", "key": key, "release_requests": true }));
        until("it has arrived", || ask(rig, Version::New, &format!("get {key}")).contains(label));
        client
    })
}

fn switch_over(rig: &mut Rig, key: &str, operator: Version, clients: Version) {
    let [mut holder, _passed, mut chosen] = line_up(rig, key, clients);
    let line = format!("request-release {key} --reason deploy --to chosen");
    until("the switch-over", || succeeds(rig, operator, &line));
    holder.news("release_requested");
    holder.done(json!({ "op": "release", "key": key }));
    assert_eq!(chosen.reply(1)["ok"], true);
}
