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
use leasehold_protocol::limits::{FAST_TTL_MS_MIN, TTL_MS_MIN};
use leasehold_workload::Role;

use super::Version;
use super::scenario::{Scenario, Setting};
use crate::storage::disks::{Disks, Kind};

/// The round trip from the clients to the nodes, where those have slow links.
const CLIENT_ROUND_TRIP: Duration = Duration::from_micros(200);
/// The connections of `Setting::Tenants` beyond those of the crowd.
const SPARE_CONNECTIONS: usize = 20;
/// The identities of that setting.
const CROWD: &str = "crowd";
const OTHERS: &str = "others";
const OPERATOR: &str = "operator";

/// The calling thread is on the clients' host as long as the stage exists.
pub(super) struct Stage {
    setting: Setting,
    keys: Option<Keys>,
    _inside: Option<Inside>,
    _delay: Option<Impaired>,
    // The nodes end before their disks are unmounted.
    pub(super) cluster: Cluster,
    _disks: Disks,
}

impl Stage {
    /// Returns when the cluster is ready.
    pub(super) fn start(scenario: Scenario, version: &Version) -> io::Result<Self> {
        let setting = scenario.setting;
        let spec = spec(scenario)?;
        let keys = spec.keys.clone();
        let kind = if setting == Setting::Disk2 { Kind::Network2 } else { Kind::Memory };
        let disks = Disks::new(kind, spec.nodes as usize)?;
        let mut cluster = Cluster::prepare(spec)?;
        cluster.use_programs(&version.nodes);
        disks.give_to(&cluster)?;
        for identity in [CROWD, OTHERS, OPERATOR] {
            fs::write(token_file(&cluster, identity), token(identity))?;
        }
        let (mut delay, mut inside) = (None, None);
        if let Some(round_trip) = round_trip(setting) {
            let impairment = Impairment { delay: round_trip / 2, ..Impairment::default() };
            delay = Some(cluster.network().impair(Hosts::Nodes, Hosts::Nodes, impairment)?);
            inside = Some(cluster.network().enter(Host::Client(1))?);
        }
        cluster.start_all()?;
        Ok(Self { setting, keys, _inside: inside, _delay: delay, cluster, _disks: disks })
    }

    pub(super) fn shortest_ttl(&self) -> Duration {
        let ms = if self.setting == Setting::FastFailover { FAST_TTL_MS_MIN } else { TTL_MS_MIN };
        Duration::from_millis(ms.into())
    }

    /// Returns the variables from which the library takes the cluster and a program's credentials.
    pub(super) fn environment(&self, role: Role) -> Vec<(&'static str, OsString)> {
        let mut files: Vec<_> = self.keys.iter().flat_map(Keys::variables).collect();
        if self.setting == Setting::Tenants {
            let is_crowd = !matches!(role, Role::Light | Role::Doomed | Role::Newcomers);
            let identity = if is_crowd { CROWD } else { OTHERS };
            files.push(("LEASEHOLD_ACCESS_TOKEN_FILE", token_file(&self.cluster, identity)));
        }
        let files = files.into_iter().map(|(name, path)| (name, path.into()));
        files.chain([("LEASEHOLD_ENDPOINTS", self.cluster.endpoint_list().into())]).collect()
    }

    /// Returns the settings of a client that may move the leader.
    pub(super) fn operator(&self) -> io::Result<Config> {
        let config = self.cluster.client_config();
        if self.setting == Setting::Tenants {
            return config.access_token(token(OPERATOR)).map_err(io::Error::other);
        }
        Ok(config)
    }
}

fn spec(scenario: Scenario) -> io::Result<Spec> {
    let spec = Spec::with_default_timings();
    Ok(match scenario.setting {
        Setting::Loopback | Setting::Disk2 => spec,
        Setting::Links2 | Setting::Links20 => {
            let layout = Layout::Uniform(CLIENT_ROUND_TRIP);
            Spec { place: Place::Routed { clients: 1, layout }, ..spec }
        }
        Setting::Tls => {
            // With P-384, hundreds of clients would need seconds to connect from one core.
            let keys = Some(Keys::temporary_with(&spec.name, &["--key-type", "p256"])?);
            let permissions = Some(format!("[{CLIENT}]\nlock = ['*']\nadmin = true"));
            Spec { keys, permissions, ..spec }
        }
        Setting::FastFailover => Spec::with_fast_failover(),
        Setting::Tenants => {
            let section = |identity: &str| {
                let (hash, is_admin) = (token_hash(&token(identity)), identity == OPERATOR);
                format!("[{identity}]\ntoken-sha256 = '{hash}'\nlock = ['*']\nadmin = {is_admin}\n")
            };
            let permissions = Some([CROWD, OTHERS, OPERATOR].map(section).concat());
            let connections = scenario.crowd.role().clients() + SPARE_CONNECTIONS;
            Spec { permissions, ..spec }.flag("client-connections-max", connections)
        }
    })
}

/// Returns the round trip between the nodes, unless they are on loopback.
const fn round_trip(setting: Setting) -> Option<Duration> {
    match setting {
        Setting::Links2 => Some(Duration::from_millis(2)),
        Setting::Links20 => Some(Duration::from_millis(20)),
        _ => None,
    }
}

fn token(identity: &str) -> String {
    format!("the-access-token-of-the-scorecard's-{identity}")
}

fn token_file(cluster: &Cluster, identity: &str) -> PathBuf {
    cluster.path().join(identity).with_extension("token")
}
