//! The cluster of a `Setting`, and how programs reach it.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use leasehold::Config;
use leasehold_harness::cluster::{Cluster, Place, Spec, token_hash};
use leasehold_harness::keys::{CLIENT, Keys};
use leasehold_harness::network::{Host, Hosts, Impaired, Impairment, Inside, Layout};
use leasehold_workload::Role;

use super::Version;
use super::scenario::{Scenario, Setting};
use crate::storage::disks::{Disks, Kind};

const CLIENT_HOST: Host = Host::Client(1);
/// The connections of `Setting::Tenants` beyond one for each client of the crowd.
const SPARE_CONNECTIONS: usize = 20;
/// The same before a flood, which must become the larger tenant.
const FLOODED_CONNECTIONS: usize = 200;
/// The identities of the settings with tenants.
const CROWD: &str = "crowd";
const OTHERS: &str = "others";
const OPERATOR: &str = "operator";

/// The calling thread is on the clients' host as long as the stage exists.
pub(super) struct Stage {
    pub(super) scenario: Scenario,
    keys: Option<Keys>,
    _inside: Option<Inside>,
    _uplinks: Vec<Impaired>,
    // The nodes end before their disks are unmounted.
    pub(super) cluster: Cluster,
    _disks: Disks,
}

impl Stage {
    /// Returns when the cluster is ready.
    pub(super) fn start(scenario: Scenario, version: &Version) -> io::Result<Self> {
        let spec = spec(scenario)?;
        let keys = spec.keys.clone();
        let has_hosts = spec.place != Place::Loopback;
        let kind = if scenario.setting == Setting::Disk2 { Kind::Network2 } else { Kind::Memory };
        let disks = Disks::new(kind, spec.nodes as usize)?;
        let mut cluster = Cluster::prepare(spec)?;
        cluster.use_programs(&version.nodes);
        disks.give_to(&cluster)?;
        for identity in [CROWD, OTHERS, OPERATOR] {
            fs::write(token_file(&cluster, identity), token(identity))?;
        }
        let mut inside = None;
        if has_hosts {
            // The clients are near all nodes.
            let network = cluster.network();
            cluster.ids().try_for_each(|id| network.join_directly(CLIENT_HOST, Host::Node(id)))?;
            inside = Some(network.enter(CLIENT_HOST)?);
        }
        let mut uplinks = Vec::new();
        if let Some(narrow) = uplink(scenario.setting) {
            for id in cluster.ids() {
                let node = Hosts::One(Host::Node(id));
                uplinks.push(cluster.network().impair(node, Hosts::Nodes, narrow)?);
            }
        }
        cluster.start_all()?;
        Ok(Self { scenario, keys, _inside: inside, _uplinks: uplinks, cluster, _disks: disks })
    }

    /// Returns the variables from which the library takes the cluster and a program's credentials.
    pub(super) fn environment(&self, role: Role) -> Vec<(&'static str, OsString)> {
        let mut files: Vec<_> = self.keys.iter().flat_map(Keys::variables).collect();
        if self.scenario.setting.has_tenants() {
            let is_crowd = role == self.scenario.crowd.role();
            let identity = if is_crowd { CROWD } else { OTHERS };
            files.push(("LEASEHOLD_ACCESS_TOKEN_FILE", token_file(&self.cluster, identity)));
        }
        let files = files.into_iter().map(|(name, path)| (name, path.into()));
        files.chain([("LEASEHOLD_ENDPOINTS", self.cluster.endpoint_list().into())]).collect()
    }

    /// Returns the settings of a client that is an administrator.
    pub(super) fn operator(&self) -> io::Result<Config> {
        let config = self.cluster.client_config();
        if self.scenario.setting.has_tenants() {
            return config.access_token(token(OPERATOR)).map_err(io::Error::other);
        }
        Ok(config)
    }
}

fn spec(scenario: Scenario) -> io::Result<Spec> {
    let spec = Spec::with_default_timings();
    Ok(match scenario.setting {
        Setting::Loopback | Setting::Disk2 => spec,
        Setting::Links2 => Spec { place: with_round_trips(2), ..spec },
        Setting::Links20 => Spec { place: with_round_trips(20), ..spec },
        Setting::Links100Mbit | Setting::Links10Mbit => Spec { place: with_round_trips(0), ..spec },
        Setting::Tls => {
            // With P-384, hundreds of clients would need seconds to connect from one core.
            let keys = Some(Keys::temporary_with(&spec.name, &["--key-type", "p256"])?);
            let permissions = Some(format!("[{CLIENT}]\nlock = ['*']\nadmin = true"));
            Spec { keys, permissions, ..spec }
        }
        Setting::FastFailover => Spec::with_fast_failover(),
        Setting::Tenants | Setting::FullNodes => {
            let is_flooded = scenario.flood().is_some();
            let spare = if is_flooded { FLOODED_CONNECTIONS } else { SPARE_CONNECTIONS };
            // With further nodes, a client that loses its place simply uses another one.
            let nodes = if scenario.event.needs_three_nodes() { spec.nodes } else { 1 };
            with_tenants(Spec { nodes, ..spec }, scenario.crowd.role().clients() + spare)
        }
    })
}

fn with_tenants(spec: Spec, connections_max: usize) -> Spec {
    let section = |identity: &str| {
        let (hash, is_admin) = (token_hash(&token(identity)), identity == OPERATOR);
        format!("[{identity}]\ntoken-sha256 = '{hash}'\nlock = ['*']\nadmin = {is_admin}\n")
    };
    let permissions = Some([CROWD, OTHERS, OPERATOR].map(section).concat());
    Spec { permissions, ..spec }.flag("client-connections-max", connections_max)
}

/// Returns the limit on what each node sends to the others.
fn uplink(setting: Setting) -> Option<Impairment> {
    let (bits_per_s, queue_ms) = match setting {
        Setting::Links100Mbit => (100_000_000, 200),
        Setting::Links10Mbit => (10_000_000, 500),
        _ => return None,
    };
    let queue = Some(Duration::from_millis(queue_ms));
    Some(Impairment { bits_per_s: Some(bits_per_s), queue, ..Impairment::default() })
}

const fn with_round_trips(ms: u64) -> Place {
    Place::Routed { clients: 1, layout: Layout::Uniform(Duration::from_millis(ms)) }
}

fn token(identity: &str) -> String {
    format!("the-access-token-of-the-scorecard's-{identity}")
}

fn token_file(cluster: &Cluster, identity: &str) -> PathBuf {
    cluster.path().join(identity).with_extension("token")
}
