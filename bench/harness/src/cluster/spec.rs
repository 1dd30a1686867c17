//! The kind of cluster to start: its nodes, where they run, and their flags.

use std::io;

use crate::keys::{CLIENT, Keys};
use crate::network::Layout;

/// Where a cluster's nodes run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// On the loopback address.
    #[default]
    Loopback,
    /// Each node on its own host, in a network that also has hosts for clients.
    Hosts {
        /// Number of hosts for clients.
        clients: u8,
    },
    /// The same on a routed network, whose links have delays and can be impaired.
    Routed {
        /// Number of hosts for clients.
        clients: u8,
        /// The round trips between the hosts.
        layout: Layout,
    },
}

/// The kind of cluster to start.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent choices")]
pub struct Spec {
    /// Its name.
    pub name: String,
    /// Number of nodes; their ids start at 1.
    pub nodes: u64,
    /// Number of shards.
    pub shards: u32,
    /// Additional flags for every node, such as `("snapshot-entries", "100")`; later ones take
    /// precedence. In a value, `{data-dir}` stands for the node's data directory.
    pub flags: Vec<(String, String)>,
    /// Clients reach the nodes through proxies.
    pub proxied_clients: bool,
    /// Nodes reach each other through proxies.
    pub proxied_peers: bool,
    /// Where the nodes run. Proxies work on loopback only.
    pub place: Place,
    /// Each data directory is a [`LoopDisk`](crate::loop_disk::LoopDisk), so that it can hang.
    pub loop_disks: bool,
    /// With keys, all connections are encrypted.
    pub keys: Option<Keys>,
    /// The permissions file, without the rig's own identity; `None` if there is none.
    pub permissions: Option<String>,
    /// Whether a cluster on empty disks grants at once, like that of `dev`. Otherwise it needs an operator.
    pub is_disposable: bool,
}

impl Default for Spec {
    /// Three nodes, one shard, and timings for tests that load both cores.
    fn default() -> Self {
        let spec = Self {
            name: "bench".into(),
            nodes: 3,
            shards: 1,
            flags: Vec::new(),
            proxied_clients: false,
            proxied_peers: false,
            place: Place::Loopback,
            loop_disks: false,
            keys: None,
            permissions: None,
            is_disposable: true,
        };
        spec.flag("heartbeat-ms", 50).flag("election-min-ms", 300).flag("election-max-ms", 500)
    }
}

impl Spec {
    /// The server's own default timings.
    pub fn with_default_timings() -> Self {
        Self { flags: Vec::new(), ..Self::default() }
    }

    /// The timings that `--fast-failover` writes.
    pub fn with_fast_failover() -> Self {
        Self::default()
            .flag("heartbeat-ms", 8)
            .flag("election-min-ms", 24)
            .flag("election-max-ms", 40)
    }

    /// Encrypts all connections, and gives the client of `client_config` an identity that may lock
    /// every key.
    pub fn secure(self) -> io::Result<Self> {
        let keys = Some(Keys::temporary(&self.name)?);
        let permissions = Some(format!("[{CLIENT}]\nlock = [\"*\"]"));
        Ok(Self { keys, permissions, ..self })
    }

    /// Adds a flag.
    #[expect(clippy::needless_pass_by_value, reason = "numbers and texts read alike")]
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.flags.retain(|flag| flag.0 != name);
        self.flags.push((name.to_owned(), value.to_string()));
        self
    }
}
