//! The alerts for audited keys fire in their faults, and not in planned work.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::{Process, beside_others};
use rustix::process::Signal;
use serde_json::json;

use crate::monitoring::MINUTE;
use crate::monitoring::scrapes::{Scrapes, has_promtool};

/// Needs escapes as the value of a label.
const KEY: &str = "trading/\"eu\\ü";
const NO_LEADER: &str = "LeaseholdNoLeader";
const NO_STANDBY: &str = "LeaseholdNoStandby";
const UNSTABLE: &str = "LeaseholdUnstableLeader";
const IDLE: &str = "LeaseholdIdlePartition";
const UNWATCHED: &str = "LeaseholdUnwatchedKeys";

fn assert_only(scrapes: &Scrapes, firing: &[&str]) {
    let all = [NO_LEADER, NO_STANDBY, UNSTABLE, IDLE, UNWATCHED];
    scrapes.check(&all.map(|alert| (alert, firing.contains(&alert))));
}

fn await_metric(cluster: &Cluster, name: &str, value: u32) {
    let shows = |id| {
        let (_, page) = cluster.admin(id, "/metrics").expect("a page");
        page.lines().any(|line| line.starts_with(name) && line.ends_with(&format!(" {value}")))
    };
    until(&format!("{name} is {value}"), || cluster.ids().all(shows));
}

fn candidate(cluster: &Cluster) -> Pipe {
    let mut pipe = Pipe::with_options(cluster, &[1, 2, 3], &["--ttl", "10m"]);
    pipe.send(json!({ "id": 900, "op": "acquire", "key": KEY }));
    pipe
}

fn pass_on(leader: &mut Pipe, standby: &mut Pipe) {
    leader.done(json!({ "op": "release", "key": KEY }));
    assert_eq!(standby.reply(900)["ok"], true);
    // Only now, because it could overtake the standby's request.
    leader.send(json!({ "id": 900, "op": "acquire", "key": KEY }));
    std::mem::swap(leader, standby);
}

fn restart_nodes(cluster: &mut Cluster, scrapes: &mut Scrapes, check: impl Fn(&Scrapes)) {
    for id in cluster.ids() {
        cluster.terminate(id, PATIENCE).expect("it stops");
        scrapes.take(cluster, 1);
        cluster.spawn(id).expect("it starts");
        cluster.wait_ready(PATIENCE).expect("it is ready");
        scrapes.take(cluster, 1);
        check(scrapes);
    }
}

#[test]
fn elections_and_groups_raise_their_alerts() {
    let _slot = beside_others();
    if !has_promtool() {
        return;
    }
    let spec = Spec::default().flag("audit-prefixes", "trading/");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let mut scrapes = Scrapes::default();
    await_metric(&cluster, "leasehold_audited_keys", 0);
    scrapes.take(&cluster, 4 * MINUTE);
    assert_only(&scrapes, &[UNWATCHED]);

    let mut leader = candidate(&cluster);
    assert_eq!(leader.reply(900)["ok"], true);
    leader.done(json!({ "op": "acquire", "key": "private" }));
    let mut command = cluster.command_line().expect("it is built");
    command.args([
        "group",
        "run",
        "trading/g",
        "--partitions=3",
        "--ttl=10m",
        "--",
        "sleep",
        "900",
    ]);
    let mut worker = Process::spawn(command).expect("it starts");
    await_metric(&cluster, "leasehold_group_partitions", 3);
    await_metric(&cluster, "leasehold_group_idle_partitions", 0);
    scrapes.take(&cluster, 4 * MINUTE);
    assert_only(&scrapes, &[NO_STANDBY]);
    assert!(!cluster.admin(1, "/metrics").expect("a page").1.contains("private"));

    let mut standby = candidate(&cluster);
    for _ in 0..4 {
        await_metric(&cluster, "leasehold_key_waiters", 1);
        scrapes.take(&cluster, 1);
        pass_on(&mut leader, &mut standby);
    }
    await_metric(&cluster, "leasehold_key_waiters", 1);
    // The nodes apply those grants again as they start.
    restart_nodes(&mut cluster, &mut scrapes, |scrapes| assert_only(scrapes, &[]));
    await_metric(&cluster, "leasehold_key_grants_total", 0);
    scrapes.take(&cluster, 1);

    (0..6).for_each(|_| pass_on(&mut leader, &mut standby));
    await_metric(&cluster, "leasehold_key_grants_total", 6);
    scrapes.take(&cluster, 1);
    assert_only(&scrapes, &[UNSTABLE]);

    standby.end();
    leader.end();
    worker.signal(Signal::TERM).expect("it runs");
    await_metric(&cluster, "leasehold_key_holders", 0);
    await_metric(&cluster, "leasehold_group_idle_partitions", 3);
    scrapes.take(&cluster, 7 * MINUTE);
    assert_only(&scrapes, &[NO_LEADER, IDLE]);
    // During an election, no node shows the keys. The checks below fail if that ends the alerts.
    scrapes.miss();

    // After a restart, only Prometheus remembers the keys.
    restart_nodes(&mut cluster, &mut scrapes, |it| it.check(&[(NO_LEADER, true), (IDLE, true)]));
    await_metric(&cluster, "leasehold_audited_keys", 0);
    cluster.kill_all().expect("killed");
    scrapes.take(&cluster, MINUTE);
    assert_only(&scrapes, &[]);
}
