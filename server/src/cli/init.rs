//! `leaseholdd init`: the files of a secure cluster, and the commands that change them later.
//!
//! ```text
//! DIR/ca/            the CA, its key, its ledger and its revocation list
//! DIR/nodes/HOST/    what belongs into /etc/leasehold on that host
//! DIR/clients/NAME/  a client's credentials, and `env`, which tells a shell about them; `ops` also has the note for `open`
//! DIR/cluster.env    the variables that every client's `env` begins with
//! DIR/gateway/       the gateways' certificate, on request
//! DIR/kubernetes/    the Secrets and the chart's values, on request
//! DIR/removed/ID/    the files of a node that was removed
//! DIR/last-node-id   the highest id so far, once the members have changed
//! DIR/policy-*       the cluster and the edition of its policy that the permissions in DIR are based on
//! DIR/replaced/      the permissions that commands have overwritten
//! ```

mod ca;
mod call;
mod client;
mod delivery;
mod directory;
mod edit;
mod inherit;
mod kubernetes;
mod members;
mod node;
mod nodes;
mod open;
mod policy;
mod reopen;
mod revocations;
pub(super) mod revoke;
mod secret;
mod tenant;

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::builder::ArgPredicate;
use clap::{Args, Parser};

pub use self::ca::Ca;
use self::client::Credential;
pub use self::delivery::Applying;
use self::directory::Directory;
pub use self::kubernetes::Kubernetes;
use self::kubernetes::Namespace;
pub use self::members::{Member, Numbered};
use self::nodes::Host;
pub use self::open::Open;
pub use self::policy::Apply;
pub use self::reopen::Reopen;
pub use self::secret::Secret;
pub use self::tenant::{Named, Tenant};
use super::{cert, path_parser};
use crate::config;

const CA: &str = "ca";
const NODES: &str = "nodes";
const CLIENTS: &str = "clients";
const CLUSTER_ENV: &str = "cluster.env";
const CONFIG: &str = "config.toml";
/// The directory of removed nodes, and the file that marks a removed node's directory.
const REMOVED: &str = "removed";
const PERMISSIONS: &str = "permissions.toml";
/// The client that may do everything.
const OPERATOR: &str = "ops";

/// Write the configuration, secret, certificates and permissions of a new cluster
#[derive(Debug, Parser)]
#[command(name = "init")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct Init {
    /// Names or IP addresses of the 1, 3 or 5 nodes. HOST:PORT uses that port and the next two,
    /// instead of 7400 to 7402
    #[arg(required_unless_present = "kubernetes", value_name = "HOST")]
    hosts: Vec<String>,
    /// The cluster's name
    #[arg(long, value_name = "NAME", default_value = "leasehold", value_parser = name)]
    cluster: String,
    /// Output directory, which must be new or empty [default: the cluster's name]
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    dir: Option<PathBuf>,
    /// Add a tenant that may lock the keys under NAME/; may be repeated
    #[arg(long = "tenant", value_name = "NAME", value_parser = name)]
    tenants: Vec<String>,
    /// Give the tenants access tokens instead of certificates
    #[arg(long, requires = "tenants")]
    token: bool,
    /// Issue a certificate for gRPC gateways with this name or IP address; may be repeated
    #[arg(long = "gateway", value_name = "HOST", value_parser = cert::gateway_host)]
    gateways: Vec<String>,
    #[arg(long, value_name = "TYPE", value_enum, ignore_case = true, help = cert::key::HELP)]
    key_type: Option<cert::KeyType>,
    /// Let the nodes run from DIR itself, and not from /etc/leasehold and /var/lib/leasehold
    #[arg(long)]
    in_place: bool,
    /// Write one directory for all nodes, which find their ids by their host names; for containers
    #[arg(long, conflicts_with = "in_place")]
    #[arg(default_value_if("kubernetes", ArgPredicate::IsPresent, "true"))]
    shared: bool,
    /// Instead of naming hosts, write the Secrets and chart values for this Kubernetes namespace
    #[arg(long, value_name = "NAMESPACE", value_parser = kubernetes::parse_namespace)]
    #[arg(conflicts_with_all = ["hosts", "in_place", "zones", "leader_priorities"])]
    kubernetes: Option<String>,
    /// Number of nodes on Kubernetes: 1, 3 or 5 [default: 3]
    #[arg(long, value_name = "N", conflicts_with = "hosts")]
    members: Option<u8>,
    /// Where the nodes keep their data
    #[arg(long, value_name = "KIND", value_enum, default_value_t)]
    storage: Storage,
    /// Replace a silent shard leader sooner, and allow TTLs from 250 ms; needs quiet machines
    #[arg(long)]
    fast_failover: bool,
    /// The zones of the hosts, in the same order, such as a,a,b,b,c
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "shared")]
    #[arg(value_parser = |text: &str| config::name(text.trim()))]
    zones: Vec<String>,
    /// The leader priorities of the hosts, in the same order, such as 1,1,0,0,0; the highest leads
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', conflicts_with = "shared")]
    #[arg(value_parser = |text: &str| config::leader_priority(text.trim()))]
    leader_priorities: Vec<u32>,
}

/// See docs/operate/storage.md.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum Storage {
    /// A disk that keeps its data; `lasting` means the same
    #[default]
    #[value(alias = "lasting")]
    Persistent,
    /// A local disk that may vanish; an empty node replaces itself
    Local,
    /// The same on a tmpfs
    Memory,
}

/// Where a cluster's files are.
#[derive(Debug, Args)]
pub struct Place {
    /// The directory that `init` wrote
    #[arg(long, value_name = "DIR", default_value = ".", value_parser = path_parser())]
    dir: PathBuf,
}

/// Parses a name that is also that of a directory.
fn name(text: &str) -> Result<String, String> {
    if text.starts_with(['.', '-']) {
        return Err(format!("\"{text}\" begins with '.' or '-'"));
    }
    config::name(text)
}

impl Init {
    /// Writes the files, and returns what to print.
    pub fn run(&self) -> Result<String, String> {
        let hosts = match self.kubernetes.clone().map(Namespace) {
            Some(namespace) => {
                let pods = 0..u32::from(self.members.unwrap_or(3));
                pods.map(|pod| namespace.host(pod)).collect::<Result<_, _>>()?
            }
            None => Host::parse_all(&self.hosts)?,
        };
        nodes::check(&hosts, self)?;
        let mut clients = vec![OPERATOR];
        for tenant in &self.tenants {
            if clients.contains(&tenant.as_str()) {
                return Err(format!("--tenant {tenant}: there is a client of that name already"));
            }
            clients.push(tenant);
        }
        let dir = self.dir.clone().unwrap_or_else(|| self.cluster.clone().into());
        claim(&dir)?;
        let is_fragile = self.storage != Storage::Persistent && hosts.len() < 5;
        let advice = if is_fragile {
            "five nodes are safer for this storage: with three, two overlapping losses end every lock\n"
        } else {
            ""
        };
        let written = self.write(&dir, &hosts).map(|steps| format!("{advice}{steps}"));
        written.map_err(|why| format!("{why}; {} is incomplete: remove it", dir.display()))
    }

    fn write(&self, dir: &Path, hosts: &[Host]) -> Result<String, String> {
        cert::create_ca(&dir.join(CA), self.key_type)?;
        let endpoints: Vec<_> = hosts.iter().map(|host| host.client().to_string()).collect();
        let (endpoints, cluster) = (endpoints.join(","), &self.cluster);
        // systemd's `EnvironmentFile=` ignores lines that begin with `export`.
        let variables = format!(
            "LEASEHOLD_ENDPOINTS='{endpoints}'\nLEASEHOLD_CLUSTER={cluster}\n\
             export LEASEHOLD_ENDPOINTS LEASEHOLD_CLUSTER\n"
        );
        cert::write_new(&dir.join(CLUSTER_ENV), &variables, 0o644)?;
        let mut clients = Directory::lock(dir)?;
        let mut permissions = client::create(&mut clients, OPERATOR, Credential::Certificate)?;
        permissions += client::OPERATOR_RIGHTS;
        for tenant in &self.tenants {
            permissions +=
                &client::create_tenant(&mut clients, tenant, Credential::new(self.token))?;
        }
        clients.commit()?;
        let note = open::note(&clients);
        note.create().map_err(at(note.path()))?;
        let mut lines = nodes::write(dir, hosts, self, &permissions)?;
        let of_client = |name: &str, whose| (dir.join(CLIENTS).join(name).join("env"), whose);
        lines.push(of_client(OPERATOR, "source it to use the cluster as its operator".to_owned()));
        let keys = |tenant: &String| of_client(tenant, format!("source it to lock {tenant}/*"));
        lines.extend(self.tenants.iter().map(keys));
        let namespace = self.kubernetes.clone().map(Namespace);
        let mut gateways = self.gateways.clone();
        gateways.extend(namespace.as_ref().map(Namespace::gateway));
        if !gateways.is_empty() {
            let own = dir.join(cert::GATEWAY);
            cert::issue_gateway(&dir.join(CA), &gateways)?.write(&own, cert::GATEWAY)?;
            lines
                .push((own, "give its files to leasehold-grpc as --tls-cert and --tls-key".into()));
        }
        if let Some(namespace) = namespace {
            kubernetes::begin(dir, self.storage)?;
            clients.commit()?;
            let install = namespace.helm(&clients, "install", "--set image=YOUR_IMAGE --wait");
            return Ok(format!(
                "keep {} safe: its CA signs new certificates\nstart the cluster:\n{}{install}\
                 open it:\n{}",
                dir.display(),
                namespace.secrets(&clients, "create --save-config"),
                namespace.steps_to_open(&clients)
            ));
        }
        lines.push((dir.join(CA), "keep it off the nodes: it signs new certificates".to_owned()));
        let lines = lines.iter().map(|(path, what)| (path.display().to_string(), what));
        let width = lines.clone().map(|(path, _)| path.len()).max().unwrap_or_default();
        let lines: Vec<_> = lines.map(|(path, what)| format!("{path:width$}  {what}\n")).collect();
        Ok(lines.concat() + &self.last_steps(dir))
    }

    fn last_steps(&self, dir: &Path) -> String {
        let mount = match self.storage {
            Storage::Persistent => "",
            Storage::Local | Storage::Memory => {
                "mount the storage at each node's data-dir: docs/operate/storage.md\n"
            }
        };
        format!(
            "{mount}start the nodes, and open the new cluster:\n  leaseholdd open --dir {}\n",
            dir.display()
        )
    }
}

/// Makes the directory, which only its owner may enter, unless it exists and is empty.
fn claim(dir: &Path) -> Result<(), String> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(at(dir))?;
    if fs::read_dir(dir).map_err(at(dir))?.next().is_some() {
        return Err(format!("{} is not empty; give another --dir", dir.display()));
    }
    set_mode(dir, 0o700)
}

/// Sets a mode, whatever the umask is.
pub(super) fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)).map_err(at(path))
}

/// Returns a function that names the path in an error.
fn at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
