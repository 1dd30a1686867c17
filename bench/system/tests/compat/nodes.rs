//! What operators see of nodes: HTTP routes, metrics, changes of members, and exit codes.

use std::fs;

use leasehold_harness::bare::{calm, until};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec, occupy, token_hash};
use leasehold_harness::ports;
use leasehold_harness::process::beside_others;
use serde_json::json;

use crate::commands::{add_commands, leasehold};
use crate::listing::Listing;
use crate::run::{program, run, spec, start_cluster};
use leasehold_harness::pipe::Pipe;

/// Labels whose values depend on the build, the machine or the cluster, or may be tuned.
const VARIABLE_LABELS: [&str; 6] = ["core", "io", "le", "peer", "shard", "version"];

#[test]
fn routes_and_metrics_remain() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(calm().flag("wal-segment-mib", 8)).expect("a cluster");
    let mut pipe = Pipe::start(&cluster, &[1]);
    pipe.done(json!({ "op": "acquire", "key": "held" }));
    pipe.done(json!({ "op": "release", "key": "held" }));
    let published = |name| cluster.metric(1, name, "").is_ok_and(|value| value > 0.0);
    let late =
        ["leasehold_releases_total", "leasehold_peer_links", "leasehold_peer_round_trip_seconds"];
    until("metrics", || late.into_iter().all(published));

    let mut listing = Listing::default();
    add_metrics(&mut listing, &cluster.admin(1, "/metrics").expect("a page").1);
    listing.check("metrics");

    let mut listing = Listing::default();
    add_health(&mut listing, &cluster, "healthy", 0);
    cluster.terminate(3, PATIENCE).expect("it ends");
    cluster.wait_ready(PATIENCE).expect("two nodes serve");
    // Readiness may date from before the stop. A read needs both nodes to agree on a leader.
    pipe.done(json!({ "op": "get", "key": "held" }));
    listing.add_output("status, with a node down", &run(leasehold(&cluster, "status")));
    cluster.kill(2).expect("it ends");
    until("node 1 is not ready", || cluster.admin(1, "/readyz").is_ok_and(|page| page.0 != 200));
    add_health(&mut listing, &cluster, "without a majority", 122);
    listing.check("health");
}

#[test]
fn a_healthy_cluster_reports_its_links_and_lets_a_node_stop() {
    let _slot = beside_others();
    let mut cluster = Cluster::start(spec(3).flag("zone", "a")).expect("a cluster");
    let mut listing = Listing::default();
    let status = "status --links --wait-healthy --timeout 1m";
    listing.add_output(status, &run(leasehold(&cluster, status)));
    let answers = |cluster: &Cluster, code| cluster.admin(1, "/stopz").is_ok_and(|it| it.0 == code);
    until("node 1 may stop", || answers(&cluster, 200));
    cluster.kill(3).expect("it ends");
    until("node 1 is needed", || answers(&cluster, 503));
    listing.check("links");
}

#[test]
fn metrics_and_refusals_of_tenants_remain() {
    const TOKEN: &str = "the-access-token-of-the-red-tenant";
    let _slot = beside_others();
    let rules = format!("[red]\nlock = ['red/*']\ntoken-sha256 = '{}'", token_hash(TOKEN));
    let cluster = Cluster::start(Spec { permissions: Some(rules), ..spec(1) }).expect("a cluster");
    fs::write(cluster.path().join("red"), TOKEN).expect("a file");
    fs::write(cluster.path().join("stranger"), TOKEN.to_uppercase()).expect("a file");
    let mut listing = Listing::default();
    for (who, args) in [
        ("red", "whoami"),
        ("red", "lock red/job -- true"),
        ("red", "history blue/job"),
        ("stranger", "get red/job"),
    ] {
        let mut command = leasehold(&cluster, args);
        command.env_remove("LEASEHOLD_SECRET_FILE").env("LEASEHOLD_ACCESS_TOKEN_FILE", who);
        listing.add_output(&format!("{args}, as {who}"), &run(command));
    }
    until("metrics", || {
        let published = |name| cluster.metric(1, name, "red").is_ok_and(|value| value > 0.0);
        published("leasehold_tenant_grants_total") && published("leasehold_tenant_denied_total")
    });
    let (_, page) = cluster.admin(1, "/metrics").expect("a page");
    let lines = page.split_inclusive('\n').filter(|line| line.contains("leasehold_tenant_"));
    add_metrics(&mut listing, &lines.collect::<String>());
    listing.check("tenants");
}

fn add_health(listing: &mut Listing, cluster: &Cluster, state: &str, exit_code: i32) {
    for route in ["/livez", "/readyz", "/metrics"] {
        let (code, _) = cluster.admin(1, route).expect("a page");
        listing.add(&format!("GET {route}"), format!("{state}: {code}"));
    }
    // A busy machine can make a node sick for a while.
    until(state, || {
        let status = run(leasehold(cluster, "status"));
        listing.add_output(&format!("status, {state}"), &status);
        status.code == exit_code
    });
}

fn add_metrics(listing: &mut Listing, page: &str) {
    let mut metric = "";
    for line in page.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' ')) {
            metric = name;
            listing.add(metric, format!("type {kind}"));
        } else if let Some((_, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let (labels, _) = labels.split_once('}').expect("the labels end");
            for (name, value) in labels.split(',').filter_map(|label| label.split_once('=')) {
                listing.add(metric, format!("label {name}"));
                if !VARIABLE_LABELS.contains(&name) {
                    listing.add(metric, format!("label {name}={value}"));
                }
            }
        }
    }
}

/// Starts a node that waits for admission, and returns its peer address.
fn start_joining(cluster: &mut Cluster) -> String {
    let node = cluster.add_joining().expect("ports");
    cluster.spawn(node).expect("it starts");
    until("the node waits for admission", || {
        cluster.admin(node, "/readyz").is_ok_and(|page| page.1.contains("admission"))
    });
    cluster.addresses(node).peer.to_string()
}

#[test]
fn changes_of_members_are_reported_as_before() {
    let _slot = beside_others();
    let mut cluster = start_cluster(1);
    let mut listing = Listing::default();
    let peer = start_joining(&mut cluster);
    let output = run(leasehold(&cluster, &format!("member add 2 --peer {peer}")));
    listing.add_output("member add 2", &output);

    let peer = start_joining(&mut cluster);
    let client = cluster.endpoint(3).to_string();
    let mut pipe = Pipe::start(&cluster, &[1]);
    let request =
        json!({ "op": "member_replace", "old": 2, "node": 3, "peer": peer, "client": client });
    listing.add_json("pipe: member_replace", &pipe.ask(request));
    listing.add_json("pipe: member_replace", &pipe.news("member_done"));
    let request = json!({ "op": "member_add", "node": 2, "peer": peer, "client": client });
    listing.add_json("pipe: member_add of a used id", &pipe.ask(request));
    let request = json!({ "op": "member_remove", "node": 7 });
    listing.add_json("pipe: member_remove of a stranger", &pipe.ask(request));

    until("node 2 knows of its removal", || cluster.data_dir(2).join("removed").exists());
    cluster.kill(2).expect("it ends");
    let code = run(cluster.command(2).expect("it is built")).code;
    listing.add("leaseholdd start, after its removal", format!("exit code {code}"));
    cluster.forget(2);
    add_commands(&mut listing, &cluster, &["member remove 3 --yes --no-wait"]);
    listing.check("members");
}

#[test]
fn the_server_exits_as_before() {
    let _slot = beside_others();
    let mut cluster = start_cluster(1);
    let mut listing = Listing::default();
    let mut add = |case: &str, code: i32| listing.add(case, format!("exit code {code}"));
    let start = |cluster: &Cluster| run(cluster.command(1).expect("it is built")).code;

    add("an unknown flag", run(program("leaseholdd check-config --no-such-flag")).code);
    add("a wrong value", run(program("leaseholdd check-config --node-id 0")).code);
    let mut restore = program("leaseholdd restore --node-id 1 --data-dir new --from secret");
    restore.current_dir(cluster.path());
    add("a damaged backup", run(restore).code);
    add("a data directory that is in use", start(&cluster));
    add("SIGTERM", cluster.terminate(1, PATIENCE).expect("it ends").code().expect("a code"));

    let mut command = cluster.command(1).expect("it is built");
    command.arg("--cores=2");
    add("a foreign data directory", run(command).code);
    let listener = occupy(cluster.addresses(1).client.port());
    add("a port that is in use", start(&cluster));
    drop(listener);
    fs::write(cluster.data_dir(1).join("owner"), "damaged").expect("a file");
    add("a damaged data directory", start(&cluster));
    listing.check("server-exits");
}

#[test]
fn the_doctor_reports_as_before() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("file"), "").expect("a file");
    let mut doctor =
        program("leaseholdd doctor --json --node-id 1 --data-dir file --admin-listen off");
    for flag in ["--client-listen", "--peer-listen"] {
        doctor.arg(flag).arg(ports::free(&mut Vec::new()).expect("a port").to_string());
    }
    doctor.current_dir(&dir);
    let mut listing = Listing::default();
    listing.add_output("doctor, with a file as its data directory", &run(doctor));
    listing.check("doctor");
}
