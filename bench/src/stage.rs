//! A system in a setting: its hosts, links, disks and certificates, and how crowds get there.

use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum as _;
use leasehold_harness::cluster::{Place, Spec};
use leasehold_harness::keys::Keys;
use leasehold_harness::network::{Host, Hosts, Impaired, Impairment, Inside, Layout, Network};
use leasehold_harness::process::{raise_open_files, tool};
use leasehold_harness::sickness::{Patient, Sick, Sickness};
use leasehold_workload::{Crowd, Plan, Step};

use crate::apart::Apart;
use crate::program::Program;
use crate::run::Role;
use crate::storage::{Disks, Kind};
use crate::systems::leasehold::{TENANTS, token};
use crate::systems::{Nodes, System};

/// The clients' host. In [`Layout::Zones`], it is in another zone than the first leader.
pub(crate) const CLIENT: Host = Host::Client(2);
/// The host of `Role::Primaries`.
pub(crate) const DOOMED: Host = Host::Client(1);

/// Where and how the nodes run. By default: on loopback and the temporary directory, with default settings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent choices")]
pub(crate) struct Setting {
    pub(crate) nodes: u64,
    pub(crate) place: Place,
    pub(crate) clients: Position,
    /// The limit on what each node sends to the others.
    pub(crate) uplink: Option<Impairment>,
    pub(crate) storage: Kind,
    pub(crate) all_sick: Option<Sickness>,
    /// With these flags of `create-ca`, all connections are encrypted, and clients show a certificate. Leasehold
    /// then has the other settings of `init` too: it checks permissions, and clients name their cluster.
    pub(crate) tls: Option<&'static [&'static str]>,
    /// Real clients have machines of their own. So the nodes share the first processor with their links and disks,
    /// and all crowds share the last, where a neighbour runs only while the others are idle.
    pub(crate) is_apart: bool,
    /// Only for Leasehold, as are the next two.
    pub(crate) has_fast_failover: bool,
    /// `Role::Busy` is one tenant, and everybody else another.
    pub(crate) has_tenants: bool,
    pub(crate) flag: Option<(&'static str, usize)>,
    /// The other systems elect a leader within a tenth of this TTL.
    pub(crate) peers_tuned_for: Option<Duration>,
    /// Their clients know all nodes. Otherwise they use only the leader, which is faster, but cannot fail over.
    pub(crate) is_known_whole: bool,
}

/// Where the clients are, on a network with delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Position {
    /// As far from the leader as the other nodes; with zones, in another zone.
    #[default]
    Remote,
    /// Beside the node that leads at the start.
    Beside,
    /// Beside every node.
    Near,
}

impl Setting {
    /// Gives each node a host of its own.
    pub(crate) const fn on(self, layout: Layout) -> Self {
        Self { place: Place::Routed { clients: 2, layout }, ..self }
    }
}

/// What the nodes of any system start with.
pub(crate) struct Site {
    pub(crate) setting: Setting,
    pub(crate) keys: Option<Keys>,
    pub(crate) disks: Disks,
}

impl Site {
    pub(crate) fn new(setting: &Setting) -> io::Result<Self> {
        let keys = setting.tls.map(|flags| Keys::temporary_with(&Spec::default().name, flags));
        // The limit probe always has three nodes.
        let disks = Disks::new(setting.storage, setting.nodes.max(3) as usize)?;
        Ok(Self { setting: *setting, keys: keys.transpose()?, disks })
    }
}

/// The directories with the `leaseholdd` and the `workload` of another build. What is missing comes from this one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Build {
    pub(crate) nodes: Option<PathBuf>,
    pub(crate) library: Option<PathBuf>,
}

/// The calling thread is on the clients' host as long as it exists. The fields are dropped in this order.
pub(crate) struct Stage {
    /// They last until they are dropped.
    pub(crate) sicknesses: Vec<Sick>,
    _uplinks: Vec<Impaired>,
    _inside: Option<Inside>,
    pub(crate) nodes: Box<dyn Nodes>,
    pub(crate) site: Site,
    pub(crate) system: System,
    apart: Option<Apart>,
    library: Option<PathBuf>,
    /// The number of runs so far. Each has keys of its own, because its crowds are killed while they hold some.
    pub(crate) runs: usize,
    /// The place among the nodes of the leader that `find_leader` has found.
    pub(crate) leader_index: usize,
}

impl Stage {
    /// Returns when the system serves.
    pub(crate) fn start(system: System, setting: &Setting, build: &Build) -> io::Result<Self> {
        raise_open_files()?;
        let tls = setting.tls.or((system == System::Encrypted).then_some(&[]));
        let apart = setting.is_apart.then(Apart::new).transpose()?;
        let (site, nodes) = beside_nodes(apart.as_ref(), || {
            let site = Site::new(&Setting { tls, ..*setting })?;
            system.start(&site, build.nodes.as_ref()).map(|nodes| (site, nodes))
        })?;
        let (mut uplinks, mut inside) = (Vec::new(), None);
        if let Some(network) = nodes.network() {
            let mut hosts = (1..=setting.nodes).map(Host::Node);
            for (host, narrow) in hosts.clone().zip(setting.uplink.iter().cycle()) {
                uplinks.push(network.impair(Hosts::One(host), Hosts::Nodes, *narrow)?);
            }
            match setting.clients {
                Position::Remote => {}
                Position::Beside => network.place_beside(CLIENT, Host::Node(nodes.leader()?))?,
                Position::Near => hosts.try_for_each(|host| network.join_directly(CLIENT, host))?,
            }
            inside = Some(network.enter(CLIENT)?);
        }
        let (library, sicknesses) = (build.library.clone(), Vec::new());
        Ok(Self {
            sicknesses,
            _uplinks: uplinks,
            _inside: inside,
            nodes,
            site,
            system,
            apart,
            library,
            runs: 0,
            leader_index: 0,
        })
    }

    pub(crate) fn find_leader(&mut self) -> io::Result<u64> {
        self.nodes.leader().inspect(|id| self.leader_index = *id as usize - 1)
    }

    pub(crate) fn network(&self) -> io::Result<&Network> {
        self.nodes.network().ok_or_else(|| io::Error::other("the nodes have no hosts of their own"))
    }

    pub(crate) fn sicken(&mut self, id: u64, sickness: Sickness) -> io::Result<()> {
        let (network, index) = (self.nodes.network(), id as usize - 1);
        let (pid, data_dir) = (self.nodes.pids()[index], self.site.disks.dir(index));
        let sick = sickness.inflict(&Patient { network, host: Host::Node(id), pid, data_dir })?;
        self.sicknesses.push(sick);
        Ok(())
    }

    /// Starts nodes of Leasehold that have ended.
    pub(crate) fn restart(&mut self, ids: &[u64]) -> io::Result<()> {
        let cluster = self.nodes.cluster()?;
        beside_nodes(self.apart.as_ref(), || ids.iter().try_for_each(|id| cluster.spawn(*id)))
    }

    /// Returns when the crowd is ready to begin its work.
    pub(crate) fn admit(
        &self,
        role: Role,
        crowd: Crowd,
        is_neighbour: bool,
    ) -> io::Result<Program> {
        let gives_way = self.site.setting.is_apart && is_neighbour;
        let mut command = Command::new("chrt");
        command.args([if gives_way { "--idle" } else { "--other" }, "0"]);
        let has_one_thread = crowd.has_one_thread || self.system == System::OneThread;
        // A large close comes from one more process of the busy program.
        let program = if crowd.step == Step::Close { Role::Busy } else { role }.program();
        let prefix = format!("{}{}", role.program(), self.runs);
        let plan =
            Plan { crowd: Crowd { has_one_thread, ..crowd }, prefix, program: program.to_owned() };
        let plan = serde_json::to_string(&plan)?;
        match &self.library {
            _ if role == Role::HoldersInC => {
                command.arg(tool("bench-holders")?).arg(crowd.ttl.as_millis().to_string())
            }
            Some(dir) => command.arg(dir.join("workload")).arg(plan),
            None => {
                let system = self.system.to_possible_value();
                let system = system.as_ref().map_or("library", |system| system.get_name());
                command.arg(tool("bench")?).args(["crowd", system, &plan])
            }
        };
        self.give_access(&mut command, role)?;
        let _inside =
            (role == Role::Primaries).then(|| self.network()?.enter(DOOMED)).transpose()?;
        let mut program = Program::start(command)?;
        program.read().map(|_| program)
    }

    fn give_access(&self, command: &mut Command, role: Role) -> io::Result<()> {
        let endpoints: Vec<_> = self.nodes.endpoints()?.iter().map(ToString::to_string).collect();
        command.env("LEASEHOLD_ENDPOINTS", endpoints.join(","));
        if let Some(keys) = &self.site.keys {
            command.envs(keys.variables()).env("LEASEHOLD_CLUSTER", Spec::default().name);
        }
        if self.site.setting.has_tenants {
            let tenant = TENANTS[usize::from(role != Role::Busy)];
            let file = self.site.disks.dir(0).with_file_name(role.program());
            std::fs::write(&file, token(tenant))?;
            command.env("LEASEHOLD_ACCESS_TOKEN_FILE", file);
        }
        Ok(())
    }
}

fn beside_nodes<T>(apart: Option<&Apart>, start: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    match apart {
        Some(apart) => apart.beside_nodes(start),
        None => start(),
    }
}
