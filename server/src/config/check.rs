//! Checks of relations between values; each problem names the rule that it breaks.

use std::fmt::Display;
use std::io::ErrorKind::PermissionDenied;
use std::net::SocketAddr;
use std::path::Path;

use leasehold_backup::Folder;
use leasehold_input::{file, secret, show};
use leasehold_protocol::limits::MEMBERS_MAX;
use leasehold_protocol::limits::TTL_MS_MIN;
use leasehold_protocol::member::SEATS;

use super::{BIRTH_FILE, Cluster, Config, ConfigError, Problem};
use crate::tls::{Mode, check_private};

/// Allowed length of a cluster secret in bytes, without trailing whitespace.
const SECRET_LEN: std::ops::RangeInclusive<usize> = 16..=1024;
/// A secret with fewer different bytes than this is a pattern and not a secret.
const SECRET_DIFFERENT_MIN: usize = 8;

impl Config {
    /// Returns every problem with values that are each well-formed on their own.
    pub(super) fn check(&self) -> Vec<Problem> {
        let mut problems = Problems(Vec::new());
        self.check_timings(&mut problems);
        self.check_members(&mut problems);
        self.check_addresses(&mut problems);
        self.check_security(&mut problems);
        self.check_process(&mut problems);
        self.check_backups(&mut problems);
        if let Err(ConfigError::Problems(found)) = self.access().map(|_| ()) {
            problems.0.extend(found);
        }
        problems.0
    }

    /// Returns one sentence for each setting that is allowed but probably not intended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.cluster.rejoin && self.cluster.peers.len() < 3 {
            warnings.push(
                "rejoin: it takes three members for a majority to outlive the loss of one"
                    .to_owned(),
            );
        }
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let cores = self.process.cores;
        if cores as usize > cpus {
            warnings.push(format!("cores: {cores} executors share {cpus} CPUs"));
        }
        if cores > self.cluster.shards {
            let shards = self.cluster.shards;
            warnings.push(format!("cores: only {shards} of {cores} executors have a shard"));
        }
        let (max, failover) = (self.cluster.election_max_ms, 2 * self.cluster.election_max_ms);
        if failover > u64::from(TTL_MS_MIN) {
            warnings.push(format!(
                "election-max-ms: with {max} a change of leader takes up to {failover} ms, so \
                 leases with a shorter TTL are refused"
            ));
        }
        if let Some((key, address)) = self.exposed() {
            warnings.push(format!(
                "insecure: whoever reaches {key} ({address}) can use it without encryption, and those \
                 between can read and change everything"
            ));
        }
        if let Some(address) = self.unrestricted() {
            warnings.push(format!(
                "permissions: without them every client that {address} accepts may do everything"
            ));
        }
        if self.process.previous_secret_file.is_some() {
            warnings.push(
                "previous-secret-file: the old secret is still accepted; once every node has the \
                 new one, finish the replacement (docs/operate/certificates.md#replace-the-cluster-secret)"
                    .to_owned(),
            );
        }
        // No error: the directory may be mounted later, and locks are more important.
        if let Some(Folder::Directory(path)) = &self.cluster.backup_to
            && !path.is_dir()
        {
            let path = path.display();
            warnings.push(format!(
                "backup-to: {path} is no directory; until it is, there are no backups"
            ));
        }
        if let Some(problem) = self.cluster.backup_to.as_ref().and_then(Folder::store_problem) {
            warnings.push(format!("backup-to: {problem}; no backups can be made"));
        }
        if self.process.tls_crl.is_some()
            && let Ok(Some(tls)) = self.read_tls()
        {
            warnings.extend(tls.warnings());
        }
        warnings.extend(self.doubts().iter().map(|doubt| show::brief(doubt)));
        warnings
    }

    /// Returns what was probably typed or saved otherwise than it was meant.
    fn doubts(&self) -> Vec<String> {
        let (process, mut doubts) = (&self.process, Vec::new());
        if let Some(part) = &process.log_level_doubt {
            doubts.push(format!(
                "log-level: \"{part}\" is neither a level (off, error, warn, info, debug, trace) nor \
                 a part of the server; the filter in use is \"{}\"",
                process.log_level
            ));
        }
        if file::looks_unexpanded(&process.data_dir) {
            let place = std::path::absolute(&process.data_dir).unwrap_or_default();
            doubts.push(format!(
                "data-dir: \"{}\" is taken literally, so the data is in \"{}\"; better give an \
                 absolute path",
                process.data_dir.display(),
                place.display()
            ));
        }
        // Opening a named pipe once more would wait for a writer.
        let path = self.cluster.secret_file.as_deref().filter(|path| path.is_file());
        if let Some(doubt) = path.and_then(|path| secret::doubt(&secret::read(path).ok()?)) {
            doubts.push(format!(
                "secret-file: the file {doubt}; every node and operator needs the very same bytes"
            ));
        }
        doubts
    }

    fn check_timings(&self, problems: &mut Problems) {
        let cluster = &self.cluster;
        let (heartbeat, min, max) =
            (cluster.heartbeat_ms, cluster.election_min_ms, cluster.election_max_ms);
        problems.unless(heartbeat * 3 <= min, "heartbeat-ms", || {
            format!("{heartbeat} must be at most a third of election-min-ms ({min})")
        });
        problems.unless(min < max, "election-min-ms", || {
            format!("{min} must be below election-max-ms ({max})")
        });
        let (keep, every) = (self.snapshot_keep_entries(), self.process.snapshot_entries);
        problems.unless(keep >= 2 * every, "snapshot-keep-entries", || {
            format!("{keep} must be at least twice snapshot-entries ({every})")
        });
        let watchdog = self.process.watchdog_ms;
        problems.unless(watchdog > 2 * max, "watchdog-ms", || {
            format!("{watchdog} must be more than twice election-max-ms ({max})")
        });
    }

    fn check_members(&self, problems: &mut Problems) {
        let peers = &self.cluster.peers;
        let join = self.process.join;
        // A directory that this user may not enter can be a member's. No node starts on it anyway.
        let is_member = self.process.data_dir.join(BIRTH_FILE).try_exists();
        let is_member = is_member.unwrap_or_else(|error| error.kind() == PermissionDenied);
        problems.unless(is_member || !join || peers.len() > 1, "join", || {
            "peers names no other node that could admit this one".to_owned()
        });
        let is_member = is_member || self.keep_dir().join(super::HERITAGE_FILE).exists();
        self.check_rejoin(is_member || join, problems);
        let may_join = join || self.cluster.rejoin;
        problems.unless(is_member || may_join || matches!(peers.len(), 1 | 3 | 5), "peers", || {
            format!(
                "{} nodes; a cluster has 1, 3 or 5 when it is founded, and data-dir belongs to none \
                 yet. To add this node to a running cluster, set join = true",
                peers.len()
            )
        });
        let node = self.process.node_id;
        problems.unless(peers.contains_key(&node), "node-id", || {
            let ids: Vec<_> = peers.keys().map(ToString::to_string).collect();
            format!(
                "{node} is not among the nodes of peers ({}); a node must list itself",
                ids.join(", ")
            )
        });
        match &self.cluster.secret_file {
            None => problems.unless(peers.len() == 1, "secret-file", || {
                "required if peers names other nodes; `leaseholdd cert secret` makes it".to_owned()
            }),
            Some(path) => {
                if let Err(what) = read_secret(path) {
                    problems.push("secret-file", what);
                }
            }
        }
        if let Some(path) = &self.process.previous_secret_file {
            if self.cluster.secret_file.is_none() {
                problems.push("previous-secret-file", "needs secret-file".to_owned());
            } else if let Err(what) = read_secret(path) {
                problems.push("previous-secret-file", what);
            }
        }
    }

    fn check_rejoin(&self, has_cluster: bool, problems: &mut Problems) {
        problems.unless(!self.cluster.ephemeral || self.is_ephemeral(), "ephemeral", || {
            "needs rejoin and keep-dir".to_owned()
        });
        let Self { cluster: Cluster { peers, rejoin: true, .. }, .. } = self else {
            return;
        };
        problems.unless(has_cluster || peers.len() <= MEMBERS_MAX, "peers", || {
            format!("{} nodes; a cluster has at most {MEMBERS_MAX}", peers.len())
        });
        problems.unless(peers.keys().all(|node| node.0 < SEATS), "rejoin", || {
            format!(
                "needs ids below {SEATS} in peers; a node that has rejoined keeps its configured id"
            )
        });
    }

    fn check_addresses(&self, problems: &mut Problems) {
        let process = &self.process;
        let advertise = self.client_advertise();
        problems.unless(!advertise.is_unspecified(), "client-advertise", || {
            format!("{advertise} is no address to connect to; give client-advertise")
        });
        let advertise = self.peer_advertise();
        problems.unless(!advertise.is_unspecified(), "peer-advertise", || {
            format!("{advertise} is no address to connect to; give peer-advertise or peers")
        });
        let mut listens =
            vec![("client-listen", process.client_listen), ("peer-listen", process.peer_listen)];
        listens.extend(process.admin_listen.map(|admin| ("admin-listen", admin)));
        for (index, (key, address)) in listens.iter().enumerate() {
            for (other_key, other) in &listens[..index] {
                problems.unless(!collide(*address, *other), key, || {
                    format!("{address} collides with {other_key} ({other})")
                });
            }
        }
    }

    /// Returns the first port on which other machines can connect without encryption.
    fn exposed(&self) -> Option<(&'static str, SocketAddr)> {
        let process = &self.process;
        let ports =
            [("client-listen", process.client_listen), ("peer-listen", process.peer_listen)];
        let is_open = |(_, address): &(&str, SocketAddr)| !address.ip().is_loopback();
        ports.into_iter().find(is_open).filter(|_| self.tls_mode() != Mode::On)
    }

    /// Returns the client port if clients on other machines may do everything.
    fn unrestricted(&self) -> Option<SocketAddr> {
        let address = self.process.client_listen;
        (!address.ip().is_loopback() && self.cluster.permissions.is_none()).then_some(address)
    }

    fn check_security(&self, problems: &mut Problems) {
        if let Err(found) = self.read_tls() {
            problems.0.extend(found);
        }
        if let Some((key, address)) = self.exposed().filter(|_| !self.process.insecure) {
            let what = format!(
                "other machines can reach {address}, and connections are not encrypted. Either give \
                 tls-ca, tls-cert and tls-key (`leaseholdd cert` makes the files), or listen on \
                 127.0.0.1 only, or accept the risk with insecure = true"
            );
            problems.push(key, what);
        }
        if let Some(address) = self.unrestricted().filter(|_| !self.process.insecure) {
            let what = format!(
                "clients on other machines can reach {address}, and each may do everything. Either name \
                 a permissions file (docs/operate/access.md shows one), or let client-listen be on 127.0.0.1 \
                 only, or accept the risk with insecure = true"
            );
            problems.push("permissions", what);
        }
    }

    fn check_process(&self, problems: &mut Problems) {
        let process = &self.process;
        let dir = &process.data_dir;
        problems.unless(!dir.exists() || dir.is_dir(), "data-dir", || {
            format!("{} is not a directory", dir.display())
        });
        if let Some(keep) = &process.keep_dir {
            let absolute = |path: &Path| std::path::absolute(path).unwrap_or_default();
            problems.unless(!absolute(keep).starts_with(absolute(dir)), "keep-dir", || {
                format!("{} is inside data-dir, and would be lost with it", keep.display())
            });
        }
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let cores = process.cores as usize;
        problems.unless(!process.pin_cores || cores <= cpus, "pin-cores", || {
            format!("{cores} cores cannot be bound to {cpus} CPUs")
        });
    }

    fn check_backups(&self, problems: &mut Problems) {
        let Some(Folder::Directory(path)) = &self.cluster.backup_to else { return };
        let data_dir = &self.process.data_dir;
        problems.unless(!path.starts_with(data_dir), "backup-to", || {
            let (path, data_dir) = (path.display(), data_dir.display());
            format!("{path} is in data-dir ({data_dir}): what destroys one destroys the other")
        });
    }
}

/// Reads a cluster secret, without trailing whitespace. Refuses one that could be guessed, and a file
/// that everybody can read.
pub(crate) fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    let wrong = |what: &dyn Display| format!("{}: {what}", path.display());
    check_private(path).map_err(|error| wrong(&error))?;
    let secret = secret::read(path).map_err(|error| wrong(&error))?;
    let different = (0..=u8::MAX).filter(|byte| secret.contains(byte)).count();
    if SECRET_LEN.contains(&secret.len()) && different >= SECRET_DIFFERENT_MIN {
        return Ok(secret);
    }
    let (low, high, found) = (SECRET_LEN.start(), SECRET_LEN.end(), secret.len());
    Err(wrong(&format_args!(
        "{found} bytes, {different} of them different, but a secret has {low}..={high}, at least \
         {SECRET_DIFFERENT_MIN} of them different; `leaseholdd cert secret` makes a good one"
    )))
}

fn collide(a: SocketAddr, b: SocketAddr) -> bool {
    let overlap = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
    overlap && a.port() == b.port()
}

struct Problems(Vec<Problem>);

impl Problems {
    fn push(&mut self, key: &str, what: String) {
        self.0.push(Problem { key: key.to_owned(), what });
    }

    fn unless(&mut self, right: bool, key: &str, what: impl FnOnce() -> String) {
        if !right {
            self.push(key, what());
        }
    }
}
