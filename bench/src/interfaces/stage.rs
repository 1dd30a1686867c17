//! A secured cluster with its gateway, etcd with TLS beside it, and a client of each through every interface.

use std::io;
use std::path::Path;
use std::process::Command;

use leasehold::Guard;
use leasehold_harness::keys::Keys;
use leasehold_workload::Locker;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::driver::{Commands, Driver, Fault, OnRuntime, Program};
use super::job::{Feature, HELD, Job};
use super::library::{Library, TTL};
use super::pipe::Pipe;
use crate::stage::{Setting, Site};
use crate::systems::etcd::Owner;
use crate::systems::grpc::{Caller, Grpc};
use crate::systems::peer::{self, Access, Peer};
use crate::systems::{Nodes, System};

/// Each interface, and the client of etcd that it is compared with. Those that are not made here are the
/// programs that `bench/interfaces/build.sh` writes.
pub(super) const INTERFACES: [(&str, &str); 11] = [
    ("rust", "etcd-rust"),
    ("c-threads", "etcd-rust"),
    ("c-events", "etcd-rust"),
    ("python-threads", "etcd-python-threads"),
    ("python-asyncio", "etcd-python-asyncio"),
    ("java-threads", "etcd-java-threads"),
    ("java-futures", "etcd-java-futures"),
    ("go", "etcd-go"),
    ("grpc", "etcd-rust"),
    ("command-line", "etcdctl"),
    ("pipe", "etcd-rust"),
];

/// See the module. The fields are dropped in this order.
pub(super) struct Stage {
    _held: Vec<Guard>,
    runtime: Runtime,
    ours: Grpc,
    etcd: Peer,
    keys: Keys,
    _sites: [Site; 2],
}

impl Stage {
    /// Starts the systems, and takes the keys that the jobs read.
    pub(super) fn start(jobs: &[Job]) -> Result<Self, Fault> {
        let setting = Setting { nodes: 3, ..Setting::default() };
        let site = Site::new(&Setting { tls: Some(&[]), ..setting })?;
        let etcd_site = Site { keys: site.keys.clone(), ..Site::new(&setting)? };
        let (ours, etcd) = (Grpc::start(&site)?, Peer::start(System::Etcd, &etcd_site)?);
        let (certificates, runtime) = (site.keys.clone().expect("it is secured"), Runtime::new()?);
        let lists = jobs.iter().filter(|job| job.feature == Feature::List);
        let listed =
            lists.flat_map(|job| (0..job.size).map(|number| format!("{}{number}", job.key)));
        let keys: Vec<String> = listed.chain([HELD.to_owned()]).collect();
        let held = runtime.block_on(async {
            super::etcd::fill(&connect(&etcd, &certificates).await?, &keys).await?;
            let pool = ours.nodes.cluster.client().await.pool(8 * TTL)?;
            let locks: JoinSet<_> =
                keys.iter().map(|key| pool.lock(key.as_str()).into_future()).collect();
            Ok::<_, Fault>(locks.join_all().await.into_iter().collect::<Result<_, _>>()?)
        })?;
        Ok(Self { _held: held, runtime, ours, etcd, keys: certificates, _sites: [site, etcd_site] })
    }

    /// Connects a client. Returns `None` if its program is missing.
    pub(super) fn driver(
        &self,
        name: &str,
        programs: &Path,
    ) -> Result<Option<Box<dyn Driver + '_>>, Fault> {
        let (runtime, etcd) = (self.runtime.handle().clone(), self.etcd.endpoints()?[0]);
        Ok(Some(match name {
            "rust" => {
                let client = Library::new(runtime.block_on(self.ours.nodes.cluster.client()))?;
                Box::new(OnRuntime(runtime, client))
            }
            "grpc" => {
                let Caller(client) = runtime.block_on(connect(&self.ours, &self.keys))?;
                Box::new(OnRuntime(runtime, client))
            }
            "etcd-rust" => {
                let owner: Owner = runtime.block_on(connect(&self.etcd, &self.keys))?;
                Box::new(OnRuntime(runtime, owner))
            }
            "pipe" => {
                let mut command = self.ours.nodes.cluster.command_line()?;
                command.arg("pipe");
                Box::new(Pipe(Program::start(command)?))
            }
            "command-line" => Box::new(Commands(|job: &Job, step| self.command_line(job, step))),
            "etcdctl" if peer::command(name).is_ok() => Box::new(Commands(move |job: &Job, _| {
                self.etcdctl(job, &format!("https://{etcd}"))
            })),
            _ if programs.join(name).exists() => {
                Box::new(Program::start(self.program(&programs.join(name))?)?)
            }
            _ => return Ok(None),
        }))
    }

    fn program(&self, path: &Path) -> io::Result<Command> {
        let mut program = Command::new(path);
        program.env("LEASEHOLD_ENDPOINTS", self.ours.nodes.cluster.endpoint_list());
        program.envs(self.keys.variables());
        program.env("GATEWAY", self.ours.gateway.address.to_string());
        program.env("ETCD", self.etcd.endpoints()?[0].to_string());
        Ok(program)
    }

    fn command_line(&self, job: &Job, step: usize) -> Option<(Command, &'static str)> {
        let (mut command, key) = (self.ours.nodes.cluster.command_line().ok()?, job.key.as_str());
        let (own, all) = (format!("{key}/{step}"), job.size.to_string());
        let (arguments, mark): (&[&str], _) = match job.feature {
            Feature::Lock => (&["lock", key, "--", "echo", "done"], "done"),
            Feature::MinHold => (&["lock", &own, "--min-hold=2s", "--", "echo", "done"], "done"),
            Feature::Get => (&["get", key, "--json"], "\"holders\""),
            Feature::List => (&["ls", key, "--limit", &all], "listed/"),
            _ => return None,
        };
        command.args(arguments);
        Some((command, mark))
    }

    fn etcdctl(&self, job: &Job, url: &str) -> Option<(Command, &'static str)> {
        let (mut command, key) = (peer::command("etcdctl").ok()?, job.key.as_str());
        let files = self.keys.variables().map(|(_, file)| file);
        command.envs(["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"].into_iter().zip(files));
        let (arguments, mark): (&[&str], _) = match job.feature {
            Feature::Lock => (&["lock", key, "--", "echo", "done"], "done"),
            Feature::Get => (&["get", key], HELD),
            Feature::List => (&["get", key, "--prefix"], "listed/"),
            _ => return None,
        };
        command.env("ETCDCTL_ENDPOINTS", url).args(arguments);
        Some((command, mark))
    }
}

async fn connect<L: Locker<Access = Access>>(nodes: &impl Nodes, keys: &Keys) -> Result<L, Fault> {
    let endpoints = vec![nodes.endpoints()?[0].to_string()];
    L::connect(Access { system: System::Etcd, endpoints, tls: Some(keys.texts()?) }, String::new())
        .await
}
