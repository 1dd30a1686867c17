//! Creates a new cluster in place of a lost one (docs/operate/restore.md): from a backup or, if the
//! majority is lost, by force from the disk of one node.
//!
//! Both determine how far the old cluster's counters had advanced. They store what the new
//! cluster's birth takes over in a fresh data directory, that of its lowest node. Besides the
//! access policy and the limits of semaphores, nothing else is taken over: leases, holds and queues end. Nothing is written before everything that can be
//! checked has been checked, and the old cluster's files are never changed.

mod salvage;
mod survivor;

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_core::backup::{Contents, Inspector, Unsound};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::limits::TTL_MS_MAX;
use leasehold_protocol::shard::KEY_HASH;

pub use self::salvage::Salvage;
pub use self::survivor::read_shards;
use crate::config::{Config, ConfigError};
use crate::env::Clock as _;
use crate::exit::Exit;
use crate::identity::{
    DataDir, DataDirError, Exhausted, Heritage, PendingRestore, RESTORE_WAIT_MS, RestorePlan,
    RestoredLimits, STATEMENT_LASTS, build_unix_ms, is_ahead, load_policy, quarantine_ms,
    store_policy,
};
use crate::policy::Enforcer;
use crate::rt::clock::OsClock;

/// Number of bytes of a backup that are read at once.
const READ_LEN: usize = 256 * 1024;

/// The source of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A backup file.
    Backup(PathBuf),
    /// The data directory of a node whose cluster lost its majority.
    Survivor(PathBuf),
}

/// The restore that the command line requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Where to restore from.
    pub source: Source,
    /// How long the old cluster has answered no request, as stated by the operator.
    pub silent_for: Duration,
    /// The longest TTL that any client of the old cluster has used, as stated by the operator.
    pub longest_ttl: Option<Duration>,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The backup.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The backup cannot be written.
    #[error("{}: {source}", path.display())]
    Write {
        /// The backup.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The backup is damaged.
    #[error("{}: {source}", path.display())]
    Unsound {
        /// The backup.
        path: PathBuf,
        /// What is wrong with it.
        source: Unsound,
    },
    /// The backup was made with another key hash, which this build does not know.
    #[error("{}: it is of a cluster with key hash {found}; this build knows {KEY_HASH}", path.display())]
    KeyHash {
        /// The backup.
        path: PathBuf,
        /// The backup's key hash.
        found: u8,
    },
    /// The configured node is not the one that founds its cluster.
    #[error(
        "node {own} is not the lowest of its cluster: restore on node {lowest}, and start the \
         others with empty data directories"
    )]
    NotLowest {
        /// The configured node.
        own: NodeId,
        /// The node to restore on.
        lowest: NodeId,
    },
    /// With this configuration no cluster can be founded.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A counter has reached its end.
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
    /// The old cluster had a session with a longer TTL than stated.
    #[error(
        "--longest-ttl {}s is too short: the old cluster has a lease with a TTL of {}s",
        stated_ms / 1000,
        found_ms.div_ceil(1000)
    )]
    LongerTtl {
        /// What the operator stated, in milliseconds.
        stated_ms: u32,
        /// The longest TTL found, in milliseconds.
        found_ms: u32,
    },
    /// The wall clock is behind the build's date.
    #[error(
        "the wall clock ({wall_ms} ms since 1970) is behind this build's date ({build_ms} ms): set it"
    )]
    Clock {
        /// The wall clock, in Unix milliseconds.
        wall_ms: u64,
        /// The build's date, in Unix milliseconds.
        build_ms: u64,
    },
    /// The survivor's files cannot be used.
    #[error(
        "{}: shard {shard}: {reason}. Keep this directory as it is. Salvage another node that has its \
         data, or else restore your newest backup: docs/operate/restore.md",
        path.display()
    )]
    Survivor {
        /// The survivor's data directory.
        path: PathBuf,
        /// The shard, or the core that holds it.
        shard: String,
        /// The reason.
        reason: String,
    },
    /// A data directory cannot be read or created.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl RestoreError {
    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Read { .. }
            | Self::Write { .. }
            | Self::Unsound { .. }
            | Self::KeyHash { .. }
            | Self::Exhausted(_) => Exit::BackupUnusable,
            Self::NotLowest { .. } | Self::Config(_) | Self::LongerTtl { .. } => Exit::Usage,
            Self::Clock { .. } => Exit::Clock,
            Self::Survivor { .. } => Exit::DataDirUnusable,
            Self::DataDir(error) => error.exit(),
        }
    }
}

/// Restores, and prints what was done and what to do next.
pub fn run(request: &Request, config: &Config) -> Result<(), RestoreError> {
    check_node(config)?;
    // Checked before a long backup is read, and again when the directory is created.
    DataDir::check_empty(&config.process.data_dir)?;
    let old = match &request.source {
        Source::Backup(path) => read_backup(path)?,
        Source::Survivor(path) => {
            eprint!("{}", loud(path));
            survivor::read(path)?
        }
    };
    let wall_ms = OsClock.wall_ms();
    let build_ms = build_unix_ms();
    if wall_ms < build_ms {
        return Err(RestoreError::Clock { wall_ms, build_ms });
    }
    let silent_ms = u64::try_from(request.silent_for.as_millis()).unwrap_or(u64::MAX);
    let kept_policy = config
        .process
        .keep_dir
        .as_deref()
        .map(load_policy)
        .transpose()
        .map_err(DataDirError::from)?
        .flatten();
    let edition = |bytes: Option<&[u8]>| bytes.map(Enforcer::edition_of).unwrap_or_default();
    let stored = DataDir::heritage_before(config)?.as_of(wall_ms, build_ms);
    let kept = Heritage { policy: edition(kept_policy.as_deref()), restore: None, ..stored };
    let ttl_ms = longest_ttl_ms(request, &old, &kept, config.cluster.ttl_ms_max())?;
    let least_ms = if old.limits.is_empty() { 0 } else { RESTORE_WAIT_MS };
    let wait_ms = quarantine_ms(ttl_ms, silent_ms).max(least_ms);
    let is_stated = request.longest_ttl.is_some() || silent_ms > 0;
    let restore = PendingRestore {
        plan: RestorePlan::new(&old, wall_ms, config.cluster.token_floor, wait_ms)?,
        ttl_ms: if is_stated { PendingRestore::VOUCHED } else { ttl_ms },
    };
    let policy = old
        .policy
        .as_ref()
        .filter(|_| config.cluster.permissions.is_some())
        .map(|it| &it.bytes[..]);
    let mut restored = Heritage::of_restore(restore, edition(policy));
    // If the statement expires, no founder's settings would tell of this TTL.
    if is_stated && ttl_ms > config.cluster.ttl_ms_max() {
        restored.ttl_ms = ttl_ms;
    }
    let heritage = kept.merge([&restored]);
    let is_kept_newer = heritage.policy != edition(policy);
    let newest_policy = if is_kept_newer { kept_policy.as_deref() } else { policy };
    let plan = store(config, &heritage, newest_policy, &old)?;
    print!("{}", report(&old, &plan, config));
    if wait_ms > 0 && request.longest_ttl.is_none() {
        print!("{ADVICE}");
    }
    match (old.policy.as_ref().map(|policy| policy.edition), policy) {
        _ if is_kept_newer => println!(
            "the later edition {} of the access policy is taken from keep-dir",
            heritage.policy.number
        ),
        (Some(edition), Some(_)) => println!("edition {edition} of the access policy is restored"),
        (Some(edition), None) => println!(
            "edition {edition} of the access policy is NOT restored, because `permissions` is not set"
        ),
        (None, _) if config.cluster.permissions.is_some() => {
            println!("no access policy is restored, so the nodes' own files apply");
        }
        (None, _) => {}
    }
    let is_remembered = config.process.keep_dir.is_some();
    if !is_remembered && is_ahead(plan.token_floor, wall_ms, config.cluster.token_floor) {
        println!(
            "the backup is ahead of this machine's clock, and so are the new tokens. They would fall if all data \
             were lost again, so the cluster starts only with this line in every node's configuration:\n  token-floor = {}",
            plan.token_floor
        );
    }
    if is_stated {
        let minutes = STATEMENT_LASTS.as_secs() / 60;
        println!("the shorter quarantine applies only if the nodes start within {minutes} minutes");
    }
    println!("next: start this node, and the others with empty data directories");
    if config.cluster.permissions.is_some() {
        println!(
            "then: run `leaseholdd reopen --dir DIR`, which brings back the revocations that DIR knows; until \
             then, the cluster grants nothing. If you have used `leasehold policy apply` since the backup, \
             apply that policy again first"
        );
    }
    Ok(())
}

/// Writes to `keep-dir` too, because the data directory may not last until the start.
fn store(
    config: &Config,
    heritage: &Heritage,
    policy: Option<&[u8]>,
    old: &Contents,
) -> Result<RestorePlan, DataDirError> {
    let (token_floor, restored) = heritage.terms(None);
    let plan = RestorePlan { token_floor, restored };
    let limits = RestoredLimits { from: old.header.cluster, limits: old.limits.clone() };
    let dir = DataDir::create_restored(config, &plan, policy, &limits)?;
    heritage.store(dir.keep_dir())?;
    policy.map(|policy| store_policy(dir.keep_dir(), policy)).transpose()?;
    Ok(plan)
}

/// Lets a majority of empty nodes bootstrap a cluster. Returns what to print.
pub fn bootstrap(config: &Config) -> Result<String, String> {
    let dir = DataDir::check(config).map_err(|error| error.to_string())?;
    let path = config.process.data_dir.display();
    if dir.has_cluster {
        return Err(format!("{path} has the data of a cluster; run this on an empty node"));
    }
    if dir.disk == leasehold_protocol::ids::DiskId::UNKNOWN {
        return Err(format!("no node uses {path}; start the node first"));
    }
    if config.process.keep_dir.is_none() {
        let text = "without keep-dir, nothing would keep the old cluster from coming back with its volumes; \
                    restore a backup instead, or one from `leaseholdd salvage`: docs/operate/restore.md";
        return Err(text.to_owned());
    }
    DataDir::give_consent(config).map_err(|error| error.to_string())?;
    Ok(format!(
        "for {} minutes, a majority of empty nodes may start the next cluster, unless the old one works; \
         follow that with `leasehold status`\n",
        STATEMENT_LASTS.as_secs() / 60
    ))
}

/// Returns the longest TTL on which a client of the old cluster may rely. What is restored may be
/// older than some sessions, so only the operator can know of a shorter one than was allowed.
fn longest_ttl_ms(
    request: &Request,
    old: &Contents,
    kept: &Heritage,
    configured_ms: u32,
) -> Result<u32, RestoreError> {
    let ttl_ms_max = configured_ms.max(kept.ttl_ms).max(kept.quarantine().wait_ms);
    // `keep-dir` knows what that cluster has allowed. A longer lease was only a minimum hold.
    let is_known = kept.cluster == old.header.cluster
        || kept.ancestors.iter().any(|it| it.0 == old.header.cluster);
    let found_ms = found_ttl_ms(old).min(if is_known { ttl_ms_max } else { u32::MAX });
    let Some(stated) = request.longest_ttl else { return Ok(ttl_ms_max.max(found_ms)) };
    let stated_ms = u32::try_from(stated.as_millis()).unwrap_or(u32::MAX).min(TTL_MS_MAX);
    if found_ms > stated_ms {
        return Err(RestoreError::LongerTtl { stated_ms, found_ms });
    }
    Ok(stated_ms)
}

fn found_ttl_ms(old: &Contents) -> u32 {
    old.shards.iter().map(|shard| shard.ttl_ms_max).max().unwrap_or(0)
}

fn check_node(config: &Config) -> Result<(), RestoreError> {
    let own = config.process.node_id;
    match config.cluster.peers.keys().next() {
        Some(lowest) if *lowest != own => Err(RestoreError::NotLowest { own, lowest: *lowest }),
        _ => Ok(config.check_founder()?),
    }
}

/// Reads a backup to its end and checks every byte of it.
pub fn read_backup(path: &Path) -> Result<Contents, RestoreError> {
    let read = |source| RestoreError::Read { path: path.to_owned(), source };
    let unsound = |source| RestoreError::Unsound { path: path.to_owned(), source };
    let mut file = File::open(path).map_err(read)?;
    let mut inspector = Inspector::new();
    let mut buffer = vec![0; READ_LEN];
    loop {
        match file.read(&mut buffer).map_err(read)? {
            0 => break,
            len => inspector.feed(&buffer[..len]).map_err(unsound)?,
        }
    }
    let contents = inspector.finish().map_err(unsound)?;
    let found = contents.header.key_hash;
    if found != KEY_HASH {
        return Err(RestoreError::KeyHash { path: path.to_owned(), found });
    }
    Ok(contents)
}

fn loud(path: &Path) -> String {
    format!(
        "FORCED RECOVERY from {} alone.\n\
         Whatever the lost majority decided that this node has not heard of is lost for good.\n\
         Do this only if the other nodes can never come back: started again beside the new\n\
         cluster, they would serve the old one. Their data directories must not be used again.\n",
        path.display()
    )
}

fn report(old: &Contents, plan: &RestorePlan, config: &Config) -> String {
    let mut text = String::new();
    let shards = &old.shards;
    let leases: u64 = shards.iter().map(|shard| shard.about.leases).sum();
    let holds: usize = shards.iter().map(|shard| shard.holds).sum();
    let waiters: usize = shards.iter().map(|shard| shard.waiters).sum();
    let Config { cluster, process, .. } = config;
    let quarantine_s = plan.restored.quarantine_ms.div_ceil(1_000);
    let _ = writeln!(
        text,
        "restored into {}: {} shard(s) of cluster {} become {} of cluster {:?}, under a new id\n\
         leases ended: {leases}, holds: {holds}, waiters: {waiters}\n\
         tokens start above {}",
        process.data_dir.display(),
        old.header.shards,
        old.header.cluster,
        cluster.shards,
        cluster.name,
        plan.token_floor
    );
    if !old.limits.is_empty() {
        let when =
            if process.keeps_old_rules { ", but only once no node has rollback-to" } else { "" };
        let _ = writeln!(text, "{} limit(s) from set-limit are restored{when}", old.limits.len());
    }
    let start = if cluster.permissions.is_some() { "the reopening" } else { "the start" };
    let _ = if quarantine_s == 0 {
        writeln!(
            text,
            "keys are granted at once after {start}: the old cluster has been silent for long enough"
        )
    } else {
        writeln!(
            text,
            "no key is granted for {quarantine_s} s after {start}: until then a client of the old \
             cluster may rely on its hold"
        )
    };
    text
}

/// It names no time, because a backup lacks the sessions that were not open just then.
const ADVICE: &str = "  if you know the longest TTL that clients of the old cluster have used, restore again into \
                      an\n  empty directory with --longest-ttl TIME\n";
