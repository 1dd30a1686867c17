//! Today's server in a pod of a released Kubernetes manifest: its arguments, files and probes.

use std::fs;

use leasehold_harness::cluster::PATIENCE;
use leasehold_harness::http;
use leasehold_harness::process::beside_others;

use super::{Site, until};
use crate::run::Running;

const RELEASE: &str = "40add644";

/// Returns the text between each `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: &str) -> Vec<&'a str> {
    text.split(before).skip(1).filter_map(|rest| Some(rest.split_once(after)?.0)).collect()
}

#[test]
fn a_pod_of_the_released_manifest_starts_and_answers_its_probes() {
    let _slot = beside_others();
    let manifest = crate::golden().join(RELEASE).join("kubernetes.yaml");
    let manifest = fs::read_to_string(manifest).expect("the release was captured");
    let site = Site::unpack(RELEASE, "shared");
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
    let args = between(&manifest, "args: [", "]")[0].replace([',', '"'], "").replace("$(ZONE)", "");
    // This pod is the whole cluster, because the others' names exist only in Kubernetes.
    let alone = format!("--node-id=1 --peers=1={peer} --wal-segment-mib=8");
    let _node = Running::start(site.leaseholdd(&format!("{} {alone}", outside_a_pod(&args))));

    let probes = between(&manifest, "httpGet: { path: ", ",");
    assert_eq!(probes.len(), 2, "{probes:?}");
    for route in probes {
        let address = admin.parse().expect("an address");
        until(route, || http::get(address, route, PATIENCE).is_ok_and(|page| page.0 == 200));
    }
}
