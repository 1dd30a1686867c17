//! Identities and permissions on real nodes: what one client may not do, what nodes remember and
//! write of it, and what happens when the permissions change. The rules themselves are tested beside
//! the code, in `server/src/access`.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use leasehold::blocking::Client as BlockingClient;
use leasehold::error::ErrorCode;
use leasehold::keys::KeyState;
use leasehold::watch::{WatchFrom, WatchTarget};
use leasehold::{Client, Config, HoldState};
use leasehold_harness::bare::{calm, until};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, token_hash};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::keys::{CLIENT, Keys};
use leasehold_harness::process::{self, POLL, binary};
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::{Caller, Command as Order, OwnLease};
use leasehold_protocol::error::ErrorClass;
use leasehold_protocol::event::EndReason;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{CommandRequest, Freshness, GetRequest, Request};
use leasehold_protocol::watch::{WatchFrom as Start, WatchRequest};
use leasehold_testkit::plain;
use rustix::process::Signal;
use serde_json::Value;

const TENANTS: [(&str, &str); 3] = [
    ("billing", "lock = [\"billing/*\"]"),
    ("ci", "lock = [\"ci/*\", \"deploy\"]"),
    ("ops", "force = [\"*\"]\nadmin = true"),
];

fn token(name: &str) -> String {
    format!("the access token of {name}, which nobody else has")
}

fn section((name, rules): (&str, &str)) -> String {
    format!("[{name}]\ntoken-sha256 = \"{}\"\n{rules}\n", token_hash(&token(name)))
}

fn permissions() -> String {
    TENANTS.map(section).concat()
}

fn start() -> Cluster {
    let spec = Spec { permissions: Some(permissions()), ..Spec::default() };
    let cluster = Cluster::start(spec.flag("log-level", "trace")).expect("a cluster");
    for (name, _) in TENANTS {
        fs::write(token_file(&cluster, name), format!("{}\n", token(name))).expect("written");
    }
    cluster
}

fn token_file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.path().join(format!("{name}.token"))
}

/// The command line as one identity; it has the cluster secret too, which gives no right here.
fn command(cluster: &Cluster, name: &str) -> Command {
    let mut command = cluster.command_line().expect("built");
    command.env("LEASEHOLD_ACCESS_TOKEN_FILE", token_file(cluster, name)).arg("--json");
    command
}

fn run(cluster: &Cluster, name: &str, args: &[&str]) -> Output {
    command(cluster, name).args(args).run()
}

/// The object that a command prints.
fn printed(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    output.json()
}

/// The text of a refusal for want of permission.
fn denied(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    // `lock` leaves standard output to its command.
    let text = output.text();
    assert!(text.contains("permission_denied"), "{output:?}");
    text
}

fn config(cluster: &Cluster, name: &str) -> Config {
    let config = Config::new(&cluster.endpoint_list()).expect("endpoints");
    config.access_token_file(token_file(cluster, name)).expect("a token")
}

async fn client(cluster: &Cluster, name: &str) -> Client {
    Client::with_config(config(cluster, name)).await.expect("connected")
}

#[test]
fn tenants_see_and_touch_their_own_keys_alone() {
    let _slot = process::beside_others();
    run_async(tenants());
}

async fn tenants() {
    let cluster = start();

    let me = printed(&run(&cluster, "ci", &["whoami"]));
    assert_eq!((&me["identity"], &me["lock"][1]), (&"ci".into(), &"deploy".into()), "{me}");
    let billing = client(&cluster, "billing").await;
    let session = billing.session(Duration::from_secs(10)).expect("a session");
    let lock = session.lock("billing/run").await.expect("its own key");

    let backup = cluster.path().join("backup");
    // CVE-2023-3300 (Nomad): what reading hid, listings and others showed.
    for args in [
        &["get", "billing/run"][..],
        &["why", "billing/run"],
        &["ls", "billing/"],
        &["lock", "billing/run", "--", "true"],
        &["force-release", "billing/run", "--reason", "x", "--token", "1"],
        // CVE-2017-5637, CVE-2025-58457 (ZooKeeper): costly commands and backups were open to all.
        &["sessions"],
        &["transfer-leader"],
        &["backup", "create", backup.to_str().expect("UTF-8")],
    ] {
        let text = denied(&run(&cluster, "ci", args));
        assert!(text.contains("ci may not "), "{args:?}: {text}");
    }

    assert_eq!(printed(&run(&cluster, "ci", &["ls"])), serde_json::json!([]), "its own keys alone");

    // The identity is in the replicated state: every node shows it.
    until("all nodes have the same state", || {
        let digests = digests(&cluster);
        digests.iter().all(|digest| digest.1 == digests[0].1)
    });
    let read = client(&cluster, "ops").await.get("billing/run").stale().await.expect("it may read");
    assert!(label(&read).starts_with("billing/"), "{read:?}");
    let forced = ["force-release", "billing/run", "--reason", "test", "--now"];
    assert_eq!(printed(&run(&cluster, "ops", &forced))["passed_on"], true);
    let read = client(&cluster, "ops").await.get("billing/run").await.expect("it may read");
    let end = read.info.last_end.expect("it has ended");
    let by_ops = matches!(&end.reason, EndReason::Forced { who, .. } if who.starts_with(b"ops/"));
    assert!(by_ops, "who forced it: {end:?}");
    drop(lock);

    // CVE-2023-1782 (Nomad), CVE-2018-16886 (etcd): a request had the rights of the node that passed it on.
    for id in cluster.ids() {
        let addr = cluster.addresses(id).client;
        for token in ["", "hidden", &token("nobody"), &token_hash(&token("ci"))] {
            let refused = Wire::connect_as(addr, token, PATIENCE).expect_err("a stranger");
            assert!(refused.to_string().contains("identity_refused"), "{refused}");
        }
    }
    let anonymous = Config::new(&cluster.endpoint_list()).expect("endpoints");
    let error = Client::with_config(anonymous).await.expect_err("a stranger");
    assert_eq!(error.code(), ErrorCode::IDENTITY_REFUSED, "{error}");
    assert!(error.to_string().contains("--access-token-file"), "it says what to do: {error}");
    nodes_write_who_did_what_and_no_secret(&cluster);
}

fn run_async(test: impl Future<Output = ()>) {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
}

fn label(read: &KeyState) -> &str {
    &read.info.holders.first().expect("it is held").label
}

/// CVE-2021-28235 (etcd), CVE-2024-8365 (Vault), CVE-2025-1296 (Nomad): secrets in debug output, audit and events.
fn nodes_write_who_did_what_and_no_secret(cluster: &Cluster) {
    let secret = fs::read_to_string(cluster.secret_file()).expect("it has one");
    let events = || cluster.ids().flat_map(|id| audit(cluster, id));
    for (event, identity, field, text) in [
        ("connected", "billing", "address", "127.0.0.1:"),
        ("refused", "ci", "may_not", "read \"billing/run\""),
        ("refused", "ci", "may_not", "move leaders"),
        ("forced", "ops", "key", "billing/run"),
    ] {
        until(&format!("{event} of {identity} with {text}"), || {
            events().any(|line| {
                let field = line[field].as_str().is_some_and(|value| value.contains(text));
                line["event"] == event && line["identity"] == identity && field
            })
        });
    }
    until("a stranger is turned away", || events().any(|line| line["event"] == "turned_away"));
    let mut pages = String::new();
    for id in cluster.ids() {
        pages += &cluster.log(id);
        pages += &cluster.admin(id, "/metrics").expect("it answers").1;
    }
    for name in ["billing", "ci", "ops", "rig", "nobody"] {
        let token = token(name);
        assert!(!pages.contains(&token) && !pages.contains(&token_hash(&token)), "{name}");
    }
    assert!(!pages.contains(secret.trim()), "the cluster secret is in the output");
}

/// The digests of the permissions and of the state, as each node reports itself.
fn digests(cluster: &Cluster) -> Vec<(u64, u64)> {
    let own = |(id, status): (u64, leasehold::admin::ClusterStatus)| {
        let node = status.nodes.into_iter().find(|node| node.node.0 == id).expect("it is there");
        (node.permissions, node.shards[0].digest)
    };
    cluster.statuses().into_iter().map(own).collect()
}

#[test]
fn rights_that_are_taken_away_end_with_the_next_reload() {
    let _slot = process::beside_others();
    run_async(reload());
}

async fn reload() {
    let mut cluster = start();
    let ci = client(&cluster, "ci").await;
    let session = ci.session(Duration::from_secs(2)).expect("a session");
    let lock = session.lock("ci/build").await.expect("its own key");
    let billing = client(&cluster, "billing").await;
    let mut watch =
        billing.watch(WatchTarget::prefix("billing/"), WatchFrom::Now).expect("its own keys");
    watch.next().await.expect("it goes on").expect("its position");

    // etcd#11651: nodes with different rules must not differ in what they apply.
    let before = digests(&cluster);
    let file = fs::read_to_string(cluster.path().join("permissions.toml")).expect("it was written");
    let hash = token_hash(&file);
    assert_ne!(
        format!("{:016x}", before[0].0),
        hash[..16],
        "a client could test guesses of the file"
    );
    assert!(before[0].0 != 0 && before.iter().all(|digest| digest.0 == before[0].0), "{before:?}");
    cluster.write_permissions("[ops]\nlok = 1").expect("written");
    cluster.signal(1, Signal::HUP).expect("it runs");
    until("the error is logged", || cluster.log(1).contains("line 2: [ops] has no key"));
    assert_eq!(digests(&cluster)[0].0, before[0].0, "a wrong file changes nothing");
    assert!(cluster.metric(1, "leasehold_reload_errors_total", "").expect("a metric") > 0.0);
    let changed = [("billing", "lock = [\"invoices/*\"]"), TENANTS[2]].map(section).concat();
    cluster.write_permissions(&changed).expect("written");
    cluster.signal(1, Signal::HUP).expect("it runs");
    until("one node has the new file", || digests(&cluster)[0].0 != before[0].0);
    let ops = client(&cluster, "ops").await;
    ops.get("ci/build").await.expect("it may read");
    until("all nodes have the same state", || {
        let digests = digests(&cluster);
        digests.iter().all(|digest| digest.1 == digests[0].1)
    });

    for id in [2, 3] {
        cluster.signal(id, Signal::HUP).expect("it runs");
    }
    // CVE-2024-23944 (ZooKeeper): a watch went on although its right was gone.
    let ended = async {
        loop {
            if let Err(error) = watch.next().await.expect("an error comes first") {
                return error;
            }
        }
    };
    let error = tokio::time::timeout(PATIENCE, ended).await.expect("the watch ends");
    assert_eq!(error.code(), ErrorCode::PERMISSION_DENIED, "{error}");
    // An identity that is gone cannot renew: its locks end within their TTL.
    let deadline = Deadline::after(PATIENCE);
    while !matches!(lock.state(), HoldState::Lost(_)) {
        assert!(!deadline.passed(), "the lock is lost");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    while !ops.get("ci/build").await.expect("it may read").info.holders.is_empty() {
        assert!(!deadline.passed(), "the key becomes free");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The audit trail of one node so far.
fn audit(cluster: &Cluster, id: u64) -> Vec<Value> {
    let log = cluster.log(id);
    // The last line may not be complete yet.
    let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let lines = lines.filter(|line| line.contains("\"target\":\"audit\""));
    lines.map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// GHSA-vjg6-93fv-qv64 (etcd): a client that is refused all the time must not hide that others were.
#[test]
fn a_noisy_client_hides_nobody_in_the_audit_trail() {
    const NOISE: u64 = 300;
    let _slot = process::beside_others();
    let permissions = Some(permissions());
    let cluster =
        Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).expect("a cluster");
    let addr = cluster.addresses(1).client;
    let get = |wire: &mut Wire| {
        let (key, freshness) = (b"secret".to_vec(), Freshness::Stale);
        let get = GetRequest { key, holders_after: LeaseId(0), freshness, timeout_ms: 0 };
        let reply = wire.call(&Request::Get(get), PATIENCE).expect("an answer");
        assert_eq!(refusal(&reply), Some(ErrorCode::PERMISSION_DENIED), "{reply:?}");
    };
    for n in 0..NOISE {
        get(&mut Wire::connect_as(addr, &token("ci"), PATIENCE).expect("it is known"));
        if n == NOISE / 2 {
            get(&mut Wire::connect_as(addr, &token("billing"), PATIENCE).expect("it is known"));
        }
    }
    // Each event of the noisy client is written, or counted as left out.
    let seen = |event: &str, identity: &str| -> u64 {
        let same = audit(&cluster, 1).into_iter().filter(|line| line["identity"] == identity);
        let lines = same.map(|line| match &line["event"] {
            written if written == event => 1,
            left_out if left_out == "left_out" && line["of"] == event => {
                line["lines"].as_u64().expect("a number")
            }
            _ => 0,
        });
        lines.sum()
    };
    for event in ["connected", "refused"] {
        until("all events are there", || seen(event, "ci") == NOISE);
        assert_eq!(seen(event, "billing"), 1, "{event}");
    }
    assert!(audit(&cluster, 1).iter().any(|line| line["event"] == "left_out"), "INVALID: silence");
}

/// The command line with a client's certificate.
fn with_certificate(cluster: &Cluster, keys: &Keys, name: &str) -> Command {
    let mut command = cluster.command_line().expect("built");
    command.env("LEASEHOLD_CERT", keys.path(&format!("{name}.pem")));
    command.env("LEASEHOLD_CERT_KEY", keys.path(&format!("{name}-key.pem"))).arg("--json");
    command
}

/// CVE-2020-28053 (Consul): who may read the state gets no private key with it.
fn assert_no_private_key(cluster: &Cluster, keys: &Keys, status: &Output) {
    // The exit code also depends on the disks of this machine.
    assert!(status.json()["nodes"].is_array(), "{status:?}");
    assert!(!holds_a_private_key(&status.stdout, keys), "in the status");
    for id in cluster.ids() {
        let metrics = cluster.admin(id, "/metrics").expect("it answers").1;
        assert!(!holds_a_private_key(metrics.as_bytes(), keys), "in the metrics of node {id}");
        assert!(!holds_a_private_key(cluster.log(id).as_bytes(), keys), "in the log of node {id}");
    }
}

/// Whether a line of one of the key files is in `bytes`.
fn holds_a_private_key(bytes: &[u8], keys: &Keys) -> bool {
    ["ca-key.pem", "node-key.pem"].into_iter().any(|name| {
        let file = fs::read_to_string(keys.path(name)).expect("a key");
        let line = file.lines().nth(1).expect("a line of the key itself");
        bytes.windows(line.len()).any(|part| part == line.as_bytes())
    })
}

#[test]
fn a_certificate_is_an_identity() {
    let _slot = process::beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let keys = Keys::create(dir.path(), "prod").expect("`leaseholdd cert` makes them");
    for name in ["billing", "nobody"] {
        keys.make(&["create-client", name]).expect("a certificate");
    }
    let permissions = Some(format!("[billing]\nlock = [\"billing/*\"]\n[{CLIENT}]\nadmin = true"));
    let (name, keys_of_nodes) = ("prod".to_owned(), Some(keys.clone()));
    let spec = Spec { name, permissions, keys: keys_of_nodes, ..Spec::default() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let run = |name: &str, args: &[&str]| with_certificate(&cluster, &keys, name).args(args).run();

    let me = printed(&run("billing", &["whoami"]));
    assert_eq!((&me["identity"], &me["lock"][0]), (&"billing".into(), &"billing/*".into()), "{me}");
    // The command under the lock has the same certificate.
    let program = binary("leasehold").expect("built").display().to_string();
    let get = ["--json", "get", "billing/run"];
    let read =
        printed(&run("billing", &[&["lock", "billing/run", "--", &program], &get[..]].concat()));
    let label = read["holders"][0]["label"].as_str().expect("it is held");
    assert!(label.starts_with("billing/"), "{read}");
    let text = denied(&run("billing", &["lock", "ci/run", "--", "true"]));
    assert!(text.contains("billing may not lock"), "{text}");

    let refused = |mut command: Command, why: &str| {
        let output = command.arg("whoami").run();
        let text = output.text();
        assert!(!output.status.success() && text.contains(why), "{text}");
    };
    refused(
        with_certificate(&cluster, &keys, "nobody"),
        "the identity nobody is not in this node's",
    );
    let mut both = with_certificate(&cluster, &keys, "billing");
    fs::write(token_file(&cluster, "ci"), token("ci")).expect("written");
    both.env("LEASEHOLD_ACCESS_TOKEN_FILE", token_file(&cluster, "ci"));
    refused(both, "a certificate and an access token: give one of them");
    let mut plain = with_certificate(&cluster, &keys, "billing");
    for (variable, _) in keys.variables() {
        plain.env_remove(variable);
    }
    refused(plain, "accepts only TLS");
    let foreign_dir = tempfile::tempdir().expect("a directory");
    let foreign = Keys::create(foreign_dir.path(), "prod").expect("another CA");
    refused(with_certificate(&cluster, &foreign, CLIENT), "refuses the client's certificate");

    assert_no_private_key(&cluster, &keys, &run(CLIENT, &["status"]));
    let backup = cluster.path().join("backup");
    printed(&run(CLIENT, &["backup", "create", backup.to_str().expect("UTF-8")]));
    let state = fs::read(backup).expect("a backup");
    assert!(!holds_a_private_key(&state, &keys), "in the backup");

    let turned_away = |why: &str| {
        let mut lines = cluster.ids().flat_map(|id| audit(&cluster, id));
        let says = |line: &Value| line["why"].as_str().is_some_and(|text| text.contains(why));
        lines.any(|line| line["event"] == "turned_away" && says(&line))
    };
    for why in ["identity nobody", "give one of them", "accepts only TLS", "not signed by a CA"] {
        until(why, || turned_away(why));
    }
}

const SECRET: Secret = Secret([7; 16]);

fn order(command: Order) -> Request {
    Request::Command(CommandRequest { shard: ShardId(0), timeout_ms: 5000, command })
}

fn open_session() -> Order {
    Order::Open { ttl_ms: 600_000, secret: SECRET, label: Vec::new() }
}

/// Sends all commands at once, and again those that are refused for another reason than a quota.
/// Returns the outcomes, and the last refusal by a quota.
fn send_all(wire: &mut Wire, commands: &[Order]) -> (Vec<Outcome>, String) {
    let deadline = Deadline::after(PATIENCE);
    let send = |wire: &mut Wire, command: &Order| wire.send(&order(command.clone())).expect("sent");
    let mut sent: BTreeMap<_, _> =
        commands.iter().map(|command| (send(wire, command), command)).collect();
    let (mut outcomes, mut refused) = (Vec::new(), String::new());
    while !sent.is_empty() {
        let (id, reply) = wire.recv(deadline).expect("connected").expect("an answer");
        let command = sent.remove(&id).expect("it was sent");
        match reply {
            Reply::Outcome(OutcomeReply { outcome, .. }) => outcomes.push(outcome),
            Reply::Error(error) if error.code == ErrorCode::QUOTA_REACHED => {
                refused = error.message;
            }
            // A leader that was just elected is not known to all nodes, or not ready yet.
            Reply::Error(error) if error.code.class() == ErrorClass::Retryable => {
                std::thread::sleep(POLL);
                sent.insert(send(wire, command), command);
            }
            other => panic!("{other:?}"),
        }
    }
    (outcomes, refused)
}

fn connect_as(cluster: &Cluster, id: u64, name: &str) -> Wire {
    Wire::connect_as(cluster.addresses(id).client, &token(name), PATIENCE).expect("known")
}

fn open_sessions(wire: &mut Wire, count: usize) -> (Vec<LeaseId>, String) {
    let (outcomes, refused) = send_all(wire, &vec![open_session(); count]);
    (outcomes.iter().map(plain::opened).collect(), refused)
}

#[test]
fn an_identity_has_no_more_sessions_than_its_quota() {
    const MAX: usize = 3;
    let _slot = process::beside_others();
    let permissions = [("few", "lock = [\"*\"]\nsessions = 3"), ("many", "lock = [\"*\"]")];
    let permissions = Some(permissions.map(section).concat());
    let mut cluster = Cluster::start(Spec { permissions, ..calm() }).expect("a cluster");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let follower = cluster.ids().find(|id| *id != leader).expect("there are three");

    // Also if all requests are there before the first session is, and if a follower forwards them.
    let mut wire = connect_as(&cluster, follower, "few");
    let (opened, refused) = open_sessions(&mut wire, 20);
    assert_eq!(
        (opened.len(), &*refused),
        (MAX, "few has as many sessions in this shard as it may: 3")
    );
    assert_eq!(open_sessions(&mut connect_as(&cluster, leader, "few"), 1).0, []);
    assert_eq!(open_sessions(&mut connect_as(&cluster, follower, "many"), 20).0.len(), 20);

    // The next leader knows them, and a session that ends makes room for one.
    cluster.kill(leader).expect("it runs");
    cluster.wait_leader(0, PATIENCE).expect("another leader");
    assert_eq!(open_sessions(&mut wire, 1).0, []);
    let close = Order::Close { lease: opened[0], secret: SECRET };
    assert_eq!(send_all(&mut wire, &[close]).0.len(), 1);
    assert_eq!(open_sessions(&mut wire, 20).0.len(), 1);
}

/// A lock with a lease of its own outlives its session. Without this quota, one tenant could take all
/// leases of a shard, and nobody else would get a session.
#[test]
fn an_identity_has_no_more_locks_than_its_quota_also_with_leases_of_their_own() {
    const MAX: usize = 3;
    let _slot = process::beside_others();
    let permissions = [("few", "lock = [\"*\"]\nlocks = 3"), ("many", "lock = [\"*\"]")];
    let permissions = Some(permissions.map(section).concat());
    let mut cluster = Cluster::start(Spec { permissions, ..calm() }).expect("a cluster");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let follower = cluster.ids().find(|id| *id != leader).expect("there are three");
    let mut wire = connect_as(&cluster, follower, "few");
    let [session, other] = open_sessions(&mut wire, 2).0[..] else {
        panic!("sessions have no quota here")
    };
    // Each key is named like the number of its acquire.
    let acquire = |lease, number: u64, own: bool| {
        let (key, number) = (format!("few/{number}").into_bytes(), Number(number));
        let own = own.then_some(OwnLease { ttl_ms: 600_000, secret: SECRET });
        let caller = Caller { lease, secret: SECRET, number, floor: Number(0), acks: Vec::new() };
        let (mode, value) = (Mode::EXCLUSIVE, Vec::new());
        Order::Acquire { caller, key, mode, own, value, wait_ms: 600_000 }
    };
    let acquires = |numbers: RangeInclusive<u64>| -> Vec<Order> {
        numbers.map(|number| acquire(session, number, true)).collect()
    };

    let (granted, refused) = send_all(&mut wire, &acquires(1..=20));
    assert_eq!(
        (granted.len(), &*refused),
        (MAX, "few holds or waits for as many keys in this shard as it may: 3")
    );
    // Waiting counts, and a command that is sent again learns its outcome.
    assert_eq!(send_all(&mut wire, &[acquire(other, 1, false)]).0, []);
    let again = send_all(&mut wire, &acquires(1..=20)).0;
    assert_eq!(again.len(), MAX);
    assert!(granted.iter().all(|grant| again.contains(grant)), "{granted:?} {again:?}");

    // The next leader knows them. Another identity is not concerned, and a release makes room.
    cluster.kill(leader).expect("it runs");
    cluster.wait_leader(0, PATIENCE).expect("another leader");
    assert_eq!(send_all(&mut wire, &acquires(21..=25)).0, []);
    assert_eq!(open_sessions(&mut connect_as(&cluster, follower, "many"), 20).0.len(), 20);
    let Outcome::Granted(grant) = granted[0] else { panic!("{granted:?}") };
    let expected = send_all(&mut wire, &[Order::Close { lease: grant.lease, secret: SECRET }]).0;
    assert_eq!(expected.len(), 1);
    assert_eq!(send_all(&mut wire, &acquires(26..=30)).0.len(), 1);
}

#[test]
fn an_identity_has_no_more_watches_than_its_quota() {
    let _slot = process::beside_others();
    let permissions = Some(section(("solo", "read = [\"*\"]\nwatches = 1")));
    let cluster =
        Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).expect("a cluster");
    let connect = || Wire::connect_as(cluster.addresses(1).client, &token("solo"), PATIENCE);
    let watch = |wire: &mut Wire| {
        let (from, key) = (Start::Now, b"k".to_vec());
        let request = WatchRequest { shard: ShardId(0), key, prefix: false, from };
        wire.call(&Request::Watch(request), PATIENCE).expect("an answer")
    };
    let [mut one, mut other] = [(); 2].map(|()| connect().expect("known"));
    assert_eq!(refusal(&watch(&mut one)), None);
    assert_eq!(refusal(&watch(&mut other)), Some(ErrorCode::WATCHES_FULL));
    drop(one);
    until("the watch has ended with its connection", || refusal(&watch(&mut other)).is_none());
}

/// What one tenant does up to its limits, and beyond, reaches no other one.
#[test]
fn a_tenant_that_uses_up_its_quotas_blocks_nobody() {
    const FLOOD: usize = 6_000;
    let _slot = process::beside_others();
    let quotas = "connections = 5\nwatches = 5\nsessions = 5\nlocks = 5\nrate = 100";
    let greedy = format!("lock = [\"greedy/*\"]\n{quotas}");
    let permissions = [("greedy", &*greedy), ("billing", "lock = [\"billing/*\"]")];
    let permissions = Some(permissions.map(section).concat());
    let cluster = Cluster::start(Spec { permissions, ..Spec::default() }).expect("a cluster");
    fs::write(token_file(&cluster, "billing"), token("billing")).expect("written");
    let client = BlockingClient::with_config(config(&cluster, "billing")).expect("known");
    let session = client.session(Duration::from_secs(5)).expect("a session");
    let held = session.lock("billing/held").acquire().expect("its own key");

    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    let connect =
        |_| Wire::connect_as(cluster.addresses(leader).client, &token("greedy"), PATIENCE);
    let mut wires: Vec<Wire> = (0..20).filter_map(|n| connect(n).ok()).collect();
    assert_eq!(wires.len(), 5);
    let (mut refused, mut locked) = (0, 0);
    for wire in &mut wires {
        let mut count = |wire: &mut Wire, request: &Request| {
            refused +=
                usize::from(refusal(&wire.call(request, PATIENCE).expect("an answer")).is_some());
        };
        (0..30).for_each(|_| count(wire, &order(open_session())));
        // Nobody's lease. Without a limit, each of these would become a part of the log.
        let close = order(Order::Close { lease: LeaseId(u64::MAX >> 1), secret: SECRET });
        (0..FLOOD).for_each(|_| drop(wire.send(&close)));
        let own =
            session.lock(format!("billing/{locked}")).acquire().expect("nobody is in the way");
        own.release().expect("it is held");
        locked += 1;
    }
    assert!(refused > 100, "{refused}");
    assert_eq!(held.state(), HoldState::Held);
    held.release().expect("it was held all the time");
    client.close().expect("an orderly end");
}

/// The library slows its whole queue down after a refusal with these words.
#[test]
fn a_rate_quota_is_told_from_the_others_by_its_message() {
    let _slot = process::beside_others();
    let permissions = Some(section(("slow", "lock = [\"*\"]\nrate = 1")));
    let cluster =
        Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).expect("a cluster");
    let mut wire =
        Wire::connect_as(cluster.addresses(1).client, &token("slow"), PATIENCE).expect("known");
    until("the refusal", || {
        let reply = wire.call(&order(open_session()), PATIENCE).expect("an answer");
        matches!(reply, Reply::Error(error) if error.message.contains("requests per second"))
    });
}

/// A wait outlives its connection, so that its client can come back to it.
#[test]
fn a_wait_without_a_connection_takes_no_place_in_the_quota() {
    let _slot = process::beside_others();
    let permissions = Some(section(("solo", "lock = [\"*\"]\nconnections = 1")));
    let cluster =
        Cluster::start(Spec { nodes: 1, permissions, ..Spec::default() }).expect("a cluster");
    let connect = || Wire::connect_as(cluster.addresses(1).client, &token("solo"), PATIENCE);
    let mut wire = connect().expect("the only one");
    let refused = connect().expect_err("one too many").to_string();
    assert!(refused.contains("quota_reached"), "{refused}");
    fs::write(token_file(&cluster, "solo"), token("solo")).expect("written");
    let mut listing = cluster.command_line().expect("it is built");
    listing.args(["--timeout=1s", "ls", "--access-token-file"]).arg(token_file(&cluster, "solo"));
    let advice = String::from_utf8(listing.output().expect("it runs").stderr).expect("text");
    assert!(advice.contains("raise its quota"), "{advice}");

    let mut order = |command: Order| {
        let request = CommandRequest { shard: ShardId(0), timeout_ms: 5000, command };
        match wire.call(&Request::Command(request), PATIENCE).expect("an answer") {
            Reply::Outcome(reply) => reply.outcome,
            other => panic!("{other:?}"),
        }
    };
    let mut acquire = || {
        let open = Order::Open { ttl_ms: 600_000, secret: SECRET, label: Vec::new() };
        let Outcome::Opened { lease, .. } = order(open) else { panic!("no session") };
        order(acquire_of(lease, SECRET))
    };
    assert!(matches!(acquire(), Outcome::Granted(_)));
    assert!(matches!(acquire(), Outcome::Queued { .. }));
    drop(wire);
    until("the place is free again", || connect().is_ok());
}

fn acquire_of(lease: LeaseId, secret: Secret) -> Order {
    let caller = Caller { lease, secret, number: Number(1), floor: Number(0), acks: Vec::new() };
    let (key, mode, own, value) = (b"k".to_vec(), Mode::EXCLUSIVE, None, Vec::new());
    Order::Acquire { caller, key, mode, own, value, wait_ms: u32::MAX }
}
