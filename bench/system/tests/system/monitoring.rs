//! The alerts fire in the faults that they describe, on the metrics that real nodes show then. The
//! dashboard and the alerts use only metrics that exist.

mod disk;
mod elections;
mod live;
pub(crate) mod scrapes;
mod tenants;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::documents::{self, Document};
use leasehold_harness::keys::Keys;
use leasehold_harness::process;
use leasehold_harness::wire::Wire;
use leasehold_protocol::outcome::Outcome;
use rustix::process::Signal;
use serde_json::{Value, json};

use self::scrapes::{Scrapes, has_promtool, promtool};
use leasehold_harness::bare::until;

use leasehold_harness::bare;

const CONNECTIONS_MAX: usize = 20;
/// Number of scrapes in which an alert with `for: 1m` must be due.
pub(crate) const MINUTE: usize = 6;

#[test]
fn each_alert_fires_in_its_fault() {
    let _slot = process::beside_others();
    if !has_promtool() {
        return;
    }
    let spec =
        Spec::default().flag("client-connections-max", CONNECTIONS_MAX).flag("state-max-mib", 1);
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let mut scrapes = Scrapes::default();
    scrapes.take(&cluster, MINUTE);
    // The other two depend on how busy this machine is.
    let quiet = [
        "LeaseholdNodeDown",
        "LeaseholdMemberMissing",
        "LeaseholdNoMajority",
        "LeaseholdQuarantine",
        "LeaseholdCutOff",
        "LeaseholdStuck",
        "LeaseholdLeaderChanges",
        "LeaseholdExpiries",
        "LeaseholdWaiters",
        "LeaseholdConnections",
        "LeaseholdFull",
        "LeaseholdCertificate",
        "LeaseholdClientCertificate",
        "LeaseholdBackups",
        "LeaseholdAccessDiffers",
    ];
    scrapes.check(&quiet.map(|alert| (alert, false)));

    holders_fall_silent(&cluster, &mut scrapes);
    many_wait(&cluster, &mut scrapes);
    many_connect(&cluster, &mut scrapes);
    the_state_is_full(&cluster, &mut scrapes);
    leaders_stall(&mut cluster, &mut scrapes);

    cluster.kill(1).expect("killed");
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    until("both know the leader", || [2, 3].iter().all(|id| leader_of(&cluster, *id) == leader));
    scrapes.take(&cluster, MINUTE);
    scrapes.check(&[("LeaseholdNodeDown", true), ("LeaseholdNoMajority", false)]);
    cluster.retain(&[2, 3]);
    scrapes.take(&cluster, MINUTE);
    scrapes.check(&[("LeaseholdNodeDown", false), ("LeaseholdMemberMissing", true)]);
    cluster.kill(2).expect("killed");
    until("the last node knows that it is alone", || leader_of(&cluster, 3) == 0);
    scrapes.take(&cluster, 2 * MINUTE);
    scrapes.check(&[("LeaseholdNoMajority", true), ("LeaseholdCutOff", true)]);
    let silence = || cluster.metric(3, "leasehold_shard_silence_seconds", "").expect("a page");
    until("the silence grows", || silence() > 1.0);
}

/// Returns the leader that a node shows; 0 if it knows none.
fn leader_of(cluster: &Cluster, id: u64) -> u64 {
    cluster.metric(id, "leasehold_shard_leader", "").expect("a page") as u64
}

fn connect(cluster: &Cluster) -> Wire {
    let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
    bare::connect(cluster.addresses(leader).client)
}

fn holders_fall_silent(cluster: &Cluster, scrapes: &mut Scrapes) {
    const HOLDERS: u32 = 12;
    let mut wire = connect(cluster);
    for holder in 0..HOLDERS {
        let lease = bare::open_lease(&mut wire, 1_000);
        bare::grant(&mut wire, &lease, 1, &format!("silent/{holder}"));
    }
    let expired = |id| {
        [("leasehold_releases_total", "lease_expired"), ("leasehold_expired_holds_total", "")]
            .map(|(name, label)| cluster.metric(id, name, label).expect("a page") as u32)
            == [HOLDERS; 2]
    };
    until("all locks expire", || cluster.ids().all(expired));
    let leases = || cluster.metric(1, "leasehold_lease_expiries_total", "").expect("a page");
    until("their leases are counted", || leases() >= f64::from(HOLDERS));
    scrapes.take(cluster, 2);
    scrapes.check(&[("LeaseholdExpiries", true)]);
    let lasted = cluster.metric(1, "leasehold_hold_seconds_sum", "").expect("a page");
    assert!(lasted >= f64::from(HOLDERS), "each was held for its TTL of 1 s, together {lasted} s");
    let named = || {
        let logs = cluster.ids().map(|id| cluster.log(id).matches("a lock expired").count());
        logs.sum::<usize>()
    };
    until("the log names one", || named() > 0);
    assert!(cluster.ids().any(|id| cluster.log(id).contains(" holder=\"")), "and its holder");
    assert!(named() < HOLDERS as usize, "the log names them all");
}

/// One client holds keys for which another one waits.
fn many_wait(cluster: &Cluster, scrapes: &mut Scrapes) {
    const KEYS: u64 = 101;
    let mut wire = connect(cluster);
    let [holder, waiter] = [(); 2].map(|()| bare::open_lease(&mut wire, 600_000));
    for index in 0..KEYS {
        let (number, key) = (1 + 3 * index, format!("wanted/{index}"));
        bare::grant(&mut wire, &holder, number, &key);
        let answer = bare::outcome(&mut wire, &waiter.acquire(number, &key, u32::MAX));
        assert!(matches!(answer, Outcome::Queued { .. }), "{answer:?}");
    }
    let refused = bare::outcome(&mut wire, &holder.acquire(2, "wanted/0", 0));
    assert!(matches!(refused, Outcome::Refused { .. }), "{refused:?}");
    let refusals = |id| {
        cluster.metric(id, "leasehold_refusals_total", "code=\"already_held\"").expect("a page")
            as u64
    };
    assert_eq!(cluster.ids().map(refusals).sum::<u64>(), 1);
    let late = bare::open_lease(&mut wire, 600_000);
    bare::outcome(&mut wire, &late.acquire(1, "wanted/0", 1));
    let timed_out = |id| {
        cluster.metric(id, "leasehold_wait_seconds_count", "timed_out").expect("a page") as u64
    };
    until("a wait that timed out is counted", || cluster.ids().map(timed_out).sum::<u64>() == 1);
    let waiters = |id| cluster.metric(id, "leasehold_waiters", "").expect("a page") as u64;
    until("all nodes know it", || cluster.ids().all(|id| waiters(id) == KEYS));
    scrapes.take(cluster, 10 * MINUTE);
    scrapes.check(&[("LeaseholdWaiters", true)]);
    bare::outcome(&mut wire, &holder.close());
    bare::outcome(&mut wire, &waiter.close());
    let granted =
        |id| cluster.metric(id, "leasehold_wait_seconds_count", "granted").expect("a page") as u64;
    until("every wait is counted once", || cluster.ids().map(granted).sum::<u64>() == KEYS);
}

fn many_connect(cluster: &Cluster, scrapes: &mut Scrapes) {
    let address = cluster.addresses(1).client;
    let crowd: Vec<Wire> = (0..CONNECTIONS_MAX - 2).map(|_| bare::connect(address)).collect();
    let connections = || cluster.metric(1, "leasehold_connections", "client").expect("a page");
    until("the node shows its connections", || connections() >= crowd.len() as f64);
    scrapes.take(cluster, MINUTE);
    scrapes.check(&[("LeaseholdConnections", true)]);
}

fn the_state_is_full(cluster: &Cluster, scrapes: &mut Scrapes) {
    let mut wire = connect(cluster);
    let lease = bare::open_lease(&mut wire, 600_000);
    bare::fill_state(&mut wire, &lease);
    let is_full = |id| cluster.metric(id, "leasehold_shard_full", "").expect("a page") > 0.0;
    until("all nodes show it", || cluster.ids().all(is_full));
    scrapes.take(cluster, MINUTE);
    scrapes.check(&[("LeaseholdFull", true)]);
    bare::outcome(&mut wire, &lease.close());
    until("there is room again", || !cluster.ids().any(is_full));
}

/// Leaders do not run for a while, again and again, so that others replace them. Ends when one node
/// has stalled often enough for its alert.
fn leaders_stall(cluster: &mut Cluster, scrapes: &mut Scrapes) {
    let mut stalled = BTreeMap::new();
    while stalled.values().all(|times| *times < 5) {
        // A former leader names itself for a moment longer.
        let mut leader = 0;
        until("all name one leader", || {
            leader = leader_of(cluster, 1);
            leader != 0 && cluster.ids().all(|id| leader_of(cluster, id) == leader)
        });
        let stalls = |cluster: &Cluster| {
            let metric = |name, label| cluster.metric(leader, name, label).expect("a page");
            metric("leasehold_reactor_stall_seconds_count", "")
                - metric("leasehold_reactor_stall_seconds_bucket", "le=\"0.1\"")
        };
        let before = stalls(cluster);
        let other = cluster.ids().find(|id| *id != leader).expect("three nodes");
        cluster.signal(leader, Signal::STOP).expect("stopped");
        until("another leads", || ![0, leader].contains(&leader_of(cluster, other)));
        cluster.signal(leader, Signal::CONT).expect("continued");
        until("the stall is shown", || stalls(cluster) > before);
        *stalled.entry(leader).or_insert(0) += 1;
        scrapes.take(cluster, 1);
    }
    scrapes.check(&[("LeaseholdLeaderChanges", true), ("LeaseholdStalls", true)]);
}

#[test]
fn a_certificate_that_expires_soon_raises_an_alert() {
    const DAY_S: f64 = 86_400.0;
    let _slot = process::beside_others();
    if !has_promtool() {
        return;
    }
    let keys = Some(Keys::temporary("bench").expect("keys"));
    let cluster = Cluster::start(Spec { nodes: 1, keys, ..Spec::default() }).expect("a cluster");
    assert!(cluster.cli(&["ping"]).status.success());
    for (alert, metric) in [
        ("LeaseholdCertificate", "leasehold_certificate_expires_seconds"),
        ("LeaseholdClientCertificate", "leasehold_client_certificate_expires_seconds"),
    ] {
        let expires = || cluster.metric(1, metric, "").expect("a page");
        until("it is known", || expires() > 0.0);
        for (days_before, fires) in [(15.0, false), (13.0, true), (-1.0, true)] {
            let mut scrapes = Scrapes::at(expires() - days_before * DAY_S);
            scrapes.take(&cluster, 1);
            scrapes.check(&[(alert, fires)]);
        }
    }
}

#[test]
fn nodes_that_differ_raise_alerts() {
    let _slot = process::beside_others();
    if !has_promtool() {
        return;
    }
    let spec = Spec { permissions: Some("[old]".to_owned()), ..Spec::default() };
    let mut cluster = Cluster::start(spec).expect("a cluster");
    cluster.write_permissions("[new]").expect("written");
    cluster.terminate(3, PATIENCE).expect("it ends");
    let mut changed = cluster.command(3).expect("a command");
    changed.arg("--backup-keep=7");
    cluster.spawn_as(3, changed).expect("it starts");
    let named = r#"kind="newer_permissions",nodes="3""#;
    until("it is named", || cluster.metric(1, "leasehold_problem", named).expect("a page") > 0.0);
    let mut scrapes = Scrapes::default();
    scrapes.take(&cluster, MINUTE);
    scrapes.check(&[("LeaseholdAccessDiffers", true), ("LeaseholdSettingsDiffer", false)]);
    scrapes.take(&cluster, 15 * MINUTE);
    scrapes.check(&[("LeaseholdSettingsDiffer", true)]);
}

#[test]
fn backups_that_have_stopped_raise_an_alert() {
    const HOUR_S: f64 = 3_600.0;
    let _slot = process::beside_others();
    if !has_promtool() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let spec = Spec { nodes: 1, ..Spec::default() }.flag("backup-to", dir.path().display());
    let cluster = Cluster::start(spec).expect("a cluster");
    let newest = || cluster.metric(1, "leasehold_last_backup_seconds", "").expect("a page");
    until("there is a backup", || newest() > 0.0);
    for (hours, fires) in [(2.0, false), (4.0, true)] {
        let mut scrapes = Scrapes::at(newest() + hours * HOUR_S);
        scrapes.take(&cluster, 1);
        scrapes.check(&[("LeaseholdBackups", fires)]);
    }
}

#[test]
fn failing_backups_raise_an_alert() {
    let _slot = process::beside_others();
    if !has_promtool() {
        return;
    }
    let nowhere = tempfile::tempdir().expect("a directory").path().join("missing");
    let spec = Spec { nodes: 1, ..Spec::default() }
        .flag("backup-to", nowhere.display())
        .flag("backup-every-s", 1);
    let cluster = Cluster::start(spec).expect("a cluster");
    let errors = || cluster.metric(1, "leasehold_backup_errors_total", "").expect("a page");
    let mut scrapes = Scrapes::default();
    scrapes.take(&cluster, 1);
    scrapes.check(&[("LeaseholdBackups", false)]);
    let before = errors();
    until("it fails again and again", || errors() > before + 2.0);
    scrapes.take(&cluster, 1);
    scrapes.check(&[("LeaseholdBackups", true)]);
}

/// Otherwise commits would look fast when there are none.
#[test]
fn what_is_never_committed_counts_as_no_commit() {
    const COMMITS: &str = "leasehold_commit_seconds_count";
    const PROPOSALS: &str = "leasehold_batches_proposed_total";
    const CHANGES: &str = "leasehold_leader_changes_total";
    let _slot = process::beside_others();
    let (mut cluster, leader, mut wire) = bare::at_leader(bare::calm());
    bare::open_lease(&mut wire, 600_000);
    let others: Vec<u64> = cluster.ids().filter(|id| *id != leader).collect();
    let metric = |cluster: &Cluster, name| cluster.metric(leader, name, "").expect("a page") as u64;
    for other in &others {
        cluster.kill(*other).expect("killed");
    }
    let proposals = metric(&cluster, PROPOSALS);
    wire.send(&bare::open(600_000).1).expect("sent");
    until("it is proposed", || metric(&cluster, PROPOSALS) > proposals);
    until("the node knows that it is alone", || leader_of(&cluster, leader) == 0);
    let [commits, changes] = [COMMITS, CHANGES].map(|name| metric(&cluster, name));
    assert!(commits <= proposals);

    // A proposal fails only when another leader replaces its entry.
    cluster.signal(leader, Signal::STOP).expect("frozen");
    for other in &others {
        cluster.spawn(*other).expect("started");
    }
    bare::open_lease(&mut bare::connect(cluster.addresses(others[0]).client), 600_000);
    cluster.signal(leader, Signal::CONT).expect("thawed");
    until("the former leader follows", || metric(&cluster, "leasehold_leases") > 1);
    until("it counts the change", || metric(&cluster, CHANGES) > changes);
    assert_eq!(metric(&cluster, COMMITS), commits);
}

fn read(path: &str) -> String {
    std::fs::read_to_string(documents::root().join(path)).expect("it is there")
}

/// The queries of the dashboard.
fn queries() -> Vec<String> {
    let dashboard: Value =
        serde_json::from_str(&read("docs/monitoring/dashboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("a list");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("a list"));
    targets.map(|target| target["expr"].as_str().expect("a text").to_owned()).collect()
}

#[test]
fn dashboard_and_alerts_use_metrics_that_exist() {
    let _slot = process::beside_others();
    let cluster = Cluster::start(Spec::default()).expect("a cluster");
    let page = || cluster.admin(1, "/metrics").expect("a page").1;
    until("the links are measured", || page().contains("leasehold_peer_round_trip_seconds{"));
    // This cluster has no tenants, so their metrics are declared but have no samples.
    let page = page().replace("# TYPE leasehold_tenant_", "leasehold_tenant_");
    // Nor has it audited keys, or problems.
    let page = page.replace("# TYPE leasehold_key_", "leasehold_key_");
    let page = page.replace("# TYPE leasehold_group_", "leasehold_group_");
    let page = page.replace("# TYPE leasehold_audited_", "leasehold_audited_");
    let page = page.replace("# TYPE leasehold_problem", "leasehold_problem");
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let shown: BTreeSet<&str> = samples.filter_map(|line| line.split(['{', ' ']).next()).collect();
    let text = queries().join("\n") + &read("docs/monitoring/alerts.yml");
    let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let used: BTreeSet<&str> = words
        .filter(|word| word.starts_with("leasehold_") || word.starts_with("process_"))
        .collect();
    assert!(used.len() > 15, "{used:?}");
    let missing: Vec<_> = used.difference(&shown).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn the_dashboard_has_every_metric_that_explains_latency() {
    let (page, queries) = (read("docs/operate/tune.md"), queries().join("\n"));
    let section = page.split("\n## ").find(|text| text.starts_with("Why was this acquire slow?"));
    let table = section.expect("the page has it").lines().filter(|line| line.starts_with('|'));
    let named: Vec<_> = table
        .flat_map(|line| line.split('`'))
        .filter(|word| word.starts_with("leasehold_"))
        .collect();
    assert!(named.len() > 5, "{named:?}");
    for metric in named {
        // A panel may compute the quantiles from the histogram.
        assert!(queries.contains(metric.trim_end_matches("_recent")), "{metric}");
    }
}

#[test]
fn prometheus_understands_queries_and_configuration() {
    if !has_promtool() {
        return;
    }
    let rules = queries().into_iter().enumerate().map(|(index, query)| {
        let query = query.replace("$__rate_interval", "1m");
        json!({ "record": format!("panel:{index}"), "expr": query })
    });
    let rules = json!({ "groups": [{ "name": "dashboard", "rules": rules.collect::<Vec<_>>() }] });
    promtool(&["check", "rules"], &rules.to_string()).expect("PromQL");

    let documents = documents::all().expect("readable");
    let blocks = documents.iter().flat_map(Document::blocks);
    let is_for_kubernetes =
        |text: &str| text.starts_with("apiVersion") || text.starts_with("merge:");
    let blocks: Vec<_> = blocks
        .filter(|block| block.language == "yaml" && !is_for_kubernetes(&block.text))
        .collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let said = promtool(&["check", "config", "--syntax-only"], &block.text);
        said.unwrap_or_else(|said| panic!("{}: {said}", block.place));
    }
}
