//! A cluster with two gateways in front of it.

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::gateway::Gateway;
use rustix::process::Signal;

use super::driver::Language;

pub(super) struct Servers {
    pub(super) gateways: [Gateway; 2],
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
            Language::Python | Language::Java => self.cluster.endpoint_list(),
            Language::Go => self.gateways.each_ref().map(|it| it.address.to_string()).join(","),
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

    /// Replaces a killed gateway of an unencrypted cluster.
    pub(super) fn revive_gateway(&mut self, index: usize) {
        let gateway = &mut self.gateways[index];
        gateway.process.wait(PATIENCE).expect("it was killed");
        *gateway = Gateway::start_at(gateway.address, &self.cluster, &[]).expect("a gateway");
    }
}
