//! Finds a node in `peers` by its machine's host name, so that all nodes can share a configuration.

use std::net::{IpAddr, SocketAddr};

use leasehold_protocol::ids::NodeId;

use super::{Config, HostPort};

/// Returns this machine's host name.
pub(super) fn own() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

impl Config {
    /// Takes the id of the peer on the machine `host_name`, and that peer's host for clients too.
    pub(super) fn identify_by(&mut self, host_name: &str) -> Result<(), String> {
        let named = self.cluster.peers.iter().filter(|(_, peer)| names(peer.host(), host_name));
        let named: Vec<(&NodeId, &HostPort)> = named.collect();
        let [(node, peer)] = named[..] else {
            let how_many = if named.is_empty() { "no" } else { "more than one" };
            let host_name = host_name.escape_debug();
            return Err(format!(
                "required, but not given, and {how_many} item of peers has this machine's host \
                 name, \"{host_name}\"; `leaseholdd node add` adds a node"
            ));
        };
        self.process.node_id = *node;
        let listen: SocketAddr = self.process.client_listen;
        if listen.ip().is_unspecified() {
            self.process.client_advertise.get_or_insert_with(|| peer.with_port(listen.port()));
        }
        Ok(())
    }
}

/// Returns whether both names are the same, except that one may continue with a domain.
pub(crate) fn names(host: &str, host_name: &str) -> bool {
    let mut labels = host.trim_end_matches('.').split('.').zip(host_name.split('.'));
    host.parse::<IpAddr>().is_err() && labels.all(|(one, other)| one.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::address::parse_peers;

    fn identify(peers: &str, host_name: &str) -> Result<(u64, String), String> {
        let mut config = Config::blank();
        config.cluster.peers = parse_peers(peers).unwrap();
        config.process.client_listen = "0.0.0.0:7400".parse().unwrap();
        config.identify_by(host_name)?;
        Ok((config.process.node_id.0, config.client_advertise().to_string()))
    }

    #[test]
    fn a_host_name_may_lack_or_add_a_domain() {
        let pods = "1=lock-1.svc:7401,7=lock-10.svc.:7401,3=lock-2:7401";
        assert_eq!(identify(pods, "lock-1"), Ok((1, "lock-1.svc:7400".to_owned())));
        assert_eq!(identify(pods, "LOCK-10"), Ok((7, "lock-10.svc.:7400".to_owned())));
        assert_eq!(identify(pods, "lock-2.example"), Ok((3, "lock-2:7400".to_owned())));
    }

    #[test]
    fn nothing_is_guessed() {
        let peers = "1=a.east:7401,2=a.west:7401,3=10.0.0.3:7401";
        assert_eq!(identify(peers, "a.west").unwrap().0, 2);
        assert!(identify(peers, "a").unwrap_err().contains("more than one item"));
        for stranger in ["a.north", "10", "b", ""] {
            assert!(identify(peers, stranger).unwrap_err().contains("no item"), "{stranger}");
        }
    }
}
