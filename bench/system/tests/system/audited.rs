//! The record of audited keys, merged and read with the commands of the manual.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use leasehold_harness::{documents, skip};
use rustix::process::Signal;
use serde_json::{Value, json};

const KEY: &str = "trading/eu";
const VALUE: &str = "a private value";
const ACCESS_TOKEN: &str = "the-access-token-of-the-tenant-";

fn command(cluster: &Cluster, tenant: &str, line: &str) -> Command {
    let file = cluster.path().join(tenant);
    fs::write(&file, format!("{ACCESS_TOKEN}{tenant}")).expect("writable");
    let mut command = cluster.command_line().expect("it is built");
    command.env_remove("LEASEHOLD_SECRET_FILE").env("LEASEHOLD_ACCESS_TOKEN_FILE", file);
    command.args(line.split(' '));
    command
}

fn operate(cluster: &Cluster, line: &str) -> String {
    let output = command(cluster, "ops", line).run();
    assert!(output.status.success(), "{line}: {}", output.text());
    String::from_utf8(output.stdout).expect("text")
}

/// Runs one of the manual's commands, at this time if it has one, and returns what it prints.
fn as_in_the_manual(cluster: &Cluster, index: usize, at: &str) -> Vec<Value> {
    let pages = documents::all().expect("readable");
    let page = pages.iter().find(|it| it.path.ends_with("operate/elections.md")).expect("a page");
    let block = page.blocks().into_iter().filter(|it| it.language == "sh").nth(index);
    let script = block.expect("a command").text.replace("2027-01-31T10:00:00Z", at);
    let shipped = documents::root().join("docs/monitoring").display().to_string();
    let script = script.replace("/usr/share/leasehold", &shipped);
    let output = Command::new("sh").args(["-ec", &script]).current_dir(cluster.path()).run();
    assert!(output.status.success(), "{}", output.text());
    lines(&output.text())
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn merged(cluster: &Cluster) -> Vec<Value> {
    for id in cluster.ids() {
        fs::write(cluster.path().join(format!("node{id}.log")), cluster.log(id)).expect("writable");
    }
    as_in_the_manual(cluster, 0, "");
    lines(&fs::read_to_string(cluster.path().join("record.jsonl")).expect("it is written"))
}

/// The candidates of one election, and what they have seen.
struct Election {
    /// The leader comes first.
    candidates: Vec<(String, Pipe)>,
    token: u64,
    seen: Vec<Value>,
}

impl Election {
    fn join(&mut self, cluster: &Cluster, name: &str, ttl: &str) {
        let line = format!("pipe --ttl {ttl} --label {name}");
        let mut pipe = Pipe::spawn(command(cluster, "trading", &line));
        pipe.send(json!({ "id": 900, "op": "acquire", "key": KEY, "release_requests": true }));
        self.candidates.push((format!("trading/{name}"), pipe));
        until("it has its place", || operate(cluster, &format!("get {KEY}")).contains(name));
    }

    fn leader(&mut self) -> &mut Pipe {
        &mut self.candidates[0].1
    }

    fn note(&mut self, event: &str, mut fields: Value) {
        fields["event"] = event.into();
        fields["holder"] = self.candidates[0].0.as_str().into();
        fields["token"] = self.token.to_string().into();
        self.seen.push(fields);
    }

    fn await_grant(&mut self) {
        self.token = self.leader().reply(900)["token"].as_u64().expect("it is granted");
        self.note("granted", json!({}));
    }

    fn proclaim(&mut self) {
        self.leader().done(json!({ "op": "set_value", "key": KEY, "value": VALUE }));
        self.note("value_changed", json!({}));
    }

    /// Passes the key to a new standby, which is not the first in the queue.
    fn switch_over(&mut self, cluster: &Cluster, to: &str, ttl: &str) {
        self.join(cluster, to, ttl);
        operate(cluster, &format!("request-release {KEY} --to trading/{to} --reason CHG-{to}"));
        let request = self.leader().news("release_requested");
        let (who, why, next) = (&request["who"], format!("CHG-{to}"), format!("trading/{to}"));
        self.note("release_requested", json!({ "who": who, "why": why, "next": next }));
        self.leader().done(json!({ "op": "release", "key": KEY }));
        self.note("ended", json!({ "reason": "released" }));
        self.candidates.swap_remove(0);
        self.await_grant();
    }
}

fn keep_busy(mut pipe: Pipe, is_over: &AtomicBool) {
    for op in ["acquire", "release"].into_iter().cycle() {
        // Long keys fill the history sooner.
        let send = |index| pipe.send(json!({ "op": op, "key": format!("busy/{index:0400}") }));
        for id in (0..4).map(send).collect::<Vec<_>>() {
            pipe.reply(id);
        }
        if is_over.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[test]
fn the_merged_record_is_what_the_clients_saw() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let _slot = beside_others();
    if !skip::installed(&["jq"]) {
        return;
    }
    let rules = [("trading", "trading/*"), ("busy", "busy/*"), ("ops", "*")].map(|(name, keys)| {
        let hash = token_hash(&format!("{ACCESS_TOKEN}{name}"));
        format!("[{name}]\nlock = ['{keys}']\nforce = ['{keys}']\ntoken-sha256 = '{hash}'\n")
    });
    let spec = Spec { permissions: Some(rules.concat()), ..Spec::default() };
    let spec = spec.flag("audit-prefixes", "trading/*").flag("snapshot-entries", 100);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let busy = Pipe::spawn(command(&cluster, "busy", "pipe --ttl 10m"));
    let busy = std::thread::spawn(|| keep_busy(busy, &IS_OVER));
    let gaps = |cluster: &Cluster, cause: &str| {
        merged(cluster);
        as_in_the_manual(cluster, 2, "").iter().filter(|gap| gap["cause"] == cause).count()
    };

    let mut election = Election { candidates: Vec::new(), token: 0, seen: Vec::new() };
    election.join(&cluster, "host-a", "10m");
    election.await_grant();
    election.join(&cluster, "host-z", "10m");
    election.proclaim();
    election.switch_over(&cluster, "host-b", "10m");

    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    cluster.kill(leader).expect("killed");
    election.switch_over(&cluster, "host-c", "10m");
    let batches = |cluster: &Cluster| -> f64 {
        let of = |id| cluster.metric(id, "leasehold_batches_proposed_total", "").ok();
        cluster.ids().filter_map(of).sum()
    };
    let before = batches(&cluster);
    until("the log has moved on", || batches(&cluster) > before + 600.0);
    cluster.spawn(leader).expect("it starts");
    until("it needs a snapshot", || gaps(&cluster, "snapshot") > 0);

    election.proclaim();
    cluster.kill_all().expect("killed");
    cluster.start_all().expect("they start");
    election.switch_over(&cluster, "host-d", "5s");
    election.leader().signal(Signal::KILL);
    election.note("ended", json!({ "reason": "lease_expired", "cause": "silence" }));
    election.candidates.remove(0);
    election.await_grant();
    operate(&cluster, &format!("force-release {KEY} --now --reason stuck"));
    election.note("ended", json!({ "reason": "forced", "why": "stuck" }));
    IS_OVER.store(true, Ordering::Relaxed);
    busy.join().expect("no panic");

    let mut record = Vec::new();
    until("the last line is written", || {
        record = merged(&cluster);
        record.iter().any(|line| line["reason"] == "forced")
    });
    assert!(gaps(&cluster, "start") >= 3);
    record.retain(|line| line["event"] != "gap" && line["event"] != "held");
    assert_eq!(record.len(), election.seen.len(), "{record:#?}");
    for (line, seen) in record.iter().zip(&election.seen) {
        let mut fields = seen.as_object().expect("an object").iter();
        assert!(fields.all(|(name, value)| line[name] == *value), "{line} is not {seen}");
    }
    let logs: String = cluster.ids().map(|id| cluster.log(id)).collect();
    assert!(!logs.contains(VALUE) && !logs.contains(r#""key":"busy/"#));
    assert_eq!(logs.matches(r#""event":"switch_over","identity":"ops""#).count(), 3);
    assert!(logs.contains(r#"reason="CHG-host-d" to="trading/host-d""#));

    let asked = record.iter().find(|line| line["why"] == "CHG-host-c").expect("it is there");
    let at = record.iter().find(|line| line["token"] == asked["token"]).expect("its grant");
    let hold = as_in_the_manual(&cluster, 1, at["timestamp"].as_str().expect("a time"));
    assert!(hold.iter().all(|line| line["holder"] == "trading/host-b"), "{hold:?}");
    let events: Vec<_> = hold.iter().map(|line| &line["event"]).collect();
    assert_eq!(events, ["granted", "release_requested", "ended"]);
}

#[test]
fn a_gap_neither_hides_a_holder_nor_prolongs_one() {
    let _slot = beside_others();
    if !skip::installed(&["jq"]) {
        return;
    }
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("snapshot-entries", 100);
    let mut cluster = Cluster::start(spec.flag("audit-prefixes", KEY)).expect("a cluster");
    let restart = |cluster: &mut Cluster, prefix| {
        cluster.terminate(1, PATIENCE).expect("it stops");
        cluster.set_flag("audit-prefixes", prefix);
        cluster.revive(1).expect("it starts");
    };
    let [mut first, mut second] = ["host-a", "host-b"].map(|label| {
        let mut command = cluster.command_line().expect("it is built");
        command.args(["pipe", "--ttl", "10m", "--label", label]);
        Pipe::spawn(command)
    });
    first.done(json!({ "op": "acquire", "key": KEY }));
    restart(&mut cluster, None);
    first.done(json!({ "op": "release", "key": KEY }));
    second.done(json!({ "op": "acquire", "key": KEY }));
    for op in ["acquire", "release"].into_iter().cycle().take(400) {
        first.done(json!({ "op": op, "key": "other" }));
    }
    restart(&mut cluster, Some(KEY));
    until("it is recorded", || merged(&cluster).iter().any(|line| line["event"] == "held"));
    let hold = as_in_the_manual(&cluster, 1, "2100-01-01T00:00:00Z");
    assert_eq!(hold.iter().map(|line| &line["holder"]).collect::<Vec<_>>(), ["host-b"]);
}
