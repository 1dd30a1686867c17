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
//! DIR/kept       what a later cluster must know of this one; in `keep-dir` if there is one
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

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::member::seat_of;
use rkyv::rancor;
use rustix::fs::FlockOperation;

use super::birth::{BirthStore, Promise};
use super::file::{self, FileError, FileKind};
use super::kept::Kept;
use super::policy::{POLICY, store_policy};
use super::restore::RestorePlan;
use crate::config::Config;
use crate::disk::linux::delete_drafts;
use crate::exit::Exit;

const OWNER: &str = "owner";
const BOOT: &str = "boot";
const BIRTH: &str = crate::config::BIRTH_FILE;
const RESTORE: &str = "restore";
const PID: &str = "pid";
const REMOVED: &str = "removed";
const ROLLED_BACK: &str = "rolled-back";

/// The files that a restore may leave if it is interrupted before the directory has an owner.
const LEFT_BY_RESTORE: [&str; 6] = [PID, RESTORE, "restore.new", POLICY, "policy.new", "owner.new"];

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

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process uses it.
    #[error("data directory {} is in use by {}", path.display(), holder(*.pid))]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process's id, if it left one.
        pid: Option<u32>,
    },
    /// It belongs to another cluster or node, or has another number of cores.
    #[error(
        "data directory {} belongs to {what} {stored}, but {what} {configured} is configured",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// What differs.
        what: &'static str,
        /// The value in the directory.
        stored: String,
        /// The configured value.
        configured: String,
    },
    /// The node was removed from its cluster.
    #[error(
        "data directory {} belongs to node {node}, which was removed from its cluster; wipe it and \
         add the node under a new id",
        path.display()
    )]
    Removed {
        /// The directory.
        path: PathBuf,
        /// The node.
        node: NodeId,
    },
    /// The directory's cluster has been replaced.
    #[error(
        "data directory {} belongs to an earlier cluster than keep-dir, so its fencing tokens are too \
         low; empty it. Was a volume missing at an earlier start?",
        path.display()
    )]
    Superseded {
        /// The directory.
        path: PathBuf,
    },
    /// A directory that must be empty is not.
    #[error(
        "data directory {} is not empty ({what} is in it); a cluster is restored into a new one",
        path.display()
    )]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// The first file found in it.
        what: String,
    },
    /// A directory was never used, but a used one is needed.
    #[error("{} is no data directory of a node that was ever part of a cluster", path.display())]
    NeverUsed {
        /// The directory.
        path: PathBuf,
    },
    /// The log of a core is missing.
    #[error(
        "{} has no log, though this node has written one: bring the directory back as it was (is \
         its file system mounted?). If it is lost, move the whole data directory away and add the \
         node under a new id; a single node is restored from a backup",
        path.display()
    )]
    LogMissing {
        /// The core's directory.
        path: PathBuf,
    },
    /// A file cannot be read or written, or is damaged.
    #[error(transparent)]
    File(#[from] FileError),
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

impl DataDirError {
    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::InUse { .. } => Exit::DataDirInUse,
            Self::Foreign { .. } | Self::Superseded { .. } | Self::NotEmpty { .. } => {
                Exit::DataDirForeign
            }
            Self::Removed { .. } => Exit::NodeRemoved,
            Self::NeverUsed { .. } | Self::LogMissing { .. } | Self::File(_) => {
                Exit::DataDirUnusable
            }
        }
    }
}

/// What `DataDir::check` finds in a directory.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The node's id, which is not the configured one after a rejoin.
    pub node: NodeId,
    /// What it remembers of its last cluster.
    pub kept: Option<Kept>,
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
    kept: Option<Kept>,
    _lock: File,
}

/// The directory of one core's log and snapshots.
#[derive(Clone, Debug)]
pub struct CoreDir {
    data_dir: PathBuf,
    core: u32,
    has_log: bool,
}

impl CoreDir {
    /// Creates the directory durably. If a log was started in it, it must already exist.
    fn open(data_dir: &Path, core: u32) -> Result<Self, DataDirError> {
        let has_log = file::exists(&data_dir.join(begun(core)))?;
        let dir = Self { data_dir: data_dir.to_owned(), core, has_log };
        if !has_log {
            make(&dir.path())?;
        } else if !file::exists(&dir.path())? {
            return Err(dir.log_missing());
        }
        Ok(dir)
    }

    /// Returns the directory's path.
    pub fn path(&self) -> PathBuf {
        self.data_dir.join(format!("core-{}", self.core))
    }

    /// Returns whether a log was started in it.
    pub fn has_log(&self) -> bool {
        self.has_log
    }

    /// Records durably that the log exists. From now on a missing log is an error.
    pub fn mark_log_begun(&self) -> Result<(), FileError> {
        if self.has_log {
            return Ok(());
        }
        file::replace(&self.data_dir, &begun(self.core), &file::encode(FileKind::LogBegun, &[]))
    }

    /// Returns the error for a log that was started and is missing.
    pub fn log_missing(&self) -> DataDirError {
        DataDirError::LogMissing { path: self.path() }
    }
}

/// Returns the name of the file that marks a core's log as started.
fn begun(core: u32) -> String {
    format!("core-{core}.begun")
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
    /// Locks the directory and reads its identity; changes nothing in it except the pid file.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let none = || DataDirError::NeverUsed { path: path.to_owned() };
        if !path.join(OWNER).exists() {
            return Err(none());
        }
        let lock = lock(path)?;
        let owner = load_owner(path)?.ok_or_else(none)?;
        let promise = load_promise(path)?.ok_or_else(none)?;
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
        let owner = match load_owner(&path)? {
            Some(owner) => owner,
            None => claim(&path, config, config.process.node_id)?,
        };
        Self::load(path, lock, owner, config)
    }

    /// Gives the directory another node id and a new identity, unless it belongs to a cluster.
    pub fn change_id(config: &Config, node: NodeId) -> Result<(), DataDirError> {
        let path = &config.process.data_dir;
        if load_promise(path)?.is_none() {
            claim(path, config, node)?;
        }
        Ok(())
    }

    /// Fails if the configured directory is another node's or a removed one's, or has lost a log.
    /// Takes no lock and changes nothing.
    pub fn check(config: &Config) -> Result<Inspected, DataDirError> {
        let path = &config.process.data_dir;
        let Some(owner) = load_owner(path)? else {
            return Ok(Inspected {
                node: config.process.node_id,
                kept: load_kept(config, None)?,
                disk: DiskId::UNKNOWN,
                has_cluster: false,
                is_rolled_back: false,
            });
        };
        check_owner(path, &owner, config)?;
        for core in 0..owner.cores {
            let has_log = file::exists(&path.join(begun(core)))?;
            let dir = CoreDir { data_dir: path.clone(), core, has_log };
            let is_empty = match fs::read_dir(dir.path()) {
                Ok(mut entries) => entries.next().is_none(),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            if has_log && is_empty {
                return Err(dir.log_missing());
            }
        }
        let promise = load_promise(path)?;
        Ok(Inspected {
            node: owner.node,
            kept: load_kept(config, promise.as_ref())?,
            disk: owner.disk,
            has_cluster: promise.is_some(),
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
        let restore = load_restore(&path)?;
        let (keep_dir, kept) = (config.keep_dir().to_owned(), load_kept(config, promise.as_ref())?);
        make(&keep_dir)?;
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
            kept,
            _lock: lock,
        })
    }

    /// Creates the configured directory for a cluster that takes over from an older one. It must be
    /// empty or not exist; files left by an interrupted restore are replaced.
    pub fn create_restored(
        config: &Config,
        plan: &RestorePlan,
        policy: Option<&[u8]>,
    ) -> Result<Self, DataDirError> {
        let path = config.process.data_dir.clone();
        Self::check_empty(&path)?;
        make(&path)?;
        let lock = lock(&path)?;
        // Another restore may have finished since.
        Self::check_empty(&path)?;
        // Written before the owner, so that an interrupted restore does not look like a fresh node.
        let body = rkyv::to_bytes::<rancor::Error>(plan).expect("a plan is plain data");
        file::replace(&path, RESTORE, &file::encode(FileKind::Restore, &body))?;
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
    pub fn kept_before(config: &Config) -> Result<Option<Kept>, DataDirError> {
        load_kept(config, None)
    }

    /// Returns what the node remembers of its last cluster.
    pub fn kept(&self) -> Option<&Kept> {
        self.kept.as_ref()
    }

    /// Replaces that durably.
    pub fn keep(&mut self, kept: Kept) -> Result<(), FileError> {
        if Kept::load(&self.keep_dir)?.as_ref() != Some(&kept) {
            kept.store(&self.keep_dir)?;
        }
        self.kept = Some(kept);
        Ok(())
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

    /// Returns the promise made at the cluster's birth, if there was one.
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
}

impl BirthStore for DataDir {
    fn save(&mut self, promise: &Promise) -> Result<(), FileError> {
        let body = rkyv::to_bytes::<rancor::Error>(promise).expect("a promise is plain data");
        file::replace(&self.path, BIRTH, &file::encode(FileKind::Birth, &body))?;
        self.promise = Some(promise.clone());
        Ok(())
    }
}

fn make(dir: &Path) -> Result<(), FileError> {
    if dir.is_dir() {
        return Ok(());
    }
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(dir).map_err(FileError::io(dir))?;
    match dir.parent() {
        Some(parent) if parent != Path::new("") => file::sync_dir(parent),
        _ => file::sync_dir(Path::new(".")),
    }
}

fn lock(path: &Path) -> Result<File, DataDirError> {
    let dir = File::open(path).map_err(FileError::io(path))?;
    let pid_path = path.join(PID);
    match rustix::fs::flock(&dir, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {
            let pid = format!("{}\n", std::process::id());
            fs::write(&pid_path, pid).map_err(FileError::io(&pid_path))?;
            Ok(dir)
        }
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let text = fs::read_to_string(&pid_path).unwrap_or_default();
            let pid = text.trim().parse().ok();
            Err(DataDirError::InUse { path: path.to_owned(), pid })
        }
        Err(errno) => Err(FileError::io(path)(io::Error::from(errno)).into()),
    }
}

/// Returns whether an entry of `data-dir` or `keep-dir` is one that a node opens.
pub fn is_own_entry(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("core-")
        || [OWNER, BOOT, BIRTH, RESTORE, PID, POLICY, super::KEPT].contains(&&*name)
}

fn load_owner(dir: &Path) -> Result<Option<Owner>, DataDirError> {
    let path = dir.join(OWNER);
    if let Some(bytes) = file::read(&path)? {
        let body = file::decode(&path, FileKind::Owner, &bytes)?;
        return Ok(Some(unpack(&path, rkyv::from_bytes::<Owner, rancor::Error>(body))?));
    }
    // A directory that lost its owner file is not a fresh one: it may hold acknowledged data.
    for trace in [BOOT, BIRTH, RESTORE, REMOVED, "core-0", &begun(0)] {
        refuse_if_used(dir, OWNER, trace)?;
    }
    Ok(None)
}

/// Fails if `trace` exists, because `missing` is always created first.
fn refuse_if_used(dir: &Path, missing: &str, trace: &str) -> Result<(), FileError> {
    if !file::exists(&dir.join(trace))? {
        return Ok(());
    }
    let what = "missing, although the directory was used before";
    Err(FileError::Damaged { path: dir.join(missing), what })
}

fn claim(dir: &Path, config: &Config, node: NodeId) -> Result<Owner, FileError> {
    let owner = Owner {
        cluster: config.cluster.name.clone(),
        node,
        disk: DiskId(random()),
        cores: config.process.cores,
    };
    let body = rkyv::to_bytes::<rancor::Error>(&owner).expect("an owner is plain data");
    file::replace(dir, OWNER, &file::encode(FileKind::Owner, &body))?;
    Ok(owner)
}

fn check_owner(path: &Path, owner: &Owner, config: &Config) -> Result<(), DataDirError> {
    let foreign = |what, stored: &dyn ToString, configured: &dyn ToString| {
        let (stored, configured) = (stored.to_string(), configured.to_string());
        if stored == configured {
            return Ok(());
        }
        Err(DataDirError::Foreign { path: path.to_owned(), what, stored, configured })
    };
    foreign("cluster", &owner.cluster, &config.cluster.name)?;
    if seat_of(owner.node) != config.process.node_id {
        foreign("node-id", &owner.node, &config.process.node_id)?;
    }
    foreign("a core count of", &owner.cores, &config.process.cores)?;
    if file::exists(&path.join(REMOVED))? {
        return Err(DataDirError::Removed { path: path.to_owned(), node: owner.node });
    }
    Ok(())
}

/// Fails if `keep-dir` is another cluster's, or newer than the `promise`.
fn load_kept(config: &Config, promise: Option<&Promise>) -> Result<Option<Kept>, DataDirError> {
    // Until `keep-dir` is set, the file is in the data directory.
    let kept = Kept::load(config.keep_dir())?.or(Kept::load(&config.process.data_dir)?);
    let Some(kept) = kept else { return Ok(None) };
    if kept.name != config.cluster.name {
        let (path, configured) = (config.keep_dir().to_owned(), config.cluster.name.clone());
        return Err(DataDirError::Foreign { path, what: "cluster", stored: kept.name, configured });
    }
    if promise.is_some_and(|promise| kept.supersedes(&promise.record)) {
        return Err(DataDirError::Superseded { path: config.process.data_dir.clone() });
    }
    Ok(Some(kept))
}

fn load_promise(dir: &Path) -> Result<Option<Promise>, FileError> {
    let path = dir.join(BIRTH);
    let Some(bytes) = file::read(&path)? else { return Ok(None) };
    let body = file::decode(&path, FileKind::Birth, &bytes)?;
    let promise = unpack(&path, rkyv::from_bytes::<Promise, rancor::Error>(body))?;
    if promise.record.is_well_formed() {
        Ok(Some(promise))
    } else {
        Err(FileError::Damaged { path, what: "no well-formed birth record" })
    }
}

fn load_restore(dir: &Path) -> Result<Option<RestorePlan>, FileError> {
    let path = dir.join(RESTORE);
    let Some(bytes) = file::read(&path)? else { return Ok(None) };
    let body = file::decode(&path, FileKind::Restore, &bytes)?;
    Ok(Some(unpack(&path, rkyv::from_bytes::<RestorePlan, rancor::Error>(body))?))
}

/// Deletes what a node left unfinished when it ended, perhaps because it filled the disk with that:
/// the boot number needs a little space.
fn free_space(dir: &Path, cores: u32) -> Result<(), FileError> {
    for core in (0..cores).map(|core| dir.join(format!("core-{core}"))) {
        match delete_drafts(&core) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(FileError::io(&core)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

fn raise_boot(dir: &Path, promised: bool) -> Result<u64, FileError> {
    let path = dir.join(BOOT);
    let last = match file::read(&path)? {
        Some(bytes) => {
            let body = file::decode(&path, FileKind::Boot, &bytes)?;
            let what = "a boot number has eight bytes";
            let bytes = body.try_into().map_err(|_| FileError::Damaged { path, what })?;
            u64::from_le_bytes(bytes)
        }
        // The first start may end between the two files, but no promise is made before both.
        None if promised => {
            let what = "missing, although the directory was used before";
            return Err(FileError::Damaged { path, what });
        }
        None => 0,
    };
    let boot = last + 1;
    file::replace(dir, BOOT, &file::encode(FileKind::Boot, &boot.to_le_bytes()))?;
    Ok(boot)
}

fn unpack<T>(path: &Path, value: Result<T, rancor::Error>) -> Result<T, FileError> {
    let what = "its body is malformed";
    value.map_err(|_| FileError::Damaged { path: path.to_owned(), what })
}

fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    bytes
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::birth::{BirthMember, BirthRecord};
    use leasehold_protocol::ids::ClusterId;

    use super::*;
    use crate::config::Settings;

    fn config(dir: &Path, change: (&str, &str)) -> Config {
        let mut settings = Settings::new();
        let dir = dir.to_str().unwrap();
        let own = [("node-id", "1"), ("data-dir", dir), ("cores", "2"), ("cluster", "red")];
        own.into_iter().chain([change]).for_each(|(key, value)| settings.add_flag(key, value));
        Config::resolve(&settings).unwrap()
    }

    fn open(dir: &Path) -> Result<DataDir, DataDirError> {
        DataDir::open(&config(dir, ("cluster", "red")))
    }

    fn promise(disk: DiskId) -> Promise {
        let address = || "a:1".to_owned();
        let member =
            BirthMember { node: NodeId(1), disk, peer_addr: address(), client_addr: address() };
        let record = BirthRecord {
            cluster: ClusterId([7; 16]),
            name: "red".to_owned(),
            members: vec![member],
            shards: 1,
            key_hash: 1,
            token_base: 9,
            restored: None,
        };
        Promise { record, founded: true, joined: false }
    }

    #[test]
    fn a_second_opening_is_refused_with_the_pid_and_the_first_goes_on() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("made/on/the/way");
        let first = open(&dir).unwrap();
        let error = open(&dir).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirInUse);
        let text = error.to_string();
        assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
        assert!(text.contains("made/on/the/way"), "{text}");
        fs::remove_file(dir.join(PID)).unwrap();
        assert!(open(&dir).unwrap_err().to_string().contains("another process"));
        drop(first);
        open(&dir).unwrap();
    }

    #[test]
    fn files_left_behind_block_no_start_and_each_start_is_told_apart() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(PID), "1\n").unwrap();
        fs::write(root.path().join("owner.new"), "half").unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        let (disk, nonce) = {
            let dir = open(root.path()).unwrap();
            assert_eq!(dir.boot(), 1);
            (dir.owner().disk, dir.nonce())
        };
        for boot in 2..5 {
            let dir = open(root.path()).unwrap();
            assert_eq!((dir.boot(), dir.owner().disk), (boot, disk));
            assert_ne!(dir.nonce(), nonce);
        }
    }

    #[test]
    fn what_an_ended_node_left_unfinished_takes_no_space_from_the_next_start() {
        let root = tempfile::tempdir().unwrap();
        let core = open(root.path()).unwrap().core_dir(1).unwrap().path();
        let (draft, whole) = (core.join("snapshot.0.tmp"), core.join("snapshot"));
        fs::write(&draft, "half").unwrap();
        fs::write(&whole, "whole").unwrap();
        open(root.path()).unwrap();
        assert!(!draft.exists() && whole.exists());
    }

    #[test]
    fn a_foreign_directory_is_refused_with_both_values() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path()).unwrap());
        for (key, value, text) in [
            ("cluster", "blue", "belongs to cluster red, but cluster blue is configured"),
            ("node-id", "3", "belongs to node-id 1, but node-id 3 is configured"),
            ("cores", "4", "a core count of 2, but a core count of 4 is configured"),
        ] {
            let error = DataDir::open(&config(root.path(), (key, value))).unwrap_err();
            assert_eq!(error.exit(), Exit::DataDirForeign);
            assert!(error.to_string().contains(text), "{error}");
        }
        assert_eq!(open(root.path()).unwrap().boot(), 2, "a refusal raises nothing");
    }

    #[test]
    fn a_promise_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let kept = {
            let mut dir = open(root.path()).unwrap();
            assert!(dir.promise().is_none());
            let promise = promise(dir.owner().disk);
            dir.save(&promise).unwrap();
            promise
        };
        assert_eq!(open(root.path()).unwrap().promise(), Some(&kept));
    }

    #[test]
    fn a_used_directory_without_its_files_is_not_a_fresh_one() {
        for missing in [OWNER, BOOT] {
            let root = tempfile::tempdir().unwrap();
            {
                let mut dir = open(root.path()).unwrap();
                let promise = promise(dir.owner().disk);
                dir.save(&promise).unwrap();
            }
            fs::remove_file(root.path().join(missing)).unwrap();
            let error = open(root.path()).unwrap_err();
            assert_eq!(error.exit(), Exit::DataDirUnusable);
            assert!(error.to_string().contains("missing"), "{error}");
        }
    }

    #[test]
    fn a_start_that_ended_between_two_files_is_resumed() {
        let root = tempfile::tempdir().unwrap();
        let disk = open(root.path()).unwrap().owner().disk;
        fs::remove_file(root.path().join(BOOT)).unwrap();
        let dir = open(root.path()).unwrap();
        assert_eq!((dir.boot(), dir.owner().disk), (1, disk));
    }

    #[test]
    fn damage_is_named_and_never_repaired() {
        for name in [OWNER, BOOT, BIRTH] {
            let root = tempfile::tempdir().unwrap();
            {
                let mut dir = open(root.path()).unwrap();
                let promise = promise(dir.owner().disk);
                dir.save(&promise).unwrap();
            }
            let path = root.path().join(name);
            let mut bytes = fs::read(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(&path, &bytes).unwrap();
            let text = open(root.path()).unwrap_err().to_string();
            assert!(text.contains(path.to_str().unwrap()) && text.contains("checksum"), "{text}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
    }

    fn plan() -> RestorePlan {
        let restored = leasehold_protocol::birth::Restored {
            from: ClusterId([1; 16]),
            lease_base: 2,
            revision_base: 3,
            quarantine_ms: 4,
        };
        RestorePlan { token_floor: 6, restored }
    }

    #[test]
    fn a_restore_is_kept_in_a_fresh_directory_and_refused_in_any_other() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        let config = config(root.path(), ("cluster", "red"));
        assert_eq!(
            DataDir::create_restored(&config, &plan(), None).unwrap().restore(),
            Some(&plan())
        );
        assert_eq!(DataDir::open(&config).unwrap().restore(), Some(&plan()));
        let error = DataDir::create_restored(&config, &plan(), None).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirForeign);
        assert!(error.to_string().contains("is not empty"), "{error}");
        fs::remove_file(root.path().join(OWNER)).unwrap();
        assert_eq!(DataDir::open(&config).unwrap_err().exit(), Exit::DataDirUnusable);
    }

    #[test]
    fn a_restore_that_ends_before_it_has_an_owner_is_no_fresh_directory() {
        let root = tempfile::tempdir().unwrap();
        // A directory of this name keeps the owner from being written.
        let blocked = root.path().join("owner.new");
        fs::create_dir(&blocked).unwrap();
        DataDir::create_restored(&config(root.path(), ("cluster", "red")), &plan(), None)
            .unwrap_err();
        fs::remove_dir(blocked).unwrap();
        assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
    }

    #[test]
    fn remains_are_those_of_a_founded_node() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(Remains::open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
        {
            let mut dir = open(root.path()).unwrap();
            let error = Remains::open(root.path()).unwrap_err();
            assert_eq!(error.exit(), Exit::DataDirInUse);
            let promise = promise(dir.owner().disk);
            dir.save(&promise).unwrap();
        }
        let remains = Remains::open(root.path()).unwrap();
        assert_eq!((remains.owner.cores, remains.promise.record.token_base), (2, 9));
        assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirInUse);
    }

    #[test]
    fn cores_have_directories_of_their_own() {
        let root = tempfile::tempdir().unwrap();
        let dir = open(root.path()).unwrap();
        let core = dir.core_dir(1).unwrap();
        assert_eq!(core.path(), root.path().join("core-1"));
        assert!(core.path().is_dir() && !core.has_log());
    }

    #[test]
    fn a_log_that_was_begun_must_be_there() {
        let root = tempfile::tempdir().unwrap();
        let mut dir = open(root.path()).unwrap();
        dir.save(&promise(dir.owner().disk)).unwrap();
        // No log was started yet, so nothing is lost.
        fs::remove_dir(dir.core_dir(1).unwrap().path()).unwrap();
        let core = dir.core_dir(1).unwrap();
        core.mark_log_begun().unwrap();
        assert!(dir.core_dir(1).unwrap().has_log());
        fs::remove_dir(core.path()).unwrap();
        let error = dir.core_dir(1).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirUnusable);
        assert!(error.to_string().contains("core-1 has no log"), "{error}");
        assert!(!core.path().exists(), "it was made anew");
        assert!(!dir.core_dir(0).unwrap().has_log());
        drop(dir);
        fs::remove_file(root.path().join(BIRTH)).unwrap();
        let error = open(root.path()).unwrap_err().to_string();
        assert!(error.contains("birth") && error.contains("missing"), "{error}");
    }

    /// Their plans began with the old cluster's clock.
    #[test]
    fn plans_of_earlier_builds_are_still_read() {
        let root = tempfile::tempdir().unwrap();
        let former = rkyv::to_bytes::<rancor::Error>(&(5_u64, plan())).unwrap();
        let path = root.path().join(RESTORE);
        fs::write(path, file::encode(FileKind::Restore, &former)).unwrap();
        assert_eq!(load_restore(root.path()).unwrap(), Some(plan()));
    }

    /// The restore ended before the directory had an owner.
    #[test]
    fn an_interrupted_restore_is_no_fresh_directory_and_can_be_made_again() {
        let root = tempfile::tempdir().unwrap();
        let config = config(root.path(), ("cluster", "red"));
        drop(DataDir::create_restored(&config, &plan(), None).unwrap());
        for later in [OWNER, BOOT] {
            fs::remove_file(root.path().join(later)).unwrap();
        }
        fs::write(root.path().join("owner.new"), "half").unwrap();
        assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
        let again = RestorePlan { token_floor: 7, ..plan() };
        drop(DataDir::create_restored(&config, &again, None).unwrap());
        assert_eq!(open(root.path()).unwrap().restore(), Some(&again));
    }
}
