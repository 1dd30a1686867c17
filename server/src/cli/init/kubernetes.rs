//! The Secrets and the chart's values, for a directory whose nodes run on Kubernetes. They follow from
//! the directory's other files, and are written again after every change.
//!
//! Each directory gives its Secrets their own `type`. That field is immutable, so `kubectl apply` cannot mix
//! two clusters.
//!
//! Old values can describe fewer pods than the cluster has members. So the chart inspects the running cluster
//! (`_guards.tpl`). Requiring `members` instead would break releases that were installed without it.
//! `helm rollback` and `helm template` cannot inspect the cluster, so only `status` and an alert report the
//! pods that they remove.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use clap::Parser;
use sha2::{Digest as _, Sha256};

use super::client::{self, Credential};
use super::directory::{Directory, entries};
use super::node::Node;
use super::nodes::{CONFIG_DIR, Host};
use super::{CA, CLIENTS, OPERATOR, Place, Storage, at};
use crate::cli::{cert, hex};
use crate::config::HostPort;

/// The directory with the Secrets and the values. Its presence says that the nodes run on Kubernetes.
const KUBERNETES: &str = "kubernetes";
/// The file with the `type` of the directory's Secrets, which no other directory has. Kubernetes never
/// changes a Secret's type, so the Secrets of a second `init` cannot replace them.
const SECRET_TYPE: &str = "secret-type";
/// The file with the chart values that follow from `init --storage`. The operator may edit it.
const STORAGE_VALUES: &str = "storage.yaml";
const HEADER: &str = "# Written by leaseholdd, which overwrites any change.\n";

/// Write the Kubernetes Secrets and chart values for the files written by `init`
#[derive(Debug, Parser)]
#[command(name = "kubernetes")]
#[command(after_help = "Run this after editing the files by hand.")]
pub struct Kubernetes {
    #[command(flatten)]
    place: Place,
}

impl Kubernetes {
    /// Writes the files, and returns what to print.
    pub fn run(&self) -> Result<String, String> {
        let mut dir = Directory::open(&self.place.dir)?;
        let (node, namespace) = Namespace::read(&dir)?;
        check_keep_dir(&node)?;
        let gateway = dir.join(cert::GATEWAY);
        if !gateway.exists() {
            cert::issue_gateway(&dir.join(CA), &[namespace.gateway()])?
                .write(&gateway, cert::GATEWAY)?;
        }
        let own = dir.join(KUBERNETES);
        fs::create_dir_all(&own).map_err(at(&own))?;
        dir.commit()?;
        let steps = [namespace.apply(&dir), namespace.upgrade(&dir), namespace.roll_out()];
        Ok(format!("to use the files, run:\n{}", steps.concat()))
    }
}

/// Refuses a `keep-dir` with which no pod would start.
fn check_keep_dir(node: &Node) -> Result<(), String> {
    match (node.text("keep-dir"), node.text("data-dir")) {
        (Some(keep), Some(data)) if Path::new(keep).starts_with(data) => Err(format!(
            "keep-dir: {keep} is inside data-dir, and would be lost with it. With a persistent \
             volume, remove keep-dir; after a restore, set token-floor instead"
        )),
        _ => Ok(()),
    }
}

/// The namespace in which a cluster runs.
pub(super) struct Namespace(pub(super) String);

/// Parses the name of a namespace.
pub(super) fn parse_namespace(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=63).contains(&text.len())
        && text.chars().all(is_allowed)
        && text.trim_matches('-') == text
    {
        return Ok(text.to_owned());
    }
    Err("a namespace has up to 63 lower-case letters, digits and inner hyphens".to_owned())
}

/// Returns the number and the namespace of the pod at an address.
pub(super) fn pod_of(address: &HostPort) -> Result<(u32, &str), String> {
    let parse = || {
        let labels: Vec<_> = address.host().split('.').collect();
        let service = labels.iter().rposition(|label| *label == "svc").filter(|at| *at >= 2)?;
        Some((labels[0].strip_prefix("leasehold-")?.parse().ok()?, labels[service - 1]))
    };
    parse().ok_or_else(|| format!("{} is not like leasehold-0.NAMESPACE.svc", address.host()))
}

impl Namespace {
    /// Returns `None` unless the directory's nodes run on Kubernetes.
    pub(super) fn of(dir: &Directory) -> Option<Self> {
        dir.join(KUBERNETES).is_dir().then(|| Some(Self::read(dir).ok()?.1))?
    }

    /// Returns also the configuration that all nodes share.
    fn read(dir: &Directory) -> Result<(Node, Self), String> {
        let shared = Node::all(dir)?.into_iter().find(|node| node.id.is_none());
        let node =
            shared.ok_or("the nodes do not share their files; `init --kubernetes` makes such")?;
        let first = node.peers.values().next().ok_or("the configuration has no peers")?;
        let namespace = Self(parse_namespace(pod_of(first)?.1)?);
        Ok((node, namespace))
    }

    /// Returns the address of a pod's own Service.
    pub(super) fn host(&self, pod: u32) -> Result<Host, String> {
        Host::parse(&format!("leasehold-{pod}.{}.svc", self.0))
    }

    pub(super) fn gateway(&self) -> String {
        format!("leasehold-gateway.{}.svc", self.0)
    }

    /// This and the following return a command as a line of advice.
    pub(super) fn kubectl(&self, words: &str) -> String {
        format!("  kubectl -n {} {words}\n", self.0)
    }

    pub(super) fn apply(&self, dir: &Directory) -> String {
        self.secrets(dir, "apply")
    }

    pub(super) fn secrets(&self, dir: &Directory, verb: &str) -> String {
        self.kubectl(&format!("{verb} -f {}", dir.join(KUBERNETES).join("secrets").display()))
    }

    pub(super) fn helm(&self, dir: &Directory, verb: &str, more: &str) -> String {
        let (values, version) =
            (dir.join(KUBERNETES).join("values.yaml"), env!("CARGO_PKG_VERSION"));
        let release = format!("leasehold leasehold-{version}.tgz");
        format!("  helm -n {} {verb} {release} -f {} {more}\n", self.0, values.display())
    }

    pub(super) fn upgrade(&self, dir: &Directory) -> String {
        self.helm(dir, "upgrade", "--reset-then-reuse-values")
    }

    /// `admit` has the arguments of `leasehold` that admit the node.
    pub(super) fn steps_to_add(
        &self,
        dir: &Directory,
        host: &Host,
        replaces: bool,
        admit: &str,
    ) -> Result<String, String> {
        let pod = format!("leasehold-{}", pod_of(host.client())?.0);
        let start = if replaces {
            self.kubectl(&format!("delete pvc/data-{pod} pod/{pod}"))
        } else {
            self.upgrade(dir)
        };
        Ok([self.apply(dir), start, self.leasehold(&format!("{admit} --timeout 2m"))].concat())
    }

    /// Not through the pod of `ops`, which would leave the directory's note unspent.
    pub(super) fn steps_to_open(&self, dir: &Directory) -> String {
        let (forward, env) =
            (self.kubectl("port-forward pod/leasehold-0 7400 &"), dir.join(CLIENTS).join(OPERATOR));
        let (env, open) = (env.join("env"), dir.command("open --from-env --timeout 4m"));
        format!(
            "{forward}  . {} && export LEASEHOLD_ENDPOINTS=127.0.0.1:7400\n  {}\n",
            env.display(),
            open.trim_matches('`')
        )
    }

    pub(super) fn roll_out(&self) -> String {
        format!("  ./rollout.sh -n {}\n", self.0)
    }

    pub(super) fn leasehold(&self, words: &str) -> String {
        self.kubectl(&format!("exec deploy/leasehold-ops -- leasehold {words}"))
    }
}

/// Marks a new directory as one whose nodes run on Kubernetes.
pub(super) fn begin(root: &Path, storage: Storage) -> Result<(), String> {
    let own = format!("leasehold/{}\n", hex(&crate::cli::random::<8>()));
    let values = match storage {
        Storage::Persistent => None,
        Storage::Local => Some("storage: { kind: emptyDir, configured: true }\n"),
        Storage::Memory => Some(
            "storage: { kind: memory, configured: true }\nresources: { requests: { memory: 1Gi }, limits: { memory: 1Gi } }\n",
        ),
    };
    values
        .map(|text| cert::write_new(&root.join(KUBERNETES).join(STORAGE_VALUES), text, 0o644))
        .transpose()?;
    cert::write_new(&root.join(KUBERNETES).join(SECRET_TYPE), &own, 0o644)
}

/// Brings the Secrets and the values up to date with the files on the disk, if the directory has them.
pub(super) fn follow(dir: &mut Directory) -> Result<(), String> {
    let own = dir.join(KUBERNETES);
    if !own.is_dir() {
        return Ok(());
    }
    let (node, _) = Namespace::read(dir)?;
    let files = entries(&node.dir);
    let mut secrets = BTreeMap::from([("leasehold".to_owned(), secret("leasehold", &files)?)]);
    if dir.join(cert::GATEWAY).is_dir() {
        let files = [entries(&dir.join(cert::GATEWAY)), vec![dir.join(CA).join("ca.pem")]].concat();
        secrets.insert("leasehold-gateway".to_owned(), secret("leasehold-gateway", &files)?);
    }
    for client in entries(&dir.join(CLIENTS)).iter().filter(|it| it.join("env").exists()) {
        let name = secret_name(&client.file_name().unwrap_or_default().to_string_lossy());
        let text = secret(&name, &entries(client))? + &variables(&name, client, &node);
        secrets.insert(name, text);
    }
    let path_of = |name: &str| own.join("secrets").join(format!("{name}.yaml"));
    for old in entries(&own.join("secrets")) {
        let is_ours = fs::read_to_string(&old).is_ok_and(|text| text.starts_with(HEADER));
        if is_ours && !secrets.keys().any(|name| path_of(name) == old) {
            dir.delete(old);
        }
    }
    let kind = client::read_text(&own.join(SECRET_TYPE)).map(|it| format!("type: {}\n", it.trim()));
    let kind = kind.unwrap_or_default();
    for (name, text) in secrets {
        dir.put(path_of(&name), format!("{HEADER}{kind}{text}"), 0o600);
    }
    let values = format!("{HEADER}members: {}\n", node.peers.len());
    let storage = client::read_text(&own.join(STORAGE_VALUES)).unwrap_or_default();
    dir.put(own.join("values.yaml"), values + &storage, 0o644);
    Ok(())
}

/// A name that Kubernetes would refuse is changed, and gets a hash that keeps it apart from others.
fn secret_name(client: &str) -> String {
    if parse_namespace(client).is_ok() {
        return format!("leasehold-client-{client}");
    }
    let plain = client.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("leasehold-client-{plain}-{}", hex(&Sha256::digest(client)[..4]))
}

/// Leaves out what editors leave behind, if a Secret cannot have its name.
fn secret(name: &str, files: &[PathBuf]) -> Result<String, String> {
    let mut text = format!("apiVersion: v1\nkind: Secret\nmetadata:\n  name: {name}\ndata:\n");
    for file in files.iter().filter(|file| file.is_file()) {
        let key = file.file_name().unwrap_or_default().to_string_lossy();
        if key.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
            let bytes = fs::read(file).map_err(at(file))?;
            let data = base64::engine::general_purpose::STANDARD.encode(bytes);
            let _ = writeln!(text, "  \"{key}\": \"{data}\"");
        }
    }
    Ok(text)
}

/// Returns a `ConfigMap` with the variables of a client whose Secret is mounted at `CONFIG_DIR`.
fn variables(name: &str, client: &Path, node: &Node) -> String {
    let endpoints = node.peers.values().map(|peer| peer.with_port(peer.port() - 1).to_string());
    let mut text = format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  \
         LEASEHOLD_ENDPOINTS: {}\n  LEASEHOLD_CLUSTER: \"{}\"\n",
        endpoints.collect::<Vec<_>>().join(","),
        node.cluster()
    );
    let credential = if Credential::Token.is_used_in(client) {
        &[("ACCESS_TOKEN_FILE", "token")][..]
    } else {
        &[("CERT", "client.pem"), ("CERT_KEY", "client-key.pem")]
    };
    for (variable, file) in [("CA", "ca.pem")].iter().chain(credential) {
        let _ = writeln!(text, "  LEASEHOLD_{variable}: {CONFIG_DIR}/{file}");
    }
    text
}
