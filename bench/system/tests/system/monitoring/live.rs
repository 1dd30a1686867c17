//! A real Prometheus with the shipped rules, service discovery, and a scrape label that we use too.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::bare::{until, until_within};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process::{Process, beside_others};
use leasehold_harness::{documents, http, ports, skip};
use rustix::process::Signal;
use serde_json::{Value, json};

/// These depend on how busy this machine is.
const NOISE: [&str; 4] =
    ["LeaseholdSlowSyncs", "LeaseholdStalls", "LeaseholdDisk", "LeaseholdLeaderChanges"];

struct Prometheus {
    address: SocketAddr,
    _process: Process,
}

impl Prometheus {
    fn start(dir: &Path) -> Self {
        let job = |name: &str| json!({ "job_name": name, "file_sd_configs": [{ "files": [format!("{name}.json")] }] });
        let config = json!({
            "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
            "rule_files": [documents::root().join("docs/monitoring/alerts.yml")],
            "scrape_configs": [job("leasehold-main"), job("leasehold-gone")],
        });
        fs::write(dir.join("prometheus.yml"), config.to_string()).expect("writable");
        let address = ports::free(&mut Vec::new()).expect("a port");
        let mut command = Command::new("prometheus");
        command
            .current_dir(dir)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]);
        command.arg(format!("--web.listen-address={address}")).stderr(Stdio::null());
        Self { address, _process: Process::spawn(command).expect("it starts") }
    }

    fn series(&self, query: &str) -> Vec<Value> {
        let page =
            http::get_unchunked(self.address, &format!("/api/v1/query?query={query}"), PATIENCE);
        let answer = page.ok().and_then(|(_, page)| serde_json::from_str::<Value>(&page).ok());
        answer.and_then(|it| it["data"]["result"].as_array().cloned()).unwrap_or_default()
    }

    /// Returns all alerts that have fired so far.
    fn fired(&self) -> BTreeSet<String> {
        let all = self.series("max_over_time(ALERTS%7Balertstate=%22firing%22%7D%5B1h%5D)");
        let name = |it: &Value| {
            ["alertname", "job", "group"]
                .map(|label| it["metric"][label].as_str().unwrap_or("-"))
                .join(" ")
        };
        all.iter()
            .map(name)
            .filter(|name| !NOISE.iter().any(|noise| name.starts_with(noise)))
            .collect()
    }
}

fn list_targets(dir: &Path, job: &str, cluster: Option<&Cluster>) {
    let of = |cluster: &Cluster| -> Vec<Value> {
        let target = |id| json!({ "targets": [cluster.addresses(id).admin.to_string()], "labels": { "group": format!("rack {id}") } });
        cluster.ids().map(target).collect()
    };
    let draft = dir.join("draft");
    fs::write(&draft, json!(cluster.map_or_default(of)).to_string()).expect("writable");
    fs::rename(draft, dir.join(format!("{job}.json"))).expect("writable");
}

fn spawn(cluster: &Cluster, line: &str) -> Process {
    let mut command = cluster.command_line().expect("it is built");
    command.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
    Process::spawn(command).expect("it starts")
}

fn await_text(cluster: &Cluster, arguments: &[&str], text: &str) {
    until(text, || cluster.cli(arguments).text().contains(text));
}

fn stop(mut process: Process) {
    process.signal(Signal::TERM).expect("it runs");
    process.wait(PATIENCE).expect("it ends");
}

#[test]
#[ignore = "slow"]
fn slow_prometheus_fires_in_the_faults_and_not_in_planned_work() {
    if !skip::installed(&["prometheus"]) {
        return;
    }
    let _slot = beside_others();
    let spec = Spec::with_default_timings()
        .flag("audit-prefixes", "app/")
        .flag("record-prefixes", "billing/");
    let mut cluster = Cluster::start(spec).expect("a cluster");
    let mut gone = Cluster::start(Spec { nodes: 1, ..Spec::default() }).expect("a cluster");
    let dir = tempfile::tempdir().unwrap();
    list_targets(dir.path(), "leasehold-main", Some(&cluster));
    list_targets(dir.path(), "leasehold-gone", Some(&gone));
    let prometheus = Prometheus::start(dir.path());
    let worker = |cluster: &Cluster, count: u32| {
        spawn(
            cluster,
            &format!("group run app/grows --independent --partitions {count} -- sleep 900"),
        )
    };
    let candidate = |cluster: &Cluster, name: &str| {
        let process =
            spawn(cluster, &format!("elect app/leader {name} --label {name} --release-on-request"));
        await_text(cluster, &["get", "app/leader"], name);
        process
    };
    let _candidates = ["host-a", "host-b", "host-c"].map(|name| candidate(&cluster, name));
    let old = [12, 12].map(|count| worker(&cluster, count));
    let retired = spawn(&cluster, "group run app/idle --partitions 2 -- sleep 900");
    until("all are scraped", || prometheus.series("leasehold_group_partitions").len() == 6);
    until("so is the other cluster", || prometheus.series("up==1").len() == 4);

    // Planned work, and a job that has only a record.
    cluster.command_line().unwrap().args(["lock", "billing/anna", "--", "true"]).succeeds();
    cluster
        .command_line()
        .unwrap()
        .args(["request-release", "app/leader", "--to=host-c", "--reason=test", "--wait"])
        .succeeds();
    let _new = old.map(|old| {
        stop(old);
        let new = worker(&cluster, 16);
        await_text(&cluster, &["--json", "group", "show", "app/grows"], "16");
        new
    });
    for id in cluster.ids() {
        cluster.terminate(id, PATIENCE).expect("it stops");
        cluster.revive(id).expect("it starts");
    }
    until("it has grown", || prometheus.series("leasehold_group_partitions==16").len() == 3);
    assert!(
        cluster.log(1).contains("billing/anna")
            && !cluster.admin(1, "/metrics").unwrap().1.contains("billing")
    );

    let _failing = spawn(&cluster, "group run app/fails --partitions 1 --backoff -- false");
    stop(retired);
    list_targets(dir.path(), "leasehold-gone", None);
    gone.kill_all().expect("killed");
    let expected = [
        "LeaseholdFailingPartition leasehold-main app/fails",
        "LeaseholdIdlePartition leasehold-main app/idle",
        "LeaseholdNoMajority leasehold-gone -",
    ];
    until_within(Duration::from_mins(5), "the work keeps failing", || {
        std::thread::sleep(Duration::from_secs(1));
        prometheus.fired().contains(expected[0])
    });
    assert_eq!(Vec::from_iter(prometheus.fired()), expected);
}
