//! Short TTLs and switch-overs wait for the last old node, and then work beside old clients.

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

fn pipe(rig: &mut Rig, version: Version, label: &str, ttl: &str) -> Pipe {
    let mut command = rig.command_line(version);
    command.args(["pipe", "--label", label, "--ttl", ttl]);
    Pipe::spawn(command)
}

#[test]
fn old_nodes_prevent_short_ttls_and_switch_overs_but_old_clients_do_not() {
    const SWITCH: &str = "request-release job --reason deploy --to chosen";
    let mut rig = Rig::start(Version::Old, Spec::with_fast_failover());
    let [mut holder, _passed, mut chosen] = ["primary", "passed", "chosen"].map(|label| {
        let mut old = pipe(&mut rig, Version::Old, label, "10m");
        old.send(json!({ "op": "acquire", "key": "job", "release_requests": true }));
        until("it has arrived", || ask(&mut rig, Version::New, "get job").contains(label));
        old
    });
    for node in 1..=3 {
        for (line, why) in
            [(SWITCH, "needs 0.7.0"), ("lock k --ttl 250ms -- true", "ttl_out_of_range")]
        {
            let text = ask(&mut rig, Version::New, line);
            assert!(text.contains(why), "{text}");
        }
        rig.cluster.kill(node).expect("it ends");
        rig.cluster.use_programs(&Version::New.programs());
        rig.cluster.revive(node).expect("it starts");
        ask(&mut rig, Version::New, &format!("transfer-leader --to {node}"));
    }
    until("the switch-over", || ask(&mut rig, Version::New, SWITCH).contains("goes to chosen"));
    holder.news("release_requested");
    holder.done(json!({ "op": "release", "key": "job" }));
    assert_eq!(chosen.reply(1)["ok"], true);

    holder.send(json!({ "op": "watch", "key": "short" }));
    holder.until("the watch has begun", |line| line["cursor"].is_string());
    let mut short = pipe(&mut rig, Version::New, "brief", "250ms");
    until("an old client reads the lock", || {
        short.ask(json!({ "op": "acquire", "key": "short", "wait_ms": 0 }));
        ["get short", "sessions"].iter().all(|it| ask(&mut rig, Version::Old, it).contains("brief"))
    });
    holder.until("its event", |line| line.to_string().contains("brief"));
    rig.assert_no_panic();
}
