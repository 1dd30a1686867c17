//! A cluster of `init --storage memory` whose node 3 has rejoined, from `capture_storage.py`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use leasehold_harness::clock::Deadline;
use leasehold_harness::ports;
use leasehold_harness::process::beside_others;
use serde::Deserialize;

use super::policy::{FIRST_FILES, operate};
use super::{Site, until};
use crate::run::Running;

const NODES: [u64; 3] = [1, 2, 3];

/// The contents of `state.json`.
#[derive(Deserialize)]
struct Capture {
    cluster_id: String,
    /// The ids of the clusters before it.
    #[serde(default)]
    ancestors: Vec<String>,
    /// It is far above the clock, so a later one can be higher only if the files were read.
    token: u64,
    files: BTreeMap<PathBuf, u64>,
}

/// Returns the directory of `init`, with each node's `keep-dir` and an installed configuration.
fn unpack(release: &str) -> (Site, Capture) {
    let site = Site::unpack(release, "storage");
    let frozen = crate::golden().join(release).join("rejoined");
    let text = fs::read_to_string(frozen.join("state.json")).expect("the release was captured");
    let capture: Capture = serde_json::from_str(&text).expect("a capture");
    crate::stored::unpack(&capture.files, &frozen, &site.path("")).expect("a copy");
    let mut taken = Vec::new();
    let others = [(); 6].map(|()| ports::free(&mut taken).expect("a port").to_string());
    for node in NODES {
        let own = format!("nodes/127.0.0.{node}");
        let mut config = site.read(&format!("{own}/config.toml")).replace("/etc/leasehold", &own);
        config = config.replace("/var/lib/leasehold", &format!("node{node}"));
        for (index, address) in site.addresses.iter().chain(&others).enumerate() {
            let written = format!("127.0.0.{}:{}", index / 3 + 1, 7400 + index % 3);
            config = config.replace(&written, address);
        }
        fs::write(site.path(&format!("{node}.toml")), config).expect("writable");
    }
    let env = site.read("clients/ops/env").replace(",127.0.0.2:7400,127.0.0.3:7400", "");
    fs::write(site.path("clients/ops/env"), env).expect("writable");
    (site, capture)
}

/// The captured nodes allowed a TTL of 6 s.
fn on_node(site: &Site, node: u64, verb: &str) -> Command {
    let flags = format!("--wal-segment-mib 8 --ttl-max-s 5 {FIRST_FILES}");
    site.leaseholdd(&format!("{verb} --config {node}.toml {flags}"))
}

/// Starts the nodes, which must continue the captured tokens and policy.
fn start(site: &Site, capture: &Capture, nodes: &[u64]) -> Vec<Running> {
    let nodes = nodes.iter().map(|node| Running::start(on_node(site, *node, "start"))).collect();
    until("a grant", || {
        let output = site.client("clients/ops", "lock a --ttl 5s -- printenv LEASEHOLD_TOKEN");
        let Ok(token) = output.stdout.trim().parse::<u64>() else { return false };
        assert!(token > capture.token, "{token}");
        true
    });
    site.assert_refused(&[("revoked", "revoked")]);
    nodes
}

#[test]
fn a_rejoined_node_keeps_its_id_and_the_directory_changes_the_policy() {
    let _slot = beside_others();
    for release in &crate::releases_with("rejoined") {
        let (site, capture) = unpack(release);
        let _nodes = start(&site, &capture, &NODES);
        until("node 1003 answers", || {
            operate(&site, "policy show").contains("node 1003 enforces it")
        });
        assert!(operate(&site, "--json policy show").contains(&capture.cluster_id));
        assert!(site.change("tenant add later").contains("edition 2 "));
    }
}

#[test]
fn empty_nodes_take_the_tokens_the_policy_and_the_ttl_from_keep_dir() {
    let _slot = beside_others();
    let (site, capture) = unpack("188f71dd");
    found_next_cluster(&site, &capture, &NODES);
}

#[test]
fn an_empty_majority_takes_the_same_and_its_ancestors_from_heritage() {
    let _slot = beside_others();
    for release in ["a0df6476", "d6d4e644", "d7bb92dc"] {
        let (site, capture) = unpack(release);
        // Where this file exists, it repeats a part of `heritage`, and would hide a failure to read that.
        for kept in capture.files.keys().filter(|file| file.ends_with("kept")) {
            fs::remove_file(site.dir.path().join(kept)).expect("it was captured");
        }
        found_next_cluster(&site, &capture, &[1, 2]);
    }
}

fn found_next_cluster(site: &Site, capture: &Capture, founders: &[u64]) {
    for node in founders {
        fs::remove_dir_all(site.path(&format!("node{node}/data"))).expect("it was captured");
    }
    let old_ttl = Deadline::after(Duration::from_secs(6));
    let _nodes = start(site, capture, founders);
    assert!(old_ttl.passed(), "the quarantine has followed the lower limit");
    let policy: serde_json::Value =
        serde_json::from_str(&operate(site, "--json policy show")).expect("JSON");
    assert_ne!(policy["cluster_id"], capture.cluster_id);
    for ancestor in capture.ancestors.iter().chain([&capture.cluster_id]) {
        assert!(policy["inherited_editions"][ancestor].is_u64(), "{policy}");
    }
}
