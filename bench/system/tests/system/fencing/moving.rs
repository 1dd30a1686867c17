//! `docs/start/migrating.md`: the commands for other lock services, on real servers of theirs, and those for
//! Leasehold beside them. Leasehold's tokens must be the higher ones.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::command::Printed as _;
use leasehold_harness::documents::Block;
use leasehold_harness::http;
use leasehold_harness::process::beside_others;
use leasehold_harness::skip;

use crate::fencing::page;
use crate::fencing::support::{Recipe, addresses, are_installed, cluster, redis, serve};

const PAGE: &str = "start/migrating.md";
const PYTHON: &str = "/usr/bin/python3";
const ZOOKEEPER: &str = "/usr/share/zookeeper/bin/zkServer.sh";

/// The blocks of a section: first theirs, then ours.
fn section(heading: &str) -> [Recipe; 2] {
    let recipe = |Block { language, text, .. }| match &*language {
        // Debian's, which has Debian's packages.
        "python" => Recipe::new(format!("{PYTHON} - <<'END'\n{text}END")),
        _ => Recipe::new(text),
    };
    let recipes: Vec<_> = page::section(PAGE, heading).into_iter().map(recipe).collect();
    recipes.try_into().unwrap_or_else(|_| panic!("{heading}: not two blocks"))
}

/// Runs a block and returns the token that it prints.
fn token(cluster: &Cluster, recipe: &Recipe) -> u64 {
    let output = recipe.run(cluster);
    let all = output.text();
    assert!(output.status.success(), "{all}");
    let token = all.lines().find_map(|line| line.strip_prefix("token ")?.parse().ok());
    token.unwrap_or_else(|| panic!("no token: {all}"))
}

fn compare(cluster: &Cluster, theirs: &Recipe, ours: &Recipe) {
    let (theirs, ours) = (token(cluster, theirs), token(cluster, ours));
    assert!(0 < theirs && theirs < ours, "{theirs} and {ours}");
}

#[test]
fn from_etcd() {
    if !are_installed(&["etcd", "etcdctl"]) {
        return;
    }
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let [client, peer] = addresses();
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir").arg(dir.path());
    for (name, addr) in [("client", client), ("peer", peer)] {
        let option = if name == "peer" { "initial-advertise-peer" } else { "advertise-client" };
        let url = format!("http://{addr}");
        etcd.args([format!("--listen-{name}-urls={url}"), format!("--{option}-urls={url}")]);
    }
    etcd.arg(format!("--initial-cluster=default=http://{peer}"));
    let _etcd = serve(etcd, client);
    let health = || http::get(client, "/health", Duration::from_secs(1));
    until("etcd is ready", || health().is_ok_and(|(status, _)| status == 200));
    let endpoint = client.to_string();
    let [theirs, ours] =
        section("etcd").map(|recipe| recipe.setting("ETCDCTL_ENDPOINTS", &endpoint));
    let cluster = cluster();
    compare(&cluster, &theirs, &ours);
    // Both locks at once, for the time of the move.
    let both = Recipe::new(page::command(PAGE, "# Migrating to Leasehold"));
    token(&cluster, &both.setting("ETCDCTL_ENDPOINTS", &endpoint));
}

#[test]
fn from_zookeeper() {
    let kazoo = Command::new(PYTHON).args(["-c", "import kazoo"]).output();
    if !Path::new(ZOOKEEPER).exists() || !kazoo.is_ok_and(|output| output.status.success()) {
        skip::missing("Debian's zookeeper or python3-kazoo");
        return;
    }
    let _slot = beside_others();
    let dir = tempfile::tempdir().expect("a directory");
    let [addr] = addresses();
    let config = format!(
        "tickTime=2000\nadmin.enableServer=false\ndataDir={}\nclientPortAddress={}\nclientPort={}\n",
        dir.path().display(),
        addr.ip(),
        addr.port()
    );
    let file = dir.path().join("zoo.cfg");
    fs::write(&file, config).expect("writable");
    let mut zookeeper = Command::new(ZOOKEEPER);
    zookeeper.arg("start-foreground").arg(&file);
    zookeeper.env("JVMFLAGS", format!("-Dzookeeper.log.dir={}", dir.path().display()));
    let _zookeeper = serve(zookeeper, addr);
    let [theirs, ours] = section("ZooKeeper");
    compare(&cluster(), &theirs.with("127.0.0.1:2181", &addr.to_string()), &ours);
}

#[test]
fn from_redis() {
    if !are_installed(&["redis-server", "redis-cli"]) {
        return;
    }
    let _slot = beside_others();
    let (_redis, addr) = redis();
    let [theirs, ours] = section("Redis");
    compare(&cluster(), &theirs.with("redis-cli", &format!("redis-cli -p {}", addr.port())), &ours);
}

#[test]
fn from_consul() {
    if !are_installed(&["consul"]) {
        return;
    }
    let _slot = beside_others();
    let [http, server, serf] = addresses();
    let mut consul = Command::new("consul");
    consul.args(["agent", "-dev", "-bind=127.0.0.1", "-dns-port=-1", "-grpc-port=-1"]);
    consul.args([
        format!("-http-port={}", http.port()),
        format!("-server-port={}", server.port()),
        format!("-serf-lan-port={}", serf.port()),
        "-serf-wan-port=-1".to_owned(),
    ]);
    // It would ask its makers for a newer version.
    consul.env("CHECKPOINT_DISABLE", "1");
    let _consul = serve(consul, http);
    let cluster = cluster();
    let [theirs, ours] = section("Consul");
    let theirs = theirs.setting("CONSUL_HTTP_ADDR", &http.to_string());
    // It listens before it has a leader.
    until("Consul's lock", || theirs.run(&cluster).text().contains("held: true"));
    token(&cluster, &ours);
}
