//! Today's server in a pod of a released Kubernetes manifest: its arguments, files and probes.
//! `server/deploy/check-chart.sh` checks today's chart with the released values.

use std::fs;

use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::http;
use leasehold_harness::process::beside_others;

use super::{Site, until};
use crate::run::Running;

/// Returns the text between each `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: &str) -> Vec<&'a str> {
    text.split(before).skip(1).filter_map(|rest| Some(rest.split_once(after)?.0)).collect()
}

fn manifest(release: &str) -> String {
    let manifest = crate::golden().join(release).join("kubernetes.yaml");
    fs::read_to_string(manifest).expect("the release was captured")
}

#[test]
fn a_pod_of_the_manifest_of_40add644_starts_and_answers_its_probes() {
    let _slot = beside_others();
    let (site, manifest) = (Site::unpack("40add644", "shared"), manifest("40add644"));
    let args = between(&manifest, "args: [", "]")[0].replace([',', '"'], "");
    let _node = start_pod(&site, &args);
    await_probes(&site, &manifest);
}

#[test]
fn a_pod_of_the_manifest_of_22606210_starts_and_answers_its_probes() {
    let _slot = beside_others();
    let (site, manifest) = (Site::unpack("22606210", "kubernetes"), manifest("22606210"));
    // The Secret lacks this file, so the pod waits for `end-quarantine`.
    fs::remove_file(site.path("nodes/all/first-start")).expect("it was captured");
    let lines = between(&manifest, "args:\n", "livenessProbe:")[0].lines();
    let args: Vec<_> = lines.filter_map(|line| line.trim().strip_prefix("- ")).collect();
    let _node = start_pod(&site, &args.join(" "));
    await_probes(&site, &manifest);
}

#[test]
fn changes_reach_the_released_secrets_and_values() {
    Site::all("kubernetes").iter().for_each(change_secrets_and_values);
}

fn change_secrets_and_values(site: &Site) {
    let read = |name: &str| site.read(&format!("kubernetes/{name}.yaml"));
    let names = ["values", "secrets/leasehold-gateway", "secrets/leasehold-client-app"];
    let (released, nodes) = (names.map(read), read("secrets/leasehold"));
    site.change("tenant add web --no-apply");
    assert!(read("secrets/leasehold-client-web").contains("client-key.pem"));
    assert_ne!(read("secrets/leasehold"), nodes);
    for (name, released) in names.into_iter().zip(released) {
        let now = read(name);
        let has_effect =
            |line: &&str| !line.starts_with('#') && !line.starts_with("firstStartUntil");
        for line in released.lines().filter(has_effect) {
            assert!(now.lines().any(|it| it == line), "{name} has lost {line}");
        }
    }

    let steps = site.change("node add");
    assert!(steps.contains("member add 4 --peer leasehold-3.locks.svc:7401"), "{steps}");
    assert!(read("values").contains("members: 4\n"));
    site.change("tenant remove app --no-apply");
    assert!(!site.path("kubernetes/secrets/leasehold-client-app.yaml").exists());
}

fn start_pod(site: &Site, args: &str) -> Running {
    let [client, peer, admin] = &site.addresses;
    let outside_a_pod = |text: &str| {
        text.replace("/etc/leasehold", "nodes/all")
            .replace("/var/lib/leasehold", "data")
            .replace("0.0.0.0:7400", client)
            .replace("0.0.0.0:7401", peer)
            .replace("0.0.0.0:7402", admin)
    };
    let config = outside_a_pod(&site.read("nodes/all/config.toml"));
    fs::write(site.path("nodes/all/config.toml"), config).expect("writable");
    // Kubernetes sets an empty zone on a machine without that label.
    let args = args.replace("$(ZONE)", "");
    // This pod is the whole cluster, because the others' names exist only in Kubernetes.
    let alone = format!("--node-id=1 --peers=1={peer} --wal-segment-mib=8");
    Running::start(site.leaseholdd(&format!("{} {alone}", outside_a_pod(&args))))
}

fn await_probes(site: &Site, manifest: &str) {
    let probes = between(manifest, "httpGet: { path: ", ",");
    assert_eq!(probes.len(), 2, "{probes:?}");
    for route in probes {
        let address = site.addresses[2].parse().expect("an address");
        until(route, || http::get(address, route, PATIENCE).is_ok_and(|page| page.0 == 200));
    }
}
