//! A cluster with two gateways in front of it.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::gateway::Gateway;
use rustix::process::Signal;

use super::driver::Language;

pub(super) struct Servers {
    gateways: [Gateway; 2],
    pub(super) cluster: Cluster,
}

impl Servers {
    pub(super) fn start(spec: Spec) -> Self {
        let ca = spec.keys.as_ref().map(|keys| format!("--ca={}", keys.path("ca.pem").display()));
        let cluster = Cluster::start(spec).expect("a cluster");
        let start = |()| Gateway::start(&cluster, ca.as_deref().as_slice()).expect("a gateway");
        Self { gateways: [(); 2].map(start), cluster }
    }

    /// Returns the addresses that a language's library connects to, separated by commas.
    pub(super) fn addresses(&self, language: Language) -> String {
        match language {
            Language::Go => self.gateways.each_ref().map(|it| it.address.to_string()).join(","),
            _ => self.cluster.endpoint_list(),
        }
    }

    pub(super) fn leader(&self) -> u64 {
        self.cluster.wait_leader(0, PATIENCE).expect("a shard leader")
    }

    pub(super) fn signal_gateway(&mut self, index: usize, signal: Signal) {
        self.gateways[index].process.signal(signal).expect("it runs");
    }

    pub(super) fn signal_nodes(&mut self, signal: Signal) {
        for id in self.cluster.ids() {
            self.cluster.signal(id, signal).expect("it runs");
        }
    }

    /// Waits for the end of an unencrypted cluster's gateway, and starts another in its place.
    pub(super) fn revive_gateway(&mut self, index: usize) {
        let gateway = &mut self.gateways[index];
        gateway.process.wait(PATIENCE).expect("it ends");
        *gateway = Gateway::start_at(gateway.address, &self.cluster, &[]).expect("a gateway");
    }

    /// Stops each gateway in turn, and starts its successor at once.
    pub(super) fn roll_gateways(&mut self) {
        for index in 0..self.gateways.len() {
            self.signal_gateway(index, Signal::TERM);
            self.revive_gateway(index);
        }
    }

    /// Replaces each node in turn by one with other addresses.
    pub(super) fn roll_nodes(&mut self) {
        let cluster = &mut self.cluster;
        for old in cluster.ids() {
            let new = cluster.add_joining().expect("free ports");
            cluster.spawn(new).expect("it starts");
            let waits = || cluster.admin(new, "/readyz").is_ok_and(|it| it.1.contains("admission"));
            until("the node waits for admission", waits);
            let change =
                format!("member replace {old} {new} --peer {}", cluster.addresses(new).peer);
            let output = cluster.cli(&change.split(' ').collect::<Vec<_>>());
            assert!(output.status.success(), "{change}: {output:?}");
            cluster.kill(old).expect("it ends");
            cluster.forget(old);
            cluster.wait_ready(PATIENCE).expect("all members are ready");
        }
    }
}
