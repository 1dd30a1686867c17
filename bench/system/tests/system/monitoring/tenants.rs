//! One tenant's traffic does not hide another's losses.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec, token_hash};
use leasehold_harness::pipe::Pipe;
use leasehold_harness::process::beside_others;
use rustix::process::Signal;
use serde_json::json;

use crate::monitoring::scrapes::{Scrapes, has_promtool};

const ALERT: &str = "LeaseholdExpiries";
/// Of each tenant. It is more than the alert ignores, but both together lose less than a tenth.
const LOSSES: u32 = 20;
const RELEASES: u32 = 500;

fn token(tenant: &str) -> String {
    format!("the-access-token-of-the-tenant-{tenant}")
}

fn pipe(cluster: &Cluster, tenant: &str, ttl: &str) -> Pipe {
    let file = cluster.path().join(tenant);
    std::fs::write(&file, token(tenant)).expect("writable");
    let mut command = cluster.command_line().expect("it is built");
    command.env_remove("LEASEHOLD_SECRET_FILE").env("LEASEHOLD_ACCESS_TOKEN_FILE", file);
    command.args(["pipe", "--ttl", ttl]);
    Pipe::spawn(command)
}

fn ask_for_keys(pipe: &mut Pipe, op: &str, prefix: &str, count: u32) {
    let send = |index| pipe.send(json!({ "op": op, "key": format!("{prefix}/{index}") }));
    for id in (0..count).map(send).collect::<Vec<_>>() {
        let reply = pipe.reply(id);
        assert_eq!(reply["ok"], true, "{reply}");
    }
}

fn lose_locks(cluster: &Cluster, tenant: &str) {
    let mut holder = pipe(cluster, tenant, "5s");
    ask_for_keys(&mut holder, "acquire", tenant, LOSSES);
    holder.signal(Signal::KILL);
    let expired = || cluster.metric(1, "leasehold_tenant_expired_total", tenant).expect("a page");
    until("the locks expire", || expired() >= f64::from(LOSSES));
}

#[test]
fn expiries_are_compared_with_the_same_tenants_locks() {
    let _slot = beside_others();
    if !has_promtool() {
        return;
    }
    let rules = ["busy", "small"].map(|tenant| {
        format!("[{tenant}]\nlock = ['*']\ntoken-sha256 = '{}'\n", token_hash(&token(tenant)))
    });
    let spec = Spec { nodes: 1, permissions: Some(rules.concat()), ..Spec::default() };
    let cluster = Cluster::start(spec).expect("a cluster");
    let [mut busy, _small] = ["busy", "small"].map(|tenant| pipe(&cluster, tenant, "10m"));
    let mut scrapes = Scrapes::default();
    scrapes.take(&cluster, 2);

    for op in ["acquire", "release"] {
        ask_for_keys(&mut busy, op, "job", RELEASES);
    }
    lose_locks(&cluster, "busy");
    scrapes.take(&cluster, 2);
    scrapes.check(&[(ALERT, false)]);

    lose_locks(&cluster, "small");
    scrapes.take(&cluster, 2);
    scrapes.check(&[(ALERT, true)]);
}
