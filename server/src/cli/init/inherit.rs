//! The settings that a new node cannot simply copy from an existing node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use toml::Value;

use super::node::Node;
use super::nodes::Host;
use crate::config::{self, KEYS, Scope};

/// How a new node's configuration differs from that of its model.
#[derive(Default)]
pub(super) struct Differences {
    /// `None` removes a key.
    pub(super) keys: BTreeMap<&'static str, Option<Value>>,
    /// The operator's settings that had to be left behind.
    pub(super) notes: Vec<String>,
}

impl Differences {
    /// For a node on the host of the one that it replaces, whose own settings fit that host.
    pub(super) fn in_place_of(old: &Node) -> Self {
        // These name files, which come from the model.
        let is_shared = |name: &str| name.starts_with("tls") || name == "previous-secret-file";
        let own = KEYS.iter().filter(|key| key.scope == Scope::Process && !is_shared(key.name));
        let keys = own.map(|key| (key.name, old.value(key.name).cloned())).collect();
        Self { keys, notes: Vec::new() }
    }

    /// For a node on `host`, whose model is on `origin`.
    pub(super) fn on_host(model: &Node, origin: &Host, host: &Host) -> Self {
        let mut differences = Self::default();
        differences.keys.extend([
            ("client-advertise", Some(host.client().to_string().into())),
            ("peer-advertise", None),
            ("zone", None),
            ("leader-priority", None),
        ]);
        for ((key, mut address), (_, usual)) in host.listens().into_iter().zip(origin.listens()) {
            if model.text(key) == Some("off") {
                continue;
            }
            let chosen = model.text(key).and_then(|text| config::parse_listen(text).ok());
            let chosen = chosen.unwrap_or(usual);
            let ip = match chosen.ip() {
                ip if ip.is_unspecified() && address.is_ipv4() => Some(ip),
                ip if ip.is_unspecified() || ip == usual.ip() => Some(address.ip()),
                ip if Some(ip) == literal(origin) => literal(host),
                _ => None,
            };
            // The other two ports follow from the host's address.
            let keeps_port = key == "admin-listen" && !model.is_in_place();
            let port = match chosen.port() {
                port if port == usual.port() => Some(address.port()),
                port => keeps_port.then_some(port),
            };
            address = SocketAddr::new(ip.unwrap_or(address.ip()), port.unwrap_or(address.port()));
            if ip.is_none() || port.is_none() {
                let note = format!("{key} is {address}, because {chosen} suits only {}", origin.0);
                differences.notes.push(note);
            }
            differences.keys.insert(key, Some(address.to_string().into()));
        }
        differences
    }
}

fn literal(host: &Host) -> Option<IpAddr> {
    host.client().host().parse().ok()
}
