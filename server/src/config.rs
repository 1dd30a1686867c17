//! The server's configuration, in two parts: `Cluster`, on which every node must agree, and
//! `Process`, which concerns one process.
//!
//! Owns reading and checking. Values come from a TOML file and from flags of the same names; flags
//! take precedence. A key's syntax, default and documentation are one entry of `KEYS`. All problems
//! are reported at once, and an unknown key is a problem. A `Config` has always passed every check,
//! so no other code needs to check it again.

mod address;
mod check;
mod host_name;
mod keys;
mod log_level;
mod reread;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use leasehold_backup::Folder;
use leasehold_input::show;
use leasehold_protocol::ids::NodeId;

use crate::tls::{CredentialsError, Files, Mode, Tls};

pub use self::address::HostPort;
pub(crate) use self::address::{parse_listen, parse_peers};
pub(crate) use self::host_name::names as names_host;
pub use self::keys::{Fallback, KEYS, Key, Kind, Scope, find};
pub(crate) use self::keys::{leader_priority, name};
pub use self::reread::Reread;
pub use self::source::Settings;
pub(crate) use self::source::check_type;
use crate::access::Access;
use crate::prefixes::Prefixes;
use crate::rt::runtime::Io;
use crate::trace::LogFormat;

/// The file that a data directory has once its node belongs to a cluster.
pub(crate) const BIRTH_FILE: &str = "birth";
/// The file in `keep-dir` that has the members, so that `peers` founds nothing.
pub(crate) const HERITAGE_FILE: &str = "heritage";
/// The variable with which `dev`, `test-node` and tests start their nodes. Their data is worthless, so a cluster on
/// empty disks grants at once. It is no key, because a configuration outlives the first start.
pub(crate) const DISPOSABLE_VAR: &str = "LEASEHOLD_DISPOSABLE";

/// A checked configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Settings on which every node of the cluster must agree.
    pub cluster: Cluster,
    /// Settings of this process alone.
    pub process: Process,
    /// The values as they were given.
    pub(crate) source: Settings,
}

/// Settings that are equal on every node. For meanings, ranges and dependencies see `KEYS` and
/// docs/reference/configuration.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Human-readable name of the cluster.
    pub name: String,
    /// Peer address of every node, including this one; never empty in a checked configuration.
    pub peers: BTreeMap<NodeId, HostPort>,
    /// Number of shards.
    pub shards: u32,
    /// The file with the cluster secret; `None` only for a single node.
    pub secret_file: Option<PathBuf>,
    /// The permissions file; `None` if every client may do everything.
    pub permissions: Option<PathBuf>,
    /// Time between heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum election timeout, in milliseconds.
    pub election_min_ms: u64,
    /// Maximum election timeout, in milliseconds.
    pub election_max_ms: u64,
    /// Whether a leader hands over by itself, to a faster or preferred node.
    pub auto_transfer: bool,
    /// Whether a node that has lost its data replaces itself.
    pub rejoin: bool,
    /// `ephemeral`.
    pub ephemeral: bool,
    /// Longest TTL that a client may ask for, in seconds.
    pub ttl_max_s: u64,
    /// Value above which tokens start at the cluster's birth; 0 for none.
    pub token_floor: u64,
    /// Where periodic backups are kept; `None` if there are none.
    pub backup_to: Option<Folder>,
    /// Time between two periodic backups, in seconds.
    pub backup_every_s: u64,
    /// Number of periodic backups that are kept.
    pub backup_keep: usize,
    /// The keys that have a record and metrics.
    pub audit_prefixes: Prefixes,
    /// Further keys that have only a record.
    pub record_prefixes: Prefixes,
}

impl Cluster {
    /// Returns the longest TTL that a client may ask for, in milliseconds.
    pub fn ttl_ms_max(&self) -> u32 {
        u32::try_from(self.ttl_max_s * 1_000).unwrap_or(u32::MAX)
    }
}

/// Settings of one process. For meanings, ranges and dependencies see `KEYS` and
/// docs/reference/configuration.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// This node's id.
    pub node_id: NodeId,
    /// Whether this node waits until an existing cluster admits it, instead of founding one.
    pub join: bool,
    /// This node's zone; empty if it has none.
    pub zone: String,
    /// How much this node is preferred as a leader.
    pub leader_priority: u32,
    /// The data directory.
    pub data_dir: PathBuf,
    /// See `Config::keep_dir`.
    pub keep_dir: Option<PathBuf>,
    /// Address on which clients connect.
    pub client_listen: SocketAddr,
    /// See `Config::client_advertise`.
    client_advertise: Option<HostPort>,
    /// Address on which peers connect.
    pub peer_listen: SocketAddr,
    /// See `Config::peer_advertise`.
    peer_advertise: Option<HostPort>,
    /// Address of the HTTP endpoints for operators; `None` if there are none.
    pub admin_listen: Option<SocketAddr>,
    /// See `Config::previous_secret`.
    pub(crate) previous_secret_file: Option<PathBuf>,
    /// The file with an access token that is always an administrator's.
    pub(crate) rescue_token_file: Option<PathBuf>,
    /// See `Config::tls_mode`.
    tls: Option<Mode>,
    pub(crate) tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_crl: Option<PathBuf>,
    /// Whether the node may listen for unencrypted connections from other machines.
    pub insecure: bool,
    /// Whether the key `rollback-to` is set.
    pub keeps_old_rules: bool,
    /// Number of executors.
    pub cores: u32,
    /// Whether each executor is bound to a CPU.
    pub pin_cores: bool,
    /// Whether executors poll instead of sleeping.
    pub poll: bool,
    /// Whether syncs of the log may overlap.
    pub overlap_syncs: bool,
    /// What the executors use; `None` for `io_uring` where it works, and epoll elsewhere.
    pub io: Option<Io>,
    /// Size of a WAL segment, in MiB.
    pub wal_segment_mib: u64,
    /// Number of applied entries between two snapshots of a shard.
    pub snapshot_entries: u64,
    /// See `Config::snapshot_keep_entries`.
    snapshot_keep_entries: Option<u64>,
    /// Size of a shard's state from which the node refuses to add to it, in MiB; `None` for its share
    /// of the node's memory.
    pub state_max_mib: Option<u64>,
    /// Maximum number of client connections.
    pub client_connections_max: usize,
    /// Longest time that an executor may make no progress, in milliseconds.
    pub watchdog_ms: u64,
    /// Log level or filter.
    pub log_level: String,
    /// The part of `log-level` that names nothing known, if any.
    log_level_doubt: Option<String>,
    /// Log format.
    pub log_format: LogFormat,
}

/// One problem in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key concerned.
    pub key: String,
    /// What is wrong, and the rule that applies.
    pub what: String,
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.what)
    }
}

/// Why a configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("config file {}: {why}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// The file is not TOML.
    #[error("config file {} is not TOML: {why}", path.display())]
    NotToml {
        /// The file.
        path: PathBuf,
        /// The line, and what is wrong in it.
        why: String,
    },
    /// All problems with the values, one per line.
    #[error("the configuration has {} problem(s):{}", .0.len(), lines(.0))]
    Problems(Vec<Problem>),
}

fn lines(problems: &[Problem]) -> String {
    let shown = show::problems(problems.iter().map(ToString::to_string));
    shown.iter().fold(String::new(), |text, problem| text + "\n  " + problem)
}

impl Config {
    /// Parses and checks settings, and derives the values that depend on other keys. Reads the files
    /// with the secret and the keys for TLS to check them; touches nothing else.
    pub fn resolve(settings: &Settings) -> Result<Self, ConfigError> {
        let (config, problems) = Self::examine(settings)?;
        if problems.is_empty() { Ok(config) } else { Err(ConfigError::Problems(problems)) }
    }

    /// Like `resolve`, but fails only if a value cannot be parsed, and returns all other problems.
    /// For `doctor`: no node may start with them.
    pub(crate) fn examine(settings: &Settings) -> Result<(Self, Vec<Problem>), ConfigError> {
        let mut problems = settings.problems.clone();
        let mut config = Self::blank();
        for key in KEYS {
            let given = settings.values.get(key.name);
            let text = match (given, key.fallback) {
                (Some(given), _) => given.text.as_str(),
                (None, Fallback::Value(value)) => value,
                (None, Fallback::Unset(_)) => continue,
                // It was given, with the wrong type.
                (None, _) if settings.problems.iter().any(|known| known.key == key.name) => {
                    continue;
                }
                (None, Fallback::Required) => {
                    let what = "required, but not given".to_owned();
                    problems.push(Problem { key: key.name.to_owned(), what });
                    continue;
                }
            };
            if let Err(what) = (key.put)(&mut config, text) {
                let origin = given.map_or("its default", |given| given.origin.as_str());
                let what = format!("{what} (from {origin})");
                problems.push(Problem { key: key.name.to_owned(), what });
            }
        }
        let is_wrong = |key| problems.iter().any(|problem| problem.key == key);
        if !settings.values.contains_key("node-id")
            && !is_wrong("node-id")
            && let Err(what) = config.identify_by(&host_name::own())
        {
            problems.push(Problem { key: "node-id".to_owned(), what });
        }
        // Relations are checked only if all values could be parsed, so that one error does not
        // cause others.
        if !problems.is_empty() {
            return Err(ConfigError::Problems(problems));
        }
        config.complete();
        config.source = settings.clone();
        let problems = config.check();
        Ok((config, problems))
    }

    /// Checks the settings of a node that founds a cluster, whatever `join` says.
    pub fn check_founder(&self) -> Result<(), ConfigError> {
        let mut founder = self.clone();
        founder.process.join = false;
        let problems = founder.check();
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Problems(problems)) }
    }

    /// Returns whether the data of an empty node is certain to be gone, and the node can do without it.
    pub fn is_ephemeral(&self) -> bool {
        let vanishes =
            || self.cluster.ephemeral || crate::disk::segment::is_in_memory(&self.process.data_dir);
        self.cluster.rejoin && self.process.keep_dir.is_some() && vanishes()
    }

    /// Returns the address advertised to clients and other nodes.
    pub fn client_advertise(&self) -> HostPort {
        let process = &self.process;
        process.client_advertise.clone().unwrap_or_else(|| process.client_listen.into())
    }

    /// Returns the address advertised to peers.
    pub fn peer_advertise(&self) -> HostPort {
        let process = &self.process;
        let listed = || self.cluster.peers.get(&process.node_id).cloned();
        process.peer_advertise.clone().or_else(listed).unwrap_or_else(|| process.peer_listen.into())
    }

    /// Returns the directory of the files that should outlive the log.
    pub fn keep_dir(&self) -> &Path {
        self.process.keep_dir.as_deref().unwrap_or(&self.process.data_dir)
    }

    /// Returns how many log entries are kept although a snapshot covers them.
    pub fn snapshot_keep_entries(&self) -> u64 {
        let process = &self.process;
        process.snapshot_keep_entries.unwrap_or(2 * process.snapshot_entries)
    }

    /// Returns the cluster secret; `None` for a single node without one, which then admits no peer.
    pub fn secret(&self) -> Result<Option<Vec<u8>>, ConfigError> {
        let read = self.cluster.secret_file.as_deref().map(check::read_secret).transpose();
        read.map_err(|what| {
            ConfigError::Problems(vec![Problem { key: "secret-file".to_owned(), what }])
        })
    }

    /// Returns the cluster secret that is being replaced, if any.
    pub fn previous_secret(&self) -> Result<Option<Vec<u8>>, ConfigError> {
        let read = self.process.previous_secret_file.as_deref().map(check::read_secret).transpose();
        read.map_err(|what| {
            ConfigError::Problems(vec![Problem { key: "previous-secret-file".to_owned(), what }])
        })
    }

    /// Returns whether connections are encrypted.
    pub fn tls_mode(&self) -> Mode {
        let has_certificate = self.process.tls_cert.is_some();
        self.process.tls.unwrap_or(if has_certificate { Mode::On } else { Mode::Off })
    }

    /// Reads the keys for TLS; `None` if it is off.
    pub fn tls(&self) -> Result<Option<Tls>, ConfigError> {
        self.read_tls().map_err(ConfigError::Problems)
    }

    fn read_tls(&self) -> Result<Option<Tls>, Vec<Problem>> {
        let mode = self.tls_mode();
        if mode == Mode::Off {
            return Ok(None);
        }
        let Process { tls_ca, tls_cert, tls_key, .. } = &self.process;
        let given = [("tls-ca", tls_ca), ("tls-cert", tls_cert), ("tls-key", tls_key)];
        let missing = given.iter().filter(|(_, path)| path.is_none()).map(|(key, _)| {
            let what = "required if connections are to be encrypted".to_owned();
            Problem { key: (*key).to_owned(), what }
        });
        let missing: Vec<_> = missing.collect();
        if !missing.is_empty() {
            return Err(missing);
        }
        let [ca, cert, key] = given.map(|(_, path)| path.clone().unwrap_or_default());
        let crl = self.process.tls_crl.clone();
        let (files, optional) = (Files { ca, cert, key, crl }, mode == Mode::Optional);
        let tls = Tls::open(&files, &self.cluster.name, optional).map(Some);
        let problem = |error: CredentialsError| Problem { key: error.key.into(), what: error.what };
        tls.map_err(|errors| errors.into_iter().map(problem).collect())
    }

    /// Returns the files that a node reads besides its configuration.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let (Cluster { secret_file, permissions, .. }, process) = (&self.cluster, &self.process);
        let files =
            [secret_file, permissions, &process.tls_ca, &process.tls_cert, &process.tls_key];
        files
            .into_iter()
            .chain([&process.previous_secret_file, &process.rescue_token_file, &process.tls_crl])
            .filter_map(Option::as_deref)
    }

    /// Reads the permissions file, and the rescue token.
    pub fn access(&self) -> Result<Access, ConfigError> {
        let wrong =
            |key: &str, what| ConfigError::Problems(vec![Problem { key: key.into(), what }]);
        let access = Access::open(self.cluster.permissions.as_deref());
        let access = access.map_err(|what| wrong("permissions", what))?;
        if let Some(path) = &self.process.rescue_token_file {
            let admitted = check::read_secret(path).and_then(|token| access.admit_rescuer(&token));
            admitted.map_err(|what| wrong("rescue-token-file", what))?;
        }
        Ok(access)
    }

    /// Returns the initial values for `resolve`, which replaces every field whose key is given or
    /// has a default.
    fn blank() -> Self {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        Self {
            cluster: Cluster {
                name: String::new(),
                peers: BTreeMap::new(),
                shards: 0,
                secret_file: None,
                permissions: None,
                heartbeat_ms: 0,
                election_min_ms: 0,
                election_max_ms: 0,
                auto_transfer: false,
                rejoin: false,
                ephemeral: false,
                ttl_max_s: 0,
                token_floor: 0,
                backup_to: None,
                backup_every_s: 0,
                backup_keep: 0,
                audit_prefixes: Prefixes::default(),
                record_prefixes: Prefixes::default(),
            },
            process: Process {
                node_id: NodeId(0),
                join: false,
                zone: String::new(),
                leader_priority: 0,
                data_dir: PathBuf::new(),
                keep_dir: None,
                client_listen: nowhere,
                client_advertise: None,
                peer_listen: nowhere,
                peer_advertise: None,
                admin_listen: None,
                previous_secret_file: None,
                rescue_token_file: None,
                tls: None,
                tls_ca: None,
                tls_cert: None,
                tls_key: None,
                tls_crl: None,
                insecure: false,
                keeps_old_rules: false,
                cores: 0,
                pin_cores: false,
                poll: false,
                overlap_syncs: false,
                io: None,
                wal_segment_mib: 0,
                snapshot_entries: 0,
                snapshot_keep_entries: None,
                state_max_mib: None,
                client_connections_max: 0,
                watchdog_ms: 0,
                log_level: String::new(),
                log_level_doubt: None,
                log_format: LogFormat::Text,
            },
            source: Settings::new(),
        }
    }

    fn complete(&mut self) {
        if self.cluster.peers.is_empty() {
            let own = self.peer_advertise();
            self.cluster.peers.insert(self.process.node_id, own);
        }
    }
}
