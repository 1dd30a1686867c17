//! What has changed in the configuration file since the node started.

use std::path::{Path, PathBuf};

use leasehold_protocol::ids::NodeId;

use super::{Config, ConfigError, KEYS, Settings, parse_peers};

/// Keys whose change needs no restart: a reload applies the first, and a member ignores the others.
const NO_RESTART: [&str; 4] = ["tls-crl", "join", "first-start-file", "token-floor"];

/// The configuration as its file has it now.
#[derive(Debug)]
pub struct Reread {
    /// The value of `tls-crl`, so that a cluster's first revocation needs no restart.
    pub tls_crl: Option<PathBuf>,
    /// The changed keys that only a restart applies.
    pub need_restart: Vec<&'static str>,
    /// The ids in the key `peers`, if it is set and valid.
    pub peers: Option<Vec<NodeId>>,
    /// Why a restart would refuse the file, if a key is unknown or has the wrong type.
    pub error: Option<ConfigError>,
}

impl Config {
    /// Reads the configuration file again. Flags still take precedence.
    pub fn reread(&self) -> Reread {
        let unchanged = |error| Reread {
            tls_crl: self.process.tls_crl.clone(),
            need_restart: Vec::new(),
            peers: None,
            error,
        };
        let now = match self.source.reread() {
            Ok(now) => now,
            Err(error) => return unchanged(Some(error)),
        };
        let tls_crl = now.text("tls-crl").map(|it| leasehold_input::file::expand(Path::new(it)));
        if !now.problems.is_empty() {
            let same = unchanged(Some(ConfigError::Problems(now.problems)));
            // A key that seems to be gone may be misspelt.
            return Reread { tls_crl: tls_crl.or(same.tls_crl), ..same };
        }
        let keys = KEYS.iter().map(|key| key.name).filter(|key| !NO_RESTART.contains(key));
        let need_restart = keys.filter(|key| self.has_changed(key, &now)).collect();
        let peers = now.text("peers").and_then(|text| parse_peers(text).ok());
        let peers = peers.map(|peers| peers.into_keys().collect());
        Reread { tls_crl, need_restart, peers, error: None }
    }

    fn has_changed(&self, key: &str, now: &Settings) -> bool {
        match now.text(key).filter(|_| key == "peers").map(parse_peers) {
            // A running node learns of new and removed members, but keeps the addresses that it was given.
            Some(Ok(peers)) => (self.cluster.peers.iter())
                .any(|(node, address)| peers.get(node).is_some_and(|new| new != address)),
            _ => now.text(key) != self.source.text(key),
        }
    }
}
