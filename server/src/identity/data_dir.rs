//! The data directory as a whole.
//!
//! ```text
//! DIR            locked (flock) by the process that uses it
//! DIR/pid        that process, for the message of a second one; not trusted
//! DIR/owner      node, disk id, core count, cluster name: final once there is a birth
//! DIR/boot       raised by every start
//! DIR/birth      the record of the cluster's birth that this node promised itself to
//! DIR/restore    what the cluster's birth takes over from an older cluster, if anything
//! DIR/policy     a copy of the cluster's access policy, if it has one
//! DIR/heritage   what a later cluster must know of this one; in `keep-dir` if there is one
//! DIR/kept       an older form of that, which the next heritage replaces
//! DIR/consent    an operator has run `leaseholdd bootstrap`
//! DIR/superseded  a later cluster has replaced this one: the node neither votes nor serves any more
//! DIR/discarded  the directory is being emptied
//! DIR/removed    the node was removed from its cluster: the directory is of no use any more
//! DIR/rolled-back   the directory is an old image: the node takes no part in Raft any more
//! DIR/core-N/    the log and snapshots of core N
//! DIR/core-N.begun   that log was begun
//! ```
//!
//! A missing file does not prove that a directory is new if another file shows that it was used.
//! Above all, a log that was started must still exist: a node that forgot its votes and its entries
//! would undo what it helped to decide, and a single node would issue every token again. The mark
//! lies outside of `core-N`, which may be its own file system. It is made when the log is durable
//! and before the node takes part in anything, so a start that was interrupted before the mark is
//! simply repeated.
//!
//! The lock is the kernel's and ends with the process however it ends, so no file left behind can
//! block a start. It is taken on the directory itself: removing a file does not free it.

mod core_dir;
mod error;
mod files;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use leasehold_protocol::birth::BirthRecord;
use leasehold_protocol::ids::{DiskId, NodeId};

pub use self::core_dir::CoreDir;
use self::core_dir::{begun, free_space};
pub use self::error::DataDirError;
pub use self::files::is_own_entry;
use self::files::{
    BIRTH, CONSENT, DISCARDED, OWNER, PID, REMOVED, RESTORE, ROLLED_BACK, SUPERSEDED, check_owner,
    claim, finish_discarding, load_owner, load_promise, lock, lock_keep_dir, lock_without_writing,
    make, raise_boot, random, refuse_if_used,
};
use super::birth::Promise;
use super::file::{self, FileError, FileKind};
use super::heritage::{Heritage, PendingRestore, STATEMENT_LASTS};
use super::limits::{LIMITS, RestoredLimits};
use super::policy::{POLICY, store_policy};
use super::restore::RestorePlan;
use super::upkeep::Loaded;
use crate::config::Config;
use crate::env::Clock as _;
use crate::rt::clock::OsClock;

/// The files that a restore may leave if it is interrupted before the directory has an owner.
const LEFT_BY_RESTORE: [&str; 8] =
    [PID, RESTORE, "restore.new", POLICY, "policy.new", LIMITS, "limits.new", "owner.new"];

/// The identity of a data directory. It is final once the node belongs to a cluster.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster's name.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// The directory's random identity.
    pub disk: DiskId,
    /// The number of cores.
    pub cores: u32,
}

/// What `DataDir::check` finds in a directory.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The node's id, which is not the configured one after a rejoin.
    pub node: NodeId,
    /// What it remembers of its last cluster.
    pub heritage: Heritage,
    /// The cluster to which it has promised itself.
    pub record: Option<BirthRecord>,
    /// The directory's identity; `DiskId::UNKNOWN` if no node has used it.
    pub disk: DiskId,
    /// Whether the node has founded or joined a cluster.
    pub has_cluster: bool,
    /// Whether the directory was found to be an old image.
    pub is_rolled_back: bool,
}

/// An opened data directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    owner: Owner,
    boot: u64,
    nonce: [u8; 16],
    promise: Option<Promise>,
    restore: Option<RestorePlan>,
    keep_dir: PathBuf,
    loaded: Loaded,
    _lock: File,
    _keep_dir_lock: Option<File>,
}

/// The data directory of another node that is not running, opened only to read it.
#[derive(Debug)]
pub struct Remains {
    /// The directory.
    pub path: PathBuf,
    /// The node that used it.
    pub owner: Owner,
    /// Its promise.
    pub promise: Promise,
    _lock: File,
}

impl Remains {
    /// Locks the directory and reads its identity; changes nothing in it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let without = |lacks| DataDirError::NeverUsed { path: path.to_owned(), lacks };
        let lock = lock_without_writing(path)?;
        let owner = load_owner(path)?.ok_or_else(|| without(OWNER))?;
        let promise = load_promise(path)?.ok_or_else(|| without(BIRTH))?;
        Ok(Self { path: path.to_owned(), owner, promise, _lock: lock })
    }

    /// Returns the directory of one core.
    pub fn core_dir(&self, core: u32) -> PathBuf {
        self.path.join(format!("core-{core}"))
    }
}

impl DataDir {
    /// Creates or opens the configured directory: locks it, checks its identity, and raises its
    /// boot number durably. Returns an error at once if another process uses it.
    pub fn open(config: &Config) -> Result<Self, DataDirError> {
        let path = config.process.data_dir.clone();
        make(&path)?;
        let lock = lock(&path)?;
        finish_discarding(&path, config)?;
        let owner = match load_owner(&path)? {
            Some(owner) => owner,
            None => claim(&path, config, config.process.node_id)?,
        };
        Self::load(path, lock, owner, config)
    }

    /// Makes the next start empty the directory, and give it this node id and a new identity.
    pub fn discard(config: &Config, node: NodeId) -> Result<(), DataDirError> {
        Ok(file::store(&config.process.data_dir, DISCARDED, FileKind::Discarded, &node)?)
    }

    /// Records an operator's word that a majority of empty nodes may found a cluster.
    pub fn give_consent(config: &Config) -> Result<(), DataDirError> {
        Ok(file::replace(&config.process.data_dir, CONSENT, &file::encode(FileKind::Consent, &[]))?)
    }

    /// Returns whether that was recorded lately.
    pub fn has_consent(&self) -> bool {
        let given_at = fs::metadata(self.path.join(CONSENT)).and_then(|file| file.modified());
        let now = UNIX_EPOCH + Duration::from_millis(OsClock.wall_ms());
        given_at.is_ok_and(|at| at < now + STATEMENT_LASTS && now < at + STATEMENT_LASTS)
    }

    /// Forgets it.
    pub fn withdraw_consent(&self) -> Result<(), FileError> {
        file::remove(&self.path.join(CONSENT))
    }

    /// Records that a later cluster has replaced the one of this directory. Only the file's name counts.
    pub fn mark_superseded(&self) -> Result<(), FileError> {
        file::replace(&self.path, SUPERSEDED, &[])
    }

    /// Returns whether that was recorded.
    pub fn is_superseded(&self) -> Result<bool, FileError> {
        file::exists(&self.path.join(SUPERSEDED))
    }

    /// Returns a check that fails once the directory has been deleted, emptied or covered by a mount.
    /// Open files would hide that until the next snapshot.
    pub fn presence(&self) -> impl Fn() -> bool + Send + use<> {
        let (path, disk) = (self.path.clone(), self.owner.disk);
        // An error, such as a lack of descriptors, proves nothing.
        move || {
            file::load::<Owner>(&path, OWNER, FileKind::Owner)
                .map_or(true, |it| it.is_some_and(|it| it.disk == disk))
        }
    }

    /// Fails if the configured directory is another node's or a removed one's, or has lost a log.
    /// Takes no lock and changes nothing.
    pub fn check(config: &Config) -> Result<Inspected, DataDirError> {
        let path = &config.process.data_dir;
        let Some(owner) = load_owner(path)? else {
            return Ok(Inspected {
                node: config.process.node_id,
                heritage: load_heritage(config, None)?.heritage,
                record: None,
                disk: DiskId::UNKNOWN,
                has_cluster: false,
                is_rolled_back: false,
            });
        };
        check_owner(path, &owner, config)?;
        (0..owner.cores).try_for_each(|core| CoreDir::check(path, core))?;
        let promise = load_promise(path)?;
        Ok(Inspected {
            node: owner.node,
            heritage: load_heritage(config, promise.as_ref())?.heritage,
            disk: owner.disk,
            has_cluster: promise.as_ref().is_some_and(|promise| promise.founded),
            record: promise.map(|promise| promise.record),
            is_rolled_back: file::exists(&path.join(ROLLED_BACK))?,
        })
    }

    fn load(
        path: PathBuf,
        lock: File,
        owner: Owner,
        config: &Config,
    ) -> Result<Self, DataDirError> {
        check_owner(&path, &owner, config)?;
        let promise = load_promise(&path)?;
        if promise.is_none() {
            for core in 0..owner.cores {
                // The promise is always stored before a log is started.
                refuse_if_used(&path, BIRTH, &begun(core))?;
            }
        }
        let restore = file::load(&path, RESTORE, FileKind::Restore)?;
        let keep_dir = config.keep_dir().to_owned();
        let mut loaded = load_heritage(config, promise.as_ref())?;
        if promise.as_ref().is_none_or(|promise| !promise.founded) {
            // Earlier releases wrote only this file.
            let heritage = &mut loaded.heritage;
            heritage.restore =
                heritage.restore.or(restore.map(|plan| PendingRestore { plan, ttl_ms: u32::MAX }));
        }
        let keep_dir_lock = lock_keep_dir(config)?;
        free_space(&path, owner.cores)?;
        let boot = raise_boot(&path, promise.is_some())?;
        Ok(Self {
            path,
            owner,
            boot,
            nonce: random(),
            promise,
            restore,
            keep_dir,
            loaded,
            _lock: lock,
            _keep_dir_lock: keep_dir_lock,
        })
    }

    /// Creates the configured directory for a cluster that takes over from an older one. It must be
    /// empty or not exist; files left by an interrupted restore are replaced.
    pub fn create_restored(
        config: &Config,
        plan: &RestorePlan,
        policy: Option<&[u8]>,
        limits: &RestoredLimits,
    ) -> Result<Self, DataDirError> {
        let path = config.process.data_dir.clone();
        Self::check_empty(&path)?;
        // Refuses before anything is written. `load` takes the lock for good.
        drop(lock_keep_dir(config)?);
        make(&path)?;
        let lock = lock(&path)?;
        // Another restore may have finished since.
        Self::check_empty(&path)?;
        // Written before the owner, so that an interrupted restore does not look like a fresh node.
        file::store(&path, RESTORE, FileKind::Restore, plan)?;
        limits.store(config.keep_dir())?;
        let left = path.join(POLICY);
        if let Some(policy) = policy {
            store_policy(&path, policy)?;
        } else if file::exists(&left)? {
            fs::remove_file(&left).map_err(FileError::io(&left))?;
        }
        let owner = claim(&path, config, config.process.node_id)?;
        Self::load(path, lock, owner, config)
    }

    /// Fails if the directory contains anything other than the files of an interrupted restore.
    pub fn check_empty(path: &Path) -> Result<(), DataDirError> {
        let is_owned = file::exists(&path.join(OWNER))?;
        let mut entries = match fs::read_dir(path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(FileError::io(path)(error).into()),
        };
        entries.try_for_each(|entry| {
            let entry = entry.map_err(FileError::io(path))?;
            let what = entry.file_name().to_string_lossy().into_owned();
            let is_left = !is_owned && LEFT_BY_RESTORE.contains(&what.as_str());
            // Every fresh ext file system has this directory.
            if is_left || what == "lost+found" {
                return Ok(());
            }
            Err(DataDirError::NotEmpty { path: path.to_owned(), what })
        })
    }

    /// Returns what this directory's cluster takes over, or took over at its birth, from an older
    /// cluster.
    pub fn restore(&self) -> Option<&RestorePlan> {
        self.restore.as_ref()
    }

    /// Returns what is in the configured `keep-dir`.
    pub fn heritage_before(config: &Config) -> Result<Heritage, DataDirError> {
        Ok(load_heritage(config, None)?.heritage)
    }

    /// Returns what the node remembered of its last cluster when the directory was opened.
    pub fn heritage(&self) -> &Heritage {
        &self.loaded.heritage
    }

    /// Returns the same, and whether it has yet to be stored.
    pub fn loaded(&self) -> &Loaded {
        &self.loaded
    }

    /// Returns the directory for the heritage.
    pub fn keep_dir(&self) -> &Path {
        &self.keep_dir
    }

    /// Returns the directory's identity.
    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Returns how many times the directory was opened, including this time.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// Returns a random number that identifies this opening of the directory. With the boot number
    /// it distinguishes two processes on copies of one directory.
    pub fn nonce(&self) -> [u8; 16] {
        self.nonce
    }

    /// Returns the promise that the directory had when it was opened.
    pub fn promise(&self) -> Option<&Promise> {
        self.promise.as_ref()
    }

    /// Records that the node was removed from its cluster, so that the directory cannot be opened
    /// again.
    pub fn mark_removed(&self) -> Result<(), FileError> {
        file::replace(&self.path, REMOVED, &file::encode(FileKind::Removed, &[]))
    }

    /// Records that the directory lacks entries that the node has acknowledged.
    pub fn mark_rolled_back(&self) -> Result<(), FileError> {
        file::replace(&self.path, ROLLED_BACK, &file::encode(FileKind::RolledBack, &[]))
    }

    /// Returns whether that was recorded.
    pub fn is_rolled_back(&self) -> Result<bool, FileError> {
        file::exists(&self.path.join(ROLLED_BACK))
    }

    /// Returns the directory of one core. Fails if its log was started and is missing.
    pub fn core_dir(&self, core: u32) -> Result<CoreDir, DataDirError> {
        assert!(core < self.owner.cores, "core {core} of {}", self.owner.cores);
        CoreDir::open(&self.path, core)
    }

    /// Replaces the promise durably. After an error the node must stop.
    pub fn save(&self, promise: &Promise) -> Result<(), FileError> {
        file::store(&self.path, BIRTH, FileKind::Birth, promise)
    }
}

/// Fails if `keep-dir` is another cluster's, or newer than the `promise`.
fn load_heritage(config: &Config, promise: Option<&Promise>) -> Result<Loaded, DataDirError> {
    let in_keep_dir = Heritage::load(config.keep_dir())?;
    let in_data_dir = Heritage::load(&config.process.data_dir)?;
    let loaded = Loaded::of(in_keep_dir, in_data_dir, &config.cluster.name);
    let heritage = &loaded.heritage;
    if heritage.name != config.cluster.name {
        let (path, configured) = (config.keep_dir().to_owned(), config.cluster.name.clone());
        return Err(DataDirError::Foreign {
            path,
            what: "cluster",
            stored: heritage.name.clone(),
            configured,
        });
    }
    if promise.is_some_and(|promise| heritage.refuses(&promise.record, config.is_ephemeral())) {
        return Err(DataDirError::Superseded { path: config.process.data_dir.clone() });
    }
    Ok(loaded)
}
