//! The nodes' directories of a new cluster.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use leasehold_input::address;

use super::{CA, Init, NODES, PERMISSIONS, Storage, at, set_mode};
use crate::cli::{cert, quoted};
use crate::config::{self, HostPort};
use crate::raft::Timings;

pub(super) const CONFIG_DIR: &str = "/etc/leasehold";
/// The name of the directory that all nodes share, if they do.
pub(super) const SHARED: &str = "all";
const DATA_DIR: &str = "/var/lib/leasehold";
const CONFIG_HEADER: &str = "\
# Edit this file in the directory that `leaseholdd init` wrote, and copy it to its node from there.
# Changes that you make only on the node are lost at the next copy.
# `leaseholdd start --help` lists all keys.
";
const FIRST_PORT: u16 = 7400;
/// A node's ports: for clients, for peers, and for monitoring.
const PORTS: u16 = 3;

/// A node's host and its first port.
pub(super) struct Host(pub(super) HostPort);

impl Host {
    /// Parses arguments, each of which may be a list.
    pub(super) fn parse_all(arguments: &[String]) -> Result<Vec<Self>, String> {
        let items = arguments.iter().flat_map(|argument| address::items(argument));
        items.flat_map(str::split_whitespace).map(Self::parse).collect()
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let address: HostPort = match text.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, FIRST_PORT).into(),
            Err(_) if text.contains(':') && !text.ends_with(']') => text.parse()?,
            Err(_) => format!("{text}:{FIRST_PORT}").parse()?,
        };
        if address.is_unspecified() || address.host().starts_with(['.', '-']) {
            return Err(format!("\"{text}\" is no host that others can connect to"));
        }
        if address.port().checked_add(PORTS - 1).is_none() {
            return Err(format!("\"{text}\": a node needs the next two ports too"));
        }
        Ok(Self(address))
    }

    pub(super) fn client(&self) -> &HostPort {
        &self.0
    }

    pub(super) fn peer(&self) -> HostPort {
        self.0.with_port(self.0.port() + 1)
    }

    /// Returns the addresses to listen on, with their keys.
    pub(super) fn listens(&self) -> [(&'static str, SocketAddr); 3] {
        let (ip, port) = (self.listen_ip(), self.0.port());
        let admin_ip = if ip.is_loopback() { ip } else { Ipv4Addr::LOCALHOST.into() };
        [
            ("client-listen", SocketAddr::new(ip, port)),
            ("peer-listen", SocketAddr::new(ip, port + 1)),
            ("admin-listen", SocketAddr::new(admin_ip, port + 2)),
        ]
    }

    fn is_on(&self, other: &Self) -> bool {
        self.0.host().eq_ignore_ascii_case(other.0.host())
    }

    pub(super) fn shares_port_with(&self, other: &Self) -> bool {
        self.is_on(other) && self.0.port().abs_diff(other.0.port()) < PORTS
    }

    /// Returns the address to listen on. A machine need not have the one under which it is reached.
    fn listen_ip(&self) -> IpAddr {
        match self.0.host().parse() {
            Ok(ip) if IpAddr::is_loopback(&ip) => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ if self.0.host() == "localhost" => Ipv4Addr::LOCALHOST.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    pub(super) fn dir_name(&self) -> String {
        let (host, port) = (self.0.host(), self.0.port());
        if port == FIRST_PORT { host.to_owned() } else { format!("{host}-{port}") }
    }
}

/// Fails unless these hosts can form a cluster with these options.
pub(super) fn check(hosts: &[Host], init: &Init) -> Result<(), String> {
    if !matches!(hosts.len(), 1 | 3 | 5) {
        let count = hosts.len();
        return Err(format!("{count} hosts; a cluster has 1, 3 or 5 nodes"));
    }
    let lists =
        [("--zones", init.zones.len()), ("--leader-priorities", init.leader_priorities.len())];
    if let Some((flag, count)) = lists.iter().find(|(_, count)| ![0, hosts.len()].contains(count)) {
        return Err(format!("{flag} needs one value for each host: {}, not {count}", hosts.len()));
    }
    if init.storage != Storage::Persistent && hosts.len() == 1 {
        return Err(
            "--storage: a single node needs a persistent disk; give 3 or 5 hosts".to_owned()
        );
    }
    cert::check_cluster_name(&init.cluster)?;
    check_hosts(hosts, init.in_place, init.shared)
}

/// Fails unless nodes on these hosts can run side by side, and reach each other.
pub(super) fn check_hosts(hosts: &[Host], in_place: bool, shared: bool) -> Result<(), String> {
    for (index, host) in hosts.iter().enumerate() {
        let name = host.0.host();
        if host.listen_ip().is_loopback() != hosts[0].listen_ip().is_loopback() {
            return Err(format!(
                "{} and {name}: other machines cannot reach loopback",
                hosts[0].0.host()
            ));
        }
        for other in hosts[..index].iter().filter(|other| host.is_on(other)) {
            if host.shares_port_with(other) {
                return Err(format!(
                    "{} and {} would share a port; each needs three",
                    other.0, host.0
                ));
            }
            if !in_place {
                return Err(format!("{name} has several nodes, which needs --in-place"));
            }
        }
        let own_entries = hosts.iter().filter(|other| config::names_host(other.0.host(), name));
        if shared && (own_entries.count() != 1 || host.0.port() != hosts[0].0.port()) {
            return Err(format!(
                "--shared needs distinct host names and one port, unlike {}",
                host.0
            ));
        }
    }
    Ok(())
}

/// Returns the items of the key `peers`.
pub(super) fn peer_list(peers: &BTreeMap<u64, HostPort>) -> Vec<String> {
    peers.iter().map(|(id, address)| format!("{id}={address}")).collect()
}

/// Writes the directories. Returns each with what to do with it.
pub(super) fn write(
    dir: &Path,
    hosts: &[Host],
    init: &Init,
    permissions: &str,
) -> Result<Vec<(PathBuf, String)>, String> {
    let (secret, mut lines) = (cert::random_secret(), Vec::new());
    for (index, host) in hosts.iter().enumerate().take(if init.shared { 1 } else { hosts.len() }) {
        let name = if init.shared { SHARED.to_owned() } else { host.dir_name() };
        let own = dir.join(NODES).join(name);
        let id = (!init.shared).then_some(index as u64 + 1);
        cert::issue_node(&dir.join(CA), &init.cluster, id)?.write(&own, "node")?;
        for name in ["ca.pem", cert::CRL] {
            fs::copy(dir.join(CA).join(name), own.join(name)).map_err(at(&own))?;
        }
        let config = configuration(&own, hosts, index, init)?;
        let texts =
            [("config.toml", &*config), (cert::SECRET, &secret), (PERMISSIONS, permissions)];
        for (name, text) in texts {
            cert::write_new(&own.join(name), text, 0o600)?;
        }
        // The service reads them by its group, which they get from the directory that they are copied to.
        for file in fs::read_dir(&own).map_err(at(&own))? {
            set_mode(&file.map_err(at(&own))?.path(), 0o640)?;
        }
        set_mode(&own, 0o750)?;
        let what = match (init.in_place, init.shared) {
            (true, _) => format!("leaseholdd start --config {}/config.toml", own.display()),
            (_, true) => format!("mount it at {CONFIG_DIR} in every container"),
            _ => format!("copy its files to {CONFIG_DIR} on {}", host.0.host()),
        };
        lines.push((own, what));
    }
    Ok(lines)
}

fn configuration(own: &Path, hosts: &[Host], index: usize, init: &Init) -> Result<String, String> {
    let rejoins = init.storage != Storage::Persistent;
    let (files, data, keep) = if init.in_place {
        let own = fs::canonicalize(own).map_err(at(own))?;
        (own.clone(), own.join("data"), own.join("keep"))
    } else if rejoins {
        (CONFIG_DIR.into(), Path::new(DATA_DIR).join("data"), DATA_DIR.into())
    } else {
        (CONFIG_DIR.into(), DATA_DIR.into(), PathBuf::new())
    };
    let host = &hosts[index];
    let peers = peer_list(&(1..).zip(hosts.iter().map(Host::peer)).collect());
    let mut keys = vec![
        ("cluster", format!("\"{}\"", init.cluster)),
        ("peers", toml::Value::from(peers).to_string()),
        ("data-dir", quoted(&data)?),
    ];
    if rejoins {
        // After the loss of all data, nothing is granted for as long as the longest TTL.
        keys.extend([
            ("keep-dir", quoted(&keep)?),
            ("rejoin", "true".into()),
            ("ttl-max-s", "30".into()),
        ]);
    }
    // A host's local disk may only be unmounted, but an `emptyDir` never returns.
    if init.storage == Storage::Memory || rejoins && init.kubernetes.is_some() {
        keys.push(("ephemeral", "true".into()));
    }
    if init.fast_failover {
        keys.extend(Timings::FAST.settings().map(|(key, ms)| (key, ms.to_string())));
    }
    keys.extend(host.listens().map(|(key, address)| (key, format!("\"{address}\""))));
    if !init.shared {
        keys.insert(0, ("node-id", (index + 1).to_string()));
        keys.push(("client-advertise", format!("\"{}\"", host.0)));
    }
    keys.extend(init.zones.get(index).map(|zone| ("zone", format!("\"{zone}\""))));
    keys.extend(init.leader_priorities.get(index).map(|it| ("leader-priority", it.to_string())));
    for (key, name) in [
        ("secret-file", cert::SECRET),
        ("permissions", PERMISSIONS),
        ("tls-ca", "ca.pem"),
        ("tls-cert", "node.pem"),
        ("tls-key", "node-key.pem"),
        ("tls-crl", cert::CRL),
    ] {
        keys.push((key, quoted(&files.join(name))?));
    }
    let lines: Vec<_> = keys.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
    Ok(format!("{CONFIG_HEADER}{}", lines.concat()))
}
