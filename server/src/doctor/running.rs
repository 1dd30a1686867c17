//! Asks the node that runs on this machine what it runs with, and what it waits for.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use openraft::AsyncRuntime;

use crate::config::Config;
use crate::node::settings;
use crate::raft::peers::{CONNECT_TIMEOUT, Findings, examine};
use crate::rt::runtime::OsRt;
use crate::tls::NodeNet;

/// Returns a sentence if the running node has a newer revocation list than its file. Finds nothing if
/// the node does not answer, has no secret, or trusts other CAs.
pub fn older_list(config: &Config) -> Option<String> {
    let tls = config.tls().ok()??;
    let (list, authorities) = (settings::revocations(&tls, false), settings::authorities(config)?);
    let (node, active) = (config.process.node_id, ask(config)?.tls);
    let find = |name: &str| active.iter().find(|setting| setting.name == name);
    let in_use = find(&list.name).filter(|in_use| in_use.guards_access)?;
    let is_older = find(&authorities.name)?.digest == authorities.digest
        && list.digest != in_use.digest
        && list.version < in_use.version;
    is_older.then(|| {
        format!(
            "tls-crl: the list ({}) is older than the one that node {node} runs with ({}), so a \
             reload refuses it, and a restart would accept revoked certificates again",
            list.shown, in_use.shown
        )
    })
}

/// Returns why the running node waits for a cluster.
pub(super) fn reason(config: &Config) -> Option<String> {
    ask(config)?.reason
}

fn ask(config: &Config) -> Option<Findings> {
    let (tls, secret) = (config.tls().ok()?, config.secret().ok()??);
    let (node, address) = (config.process.node_id, own_address(config).to_string());
    OsRt::run(async {
        let (net, about) = (NodeNet::new(tls), (node, leasehold_protocol::ids::DiskId::UNKNOWN));
        OsRt::timeout(CONNECT_TIMEOUT, examine(&net, &secret, node, &address, about))
            .await
            .ok()?
            .ok()
    })
}

fn own_address(config: &Config) -> SocketAddr {
    match config.process.peer_listen {
        address if !address.ip().is_unspecified() => address,
        SocketAddr::V4(address) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        SocketAddr::V6(address) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}
