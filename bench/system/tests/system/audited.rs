//! The record of audited keys, merged and read with the commands of the manual.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{beside_others, binary};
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

/// Runs the manual's command with this beginning on the nodes' logs. Returns its exit code, and what it prints.
fn as_in_the_manual(cluster: &Cluster, start: &str, at: &str) -> (i32, String) {
    let pages = documents::all().expect("readable");
    let page = pages.iter().find(|it| it.path.ends_with("operate/elections.md")).expect("a page");
    let block =
        page.blocks().into_iter().find(|it| it.language == "sh" && it.text.starts_with(start));
    let script = block.expect("a command").text.replace("2027-01-31T10:00:00Z", at);
    let script = script.replace(
        "leasehold ",
        &format!("{} ", binary("leasehold").expect("it is built").display()),
    );
    let output = Command::new("sh").args(["-ec", &script]).current_dir(cluster.path()).run();
    (output.status.code().expect("it exits"), output.text())
}

/// Waits until the logs reach beyond a time.
fn holder(cluster: &Cluster, at: &str) -> (i32, String) {
    let mut answer = (0, String::new());
    until("the logs tell", || {
        answer = as_in_the_manual(cluster, "leasehold holder", at);
        !["the logs end", "no census", "no line"].iter().any(|doubt| answer.1.contains(doubt))
    });
    answer
}

fn now() -> String {
    Command::new("date").args(["-u", "+%FT%T.%3NZ"]).run().text().trim().to_owned()
}

fn merged(cluster: &Cluster) -> Vec<Value> {
    let (code, text) = as_in_the_manual(cluster, "zcat ", "");
    assert_eq!(code, 0, "{text}");
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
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
        let logs: String = cluster.ids().map(|id| cluster.log(id)).collect();
        logs.matches(&format!(r#""cause":"{cause}","after""#)).count()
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
    let (code, hold) = holder(&cluster, at["timestamp"].as_str().expect("a time"));
    assert!(code == 0 && hold.starts_with("trading/host-b held trading/eu at"), "{hold}");
    let events: Vec<_> =
        hold.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert_eq!(events, ["granted", "release_requested", "ended"]);
}

#[test]
fn a_gap_neither_hides_a_holder_nor_prolongs_one() {
    let _slot = beside_others();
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
    until("it is recorded", || cluster.log(1).contains(r#""event":"held""#));
    let (code, hold) = holder(&cluster, &now());
    assert!(code == 0 && hold.starts_with("host-b held") && !hold.contains("host-a"), "{hold}");
}

fn lead(cluster: &Cluster, label: &str) -> Pipe {
    let mut command = cluster.command_line().expect("it is built");
    command.args(["pipe", "--ttl", "10m", "--label", label]);
    let mut pipe = Pipe::spawn(command);
    pipe.done(json!({ "op": "acquire", "key": KEY }));
    pipe
}

#[test]
#[ignore = "slow"]
fn slow_the_record_outlasts_a_rotation_and_the_loss_of_all_disks() {
    let _slot = beside_others();
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("record-prefixes", "trading/");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let before_logs = now();
    let old = lead(&cluster, "host-a");
    assert_eq!(holder(&cluster, &now()).0, 0);
    // The grant is in a file that is gone.
    cluster.open_log(1).unwrap().set_len(0).unwrap();
    cluster.signal(1, Signal::HUP).unwrap();
    let after_rotation = now();
    let (code, text) = holder(&cluster, &after_rotation);
    assert!(
        code == 0 && text.starts_with("host-a held") && !cluster.log(1).contains("granted"),
        "{text}"
    );

    cluster.kill_all().unwrap();
    drop(old);
    let in_outage = now();
    let (code, text) = as_in_the_manual(&cluster, "leasehold holder", &in_outage);
    assert!(
        code == 124 && text.contains("the logs end") && text.contains("host-a held it"),
        "{text}"
    );
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.start_all().unwrap();
    let mut new = lead(&cluster, "host-b");
    let under_new = now();
    new.done(json!({ "op": "release", "key": KEY }));
    assert_eq!(holder(&cluster, &now()).0, 1);
    let (code, text) = holder(&cluster, &under_new);
    assert!(code == 0 && text.starts_with("host-b held") && !text.contains("host-a"), "{text}");
    let (code, text) = holder(&cluster, &in_outage);
    assert!(code == 124 && text.contains("those of the next begin"), "{text}");
    assert_eq!(holder(&cluster, &before_logs).0, 124);

    // As people save logs: compressed by logrotate, from a journal, and through PowerShell.
    let log = cluster.log(1);
    let with_prefix = log.replace('\n', "\r\nJan 31 10:00:00 host leaseholdd[7]: ");
    let utf16: Vec<u8> =
        format!("\u{feff}{with_prefix}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(cluster.path().join("node1.log"), utf16).unwrap();
    Command::new("gzip").arg("node1.log").current_dir(cluster.path()).succeeds();
    assert!(
        as_in_the_manual(&cluster, "leasehold holder", &after_rotation)
            .1
            .starts_with("host-a held")
    );
}
