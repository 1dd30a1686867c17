//! Where the nodes of a `dev` cluster live: directories, ports, configurations.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use super::super::{cert, hex, quoted, random};
use super::Options;
use super::ports::Ports;
use crate::raft::Timings;

/// Ports of one node: clients, peers, operators.
const PORTS: u16 = 3;
/// The cluster's name.
const CLUSTER: &str = "dev";
/// The client for whom there is a certificate.
const CLIENT: &str = "dev";
/// Timings for a machine that compiles beside the cluster. The defaults, for dedicated machines,
/// would take a node that gets no processor for a moment for a dead one.
const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(300),
    election_max: Duration::from_millis(500),
};

/// Directory, ports and configuration of one node.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) node: u16,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
    client: u16,
    peer: u16,
    pub(super) admin: u16,
}

/// Directories, ports and configurations of the whole cluster.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) dir: PathBuf,
    pub(super) nodes: Vec<Place>,
    shards: u32,
    timings: Timings,
    temporary: bool,
    secure: bool,
    pub(super) is_exposed: bool,
    /// Kept so that no other cluster takes them.
    _ports: Ports,
}

impl Layout {
    /// Creates the directory, the secret, the certificates and the configurations. An existing directory
    /// is used again, with its data and its secrets.
    pub(super) fn make(options: &Options) -> Result<Self, String> {
        let dir = options.dir.clone().unwrap_or_else(temporary);
        let ports = Ports::choose(options.port, options.nodes * PORTS)?;
        let named = |error| format!("{}: {error}", dir.display());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(named)?;
        let dir = fs::canonicalize(&dir).map_err(named)?;
        let place = |(index, ports): (usize, &[u16])| {
            let node = index as u16 + 1;
            Place {
                node,
                config: dir.join(format!("node-{node}.toml")),
                log: dir.join(format!("node-{node}.log")),
                client: ports[0],
                peer: ports[1],
                admin: ports[2],
            }
        };
        let nodes = ports.numbers.chunks_exact(PORTS.into()).enumerate().map(place).collect();
        let (temporary, secure) = (options.dir.is_none(), options.secure);
        let timings = if options.fast_failover { Timings::FAST } else { TIMINGS };
        let layout = Self {
            dir,
            nodes,
            shards: options.shards,
            timings,
            temporary,
            secure,
            is_exposed: options.is_exposed,
            _ports: ports,
        };
        layout.write()?;
        Ok(layout)
    }

    /// The clients' addresses, as `LEASEHOLD_ENDPOINTS` takes them.
    pub(super) fn endpoints(&self) -> String {
        let addresses: Vec<_> =
            self.nodes.iter().map(|place| format!("127.0.0.1:{}", place.client)).collect();
        addresses.join(",")
    }

    /// The environment that the command line needs to use the cluster, with an operator's rights.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let path = |name: &str| self.dir.join(name).display().to_string();
        let mut variables = vec![
            ("LEASEHOLD_ENDPOINTS", self.endpoints()),
            ("LEASEHOLD_SECRET_FILE", path(cert::SECRET)),
        ];
        if self.secure {
            variables.extend([
                ("LEASEHOLD_CA", path("ca.pem")),
                ("LEASEHOLD_CERT", path(&format!("{CLIENT}.pem"))),
                ("LEASEHOLD_CERT_KEY", path(&format!("{CLIENT}-key.pem"))),
            ]);
        }
        variables
    }

    /// The command that starts a node by hand.
    pub(super) fn start_line(&self, node: u16) -> String {
        let place = self.nodes.iter().find(|place| place.node == node);
        let place = place.expect("only nodes of this cluster end");
        format!("leaseholdd start --config {}", place.config.display())
    }

    /// Removes the directory if it was made for this run only.
    pub(super) fn clean(&self) {
        if self.temporary
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            leasehold_log::line(format_args!("leaseholdd dev: {}: {error}", self.dir.display()));
        }
    }

    fn write(&self) -> Result<(), String> {
        let dir = &self.dir;
        if !dir.join(cert::SECRET).exists() {
            cert::create_secret(dir)?;
        }
        if self.secure && !dir.join("ca.pem").exists() {
            cert::create_ca(dir, None)?;
            cert::create_node(dir, CLUSTER)?;
            cert::create_client(dir, CLIENT)?;
        }
        for place in &self.nodes {
            let written = fs::write(&place.config, self.config(place)?);
            written.map_err(|error| format!("{}: {error}", place.config.display()))?;
        }
        Ok(())
    }

    fn config(&self, place: &Place) -> Result<String, String> {
        let peers: Vec<_> = self
            .nodes
            .iter()
            .map(|place| format!("\"{}=127.0.0.1:{}\"", place.node, place.peer))
            .collect();
        let Place { node, client, peer, admin, .. } = place;
        let path = |name: &str| quoted(&self.dir.join(name));
        let (data, secret) = (path(&format!("node-{node}"))?, path(cert::SECRET)?);
        let host = if self.is_exposed { "0.0.0.0" } else { "127.0.0.1" };
        let mut config = format!(
            "cluster = \"{CLUSTER}\"\nnode-id = {node}\ndata-dir = {data}\nsecret-file = {secret}\n\
             peers = [{}]\nshards = {}\nclient-listen = \"{host}:{client}\"\n\
             peer-listen = \"127.0.0.1:{peer}\"\nadmin-listen = \"{host}:{admin}\"\n",
            peers.join(", "),
            self.shards,
        );
        for (key, ms) in self.timings.settings() {
            let _ = writeln!(config, "{key} = {ms}");
        }
        if self.is_exposed {
            // A port may be mapped, so no address is right for all clients. They keep the one that they were given.
            let _ = writeln!(config, "insecure = true\nclient-advertise = \"127.0.0.1:{client}\"");
        }
        if self.secure {
            let (ca, cert, key) = (path("ca.pem")?, path("node.pem")?, path("node-key.pem")?);
            let _ = writeln!(config, "tls-ca = {ca}\ntls-cert = {cert}\ntls-key = {key}");
        }
        Ok(config)
    }
}

fn temporary() -> PathBuf {
    std::env::temp_dir().join(format!("leasehold-dev-{}", hex(&random::<8>())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Settings};
    use crate::tls::Mode;

    fn load(place: &Place) -> Config {
        let mut settings = Settings::new();
        settings.add_file(&place.config).unwrap();
        Config::resolve(&settings).unwrap()
    }

    #[test]
    fn configurations_are_right_and_the_secret_stays() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("with \"quotes\", \\ and blanks");
        let options = Options {
            nodes: 3,
            shards: 4,
            dir: Some(dir.clone()),
            port: 0,
            secure: true,
            is_exposed: false,
            fast_failover: true,
        };
        let layout = Layout::make(&options).unwrap();
        let configs: Vec<_> = layout.nodes.iter().map(load).collect();
        assert!(configs.iter().all(|config| config.cluster == configs[0].cluster));
        assert_eq!(configs[0].cluster.shards, 4);
        assert_eq!(configs[0].cluster.election_max_ms, 40);
        let endpoints: Vec<_> =
            configs.iter().map(|config| config.client_advertise().to_string()).collect();
        assert_eq!(layout.endpoints(), endpoints.join(","));
        let secret = configs[0].secret().unwrap();
        layout.clean();
        let again = Layout::make(&options).unwrap();
        assert_eq!(load(&again.nodes[2]).secret().unwrap(), secret);
        assert_eq!(load(&again.nodes[2]).tls_mode(), Mode::On);
    }

    #[test]
    fn a_temporary_directory_is_removed() {
        let layout = Layout::make(&Options {
            nodes: 1,
            shards: 1,
            dir: None,
            port: 0,
            secure: false,
            is_exposed: false,
            fast_failover: false,
        })
        .unwrap();
        assert!(layout.dir.join("secret").exists());
        layout.clean();
        assert!(!layout.dir.exists());
    }
}
