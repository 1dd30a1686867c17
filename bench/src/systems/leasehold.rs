//! Leasehold's nodes.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use leasehold_harness::cluster::{Cluster, PATIENCE, Place, Spec, token_hash};
use leasehold_harness::keys::CLIENT;
use leasehold_harness::network::Network;

use super::{Nodes, System};
use crate::load::{Client, Outcome, Plan, Target};
use crate::stage::Site;

/// The identities of a setting with tenants.
pub(crate) const TENANTS: [&str; 2] = ["crowd", "others"];
pub(crate) const OPERATOR: &str = "operator";

pub(crate) struct Leasehold {
    pub(crate) cluster: Cluster,
    system: System,
    has_hosts: bool,
}

pub(crate) fn token(identity: &str) -> String {
    format!("the-access-token-of-the-benchmark's-{identity}")
}

impl Leasehold {
    pub(crate) fn start(
        system: System,
        site: &Site,
        programs: Option<&PathBuf>,
    ) -> io::Result<Self> {
        let cluster = Cluster::start_with(spec(system, site), |cluster| {
            if let Some(dir) = programs {
                cluster.use_programs(dir);
            }
            site.disks.give_to(cluster)
        })?;
        Ok(Self { cluster, system, has_hosts: site.setting.place != Place::Loopback })
    }
}

fn spec(system: System, Site { setting, keys, .. }: &Site) -> Spec {
    let is_fast = setting.has_fast_failover || system == System::Fast;
    let spec = if is_fast { Spec::with_fast_failover() } else { Spec::with_default_timings() };
    let permissions = keys.as_ref().map(|_| format!("[{CLIENT}]\nlock = ['*']\nadmin = true"));
    let spec = Spec {
        nodes: setting.nodes,
        place: setting.place,
        keys: keys.clone(),
        permissions,
        ..spec
    };
    let spec = setting.flag.into_iter().fold(spec, |spec, (name, value)| spec.flag(name, value));
    match system {
        System::Epoll => spec.flag("io", "epoll"),
        System::Polling => spec.flag("poll", true),
        System::NoOverlap => spec.flag("overlap-syncs", false),
        _ if setting.has_tenants => {
            let section = |identity: &str| {
                let (hash, is_admin) = (token_hash(&token(identity)), identity == OPERATOR);
                format!("[{identity}]\ntoken-sha256 = '{hash}'\nlock = ['*']\nadmin = {is_admin}\n")
            };
            Spec { permissions: Some(TENANTS.map(section).concat() + &section(OPERATOR)), ..spec }
        }
        _ => spec,
    }
}

impl Nodes for Leasehold {
    fn pids(&self) -> Vec<u32> {
        self.cluster.ids().filter_map(|id| self.cluster.pid(id)).collect()
    }

    fn leader(&self) -> io::Result<u64> {
        self.cluster.wait_leader(0, PATIENCE)
    }

    fn endpoints(&self) -> io::Result<Vec<SocketAddr>> {
        Ok(self.cluster.endpoints())
    }

    fn network(&self) -> Option<&Network> {
        self.has_hosts.then(|| self.cluster.network())
    }

    /// A sick node may have missed some, and a dead one does not answer.
    fn elections(&self) -> Option<u64> {
        self.cluster.ids().filter_map(|id| self.cluster.term(id, 0).ok()).max()
    }

    fn expired(&self) -> Option<u64> {
        self.cluster.metric(1, "leasehold_expired_holds_total", "").ok().map(|count| count as u64)
    }

    fn metric(&self, name: &str, label: &str) -> Option<f64> {
        self.cluster.ids().map(|id| self.cluster.metric(id, name, label).ok()).sum()
    }

    fn own_load(&self, plan: Plan) -> Option<io::Result<Outcome>> {
        let client = match self.system {
            System::C => Client::C,
            System::CEvents => Client::CEvents,
            System::Bare => Client::Bare,
            _ => return None,
        };
        Some(Target::of(&self.cluster).and_then(|target| target.run(client, plan)))
    }

    fn cluster(&mut self) -> io::Result<&mut Cluster> {
        Ok(&mut self.cluster)
    }
}
