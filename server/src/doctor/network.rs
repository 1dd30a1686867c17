//! Checks of the node's own addresses, of host names, and of each peer.

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_dial::{Name, NameError};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::health::HealthReply;
use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::member::seat_of;
use openraft::AsyncRuntime;

use super::{Check, Finding, Level, health};
use crate::config::{Config, HostPort};
use crate::raft::peers::{CONNECT_TIMEOUT, HandshakeError, Verdict, examine};
use crate::rt::runtime::OsRt;
use crate::tls::{NodeNet, Revoked};

const NAMES: Check = Check("names");
const PEERS: Check = Check("peers");

const IF_REMOVED: &str = "if it was removed, update peers";

/// Longer than a resolver waits for one dead name server.
const LOOK_UP_WAIT: Duration = Duration::from_secs(7);

/// Also returns the peers' verdict on this node with the data directory `disk`.
pub(super) fn check(config: &Config, about: (NodeId, DiskId)) -> (Vec<Finding>, Option<Verdict>) {
    let (mut findings, verdict) = (listening(config), Cell::new(None));
    OsRt::run(async {
        let (advertised, peers) = (config.client_advertise(), &config.cluster.peers);
        let hosts = std::iter::once(("client-advertise".to_owned(), &advertised));
        let hosts = hosts.chain(peers.iter().map(|(node, peer)| (format!("node {node}"), peer)));
        let found = join_all(hosts.map(|(whose, host)| resolve(whose, host))).await;
        let (names, addresses): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        findings.extend(names.into_iter().flatten());
        findings.extend(ask_peers(config, &addresses[1..], about, &verdict).await);
    });
    (findings, verdict.get())
}

fn listening(config: &Config) -> Vec<Finding> {
    let process = &config.process;
    let mut own =
        vec![("client-listen", process.client_listen), ("peer-listen", process.peer_listen)];
    own.extend(process.admin_listen.map(|admin| ("admin-listen", admin)));
    let unusable = own.into_iter().filter_map(|(key, address)| {
        // Not its port, which a starting node may need at this moment.
        let error = TcpListener::bind((address.ip(), 0)).err()?;
        let remedy = "give an address of this machine, or 0.0.0.0";
        Some(NAMES.failure(format_args!("{key}: {address}: {error}"), remedy))
    });
    unusable.collect()
}

/// Returns a finding if `host` is a name, and its addresses.
async fn resolve(whose: String, host: &HostPort) -> (Option<Finding>, Vec<SocketAddr>) {
    let text = host.to_string();
    let Some(name) = Name::of(&text) else { return (None, text.parse().into_iter().collect()) };
    let answer = OsRt::timeout(LOOK_UP_WAIT, name.addresses()).await;
    let host = host.host();
    match answer.unwrap_or(Err(NameError::Pending)) {
        Ok(addresses) => {
            let ips: Vec<_> = addresses.iter().map(|address| address.ip().to_string()).collect();
            (Some(NAMES.ok(format_args!("{whose}: {host} is {}", ips.join(", ")))), addresses)
        }
        Err(error) => {
            let remedy = "correct the name, or add it to DNS or to /etc/hosts";
            (Some(NAMES.failure(format_args!("{whose}: {host}: {error}"), remedy)), Vec::new())
        }
    }
}

/// `addresses` has those of each peer, in the order of their ids.
async fn ask_peers(
    config: &Config,
    addresses: &[Vec<SocketAddr>],
    about: (NodeId, DiskId),
    verdict: &Cell<Option<Verdict>>,
) -> Vec<Finding> {
    let single = (config.cluster.peers.len() == 1).then(|| PEERS.ok("none: this is a single node"));
    let (Ok(tls), Ok(Some(secret))) = (config.tls(), config.secret()) else {
        let what = "they cannot be asked without the secret and the certificates";
        return vec![single.unwrap_or_else(|| PEERS.warning(what, "correct these first"))];
    };
    let (net, previous) = (NodeNet::new(tls), config.previous_secret().ok().flatten());
    let probe = &Probe { net, secret, previous, about, verdict };
    let ask = async |(node, addresses): (&NodeId, &Vec<SocketAddr>)| {
        let each = addresses.iter().map(|address| ask_peer(probe, *node, *address));
        // A node need not listen on all addresses of its name. An answer says more than none.
        let findings = join_all(each).await.into_iter();
        let best = findings.min_by_key(|(answered, finding)| (!answered, finding.level));
        best.map(|(_, finding)| finding)
    };
    let asked = match single {
        Some(finding) => vec![Some(finding)],
        None => join_all(config.cluster.peers.keys().zip(addresses).map(ask)).await,
    };
    let peers = config.cluster.peers.keys().zip(addresses);
    let each = peers.flat_map(|(node, all)| all.iter().map(|at| probe.ask_health(*node, *at)));
    // A node that is cut off knows less than the others.
    let known = join_all(each).await.into_iter().flatten();
    let best = known.max_by_key(|health| (health.may_fail, health.problems.len()));
    asked.into_iter().flatten().chain(best.iter().flat_map(health::check)).collect()
}

/// Asks peers about this node.
struct Probe<'a> {
    net: NodeNet,
    secret: Vec<u8>,
    previous: Option<Vec<u8>>,
    about: (NodeId, DiskId),
    /// The weightiest verdict so far.
    verdict: &'a Cell<Option<Verdict>>,
}

impl Probe<'_> {
    async fn ask_health(&self, node: NodeId, at: SocketAddr) -> Option<HealthReply> {
        let at = at.to_string();
        let asked = examine(&self.net, &self.secret, node, &at, self.about);
        OsRt::timeout(CONNECT_TIMEOUT, asked).await.ok()?.ok()?.health
    }

    /// Returns `None` if the peer is silent.
    async fn ask(
        &self,
        secret: &[u8],
        node: NodeId,
        at: SocketAddr,
    ) -> Option<Result<(), HandshakeError>> {
        let at = at.to_string();
        let asked = examine(&self.net, secret, node, &at, self.about);
        let answer = OsRt::timeout(CONNECT_TIMEOUT, asked).await.ok()?;
        Some(answer.map(|findings| {
            // A node's opinion of itself says nothing about the cluster's.
            if node != self.about.0 && node != seat_of(self.about.0) {
                self.verdict.set(self.verdict.get().max(Some(findings.verdict)));
            }
        }))
    }
}

/// Returns whether anything has answered, and the finding.
async fn ask_peer(probe: &Probe<'_>, node: NodeId, at: SocketAddr) -> (bool, Finding) {
    let asked = probe.ask(&probe.secret, node, at).await;
    let peer = format!("node {node} at {at}");
    if let (Some(Err(error)), Some(previous)) = (&asked, &probe.previous)
        && error.is_other_secret()
        && probe.ask(previous, node, at).await == Some(Ok(()))
    {
        let remedy = "restart it with the new secret before you finish the replacement";
        return (true, PEERS.warning(format_args!("{peer} has only the previous secret"), remedy));
    }
    let reach =
        format!("let firewalls pass TCP port {}, and start its machine; {IF_REMOVED}", at.port());
    let failure = |why: &dyn std::fmt::Display, remedy: &str| {
        PEERS.failure(format_args!("{peer}: {why}"), remedy)
    };
    let finding = match asked {
        None => {
            return (false, failure(&format_args!("no answer within {CONNECT_TIMEOUT:?}"), &reach));
        }
        Some(Ok(())) => PEERS.ok(format_args!("{peer} answers, and has the same secret")),
        Some(Err(HandshakeError::NobodyListens(_))) => {
            let remedy = &format!("start that node, or check its peer-listen; {IF_REMOVED}");
            let warning = failure(&"nothing listens there", remedy);
            return (false, Finding { level: Level::Warning, ..warning });
        }
        Some(Err(HandshakeError::NotConnected(why))) => return (false, failure(&why, &reach)),
        Some(Err(HandshakeError::Revoked(why @ Revoked::Own))) => {
            failure(&why, &format!("unless this node was removed, {}", renew(probe.about.0)))
        }
        Some(Err(HandshakeError::Revoked(why @ Revoked::Peer))) => {
            failure(&why, &format!("{}; {IF_REMOVED}", renew(node)))
        }
        Some(Err(HandshakeError::Insecure(why))) => {
            failure(&why, "give all nodes the same tls setting, and certificates of one CA")
        }
        Some(Err(
            HandshakeError::RefusedByStranger { code: ErrorCode::AUTH_FAILED }
            | HandshakeError::Refused { code: ErrorCode::AUTH_FAILED, .. },
        )) => {
            failure(&"it has another secret", "copy one secret-file to all nodes, and restart them")
        }
        Some(Err(HandshakeError::RefusedByPeer { code: ErrorCode::NO_SUCH_NODE, message })) => {
            failure(
                &message,
                &format!("give that host its own files, with its own node-id; {IF_REMOVED}"),
            )
        }
        Some(Err(error)) => {
            failure(&error, &format!("compare cluster and tls with that node's; {IF_REMOVED}"))
        }
    };
    (true, finding)
}

fn renew(node: NodeId) -> String {
    format!("run `leaseholdd node renew {node}`, and give node {node} its new certificate")
}
