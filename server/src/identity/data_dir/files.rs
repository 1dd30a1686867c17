//! The small files of a data directory: its lock, its owner, its boot number and its promise.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use leasehold_protocol::ids::{DiskId, NodeId};
use leasehold_protocol::member::seat_of;
use rustix::fs::FlockOperation;

use super::core_dir::begun;
use super::{DataDirError, Owner};
use crate::config::{Config, HERITAGE_FILE};
use crate::identity::file::{self, FileError, FileKind};
use crate::identity::limits::LIMITS;
use crate::identity::policy::POLICY;
use crate::identity::{KEPT, Promise};

pub(super) const OWNER: &str = "owner";
pub(super) const BOOT: &str = "boot";
pub(super) const BIRTH: &str = crate::config::BIRTH_FILE;
pub(super) const RESTORE: &str = "restore";
pub(super) const PID: &str = "pid";
pub(super) const REMOVED: &str = "removed";
pub(super) const ROLLED_BACK: &str = "rolled-back";
pub(super) const SUPERSEDED: &str = "superseded";
pub(super) const CONSENT: &str = "consent";
pub(super) const DISCARDED: &str = "discarded";

pub(super) fn make(dir: &Path) -> Result<(), FileError> {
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

pub(super) fn lock(path: &Path) -> Result<File, DataDirError> {
    let dir = lock_without_writing(path)?;
    let (pid_path, pid) = (path.join(PID), format!("{}\n", std::process::id()));
    fs::write(&pid_path, pid).map_err(FileError::io(&pid_path))?;
    Ok(dir)
}

/// Works on a disk that is full or read-only.
pub(super) fn lock_without_writing(path: &Path) -> Result<File, DataDirError> {
    let dir = File::open(path).map_err(FileError::io(path))?;
    match rustix::fs::flock(&dir, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(dir),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let text = fs::read_to_string(path.join(PID)).unwrap_or_default();
            let pid = text.trim().parse().ok();
            Err(DataDirError::InUse { path: path.to_owned(), pid })
        }
        Err(errno) => Err(FileError::io(path)(io::Error::from(errno)).into()),
    }
}

/// Keeps a restore, or another node, from changing the `keep-dir` of a running node. Writes nothing,
/// because a node runs even if that directory is full.
pub(super) fn lock_keep_dir(config: &Config) -> Result<Option<File>, DataDirError> {
    let path = config.keep_dir();
    make(path)?;
    if fs::canonicalize(path).ok() == fs::canonicalize(&config.process.data_dir).ok() {
        return Ok(None);
    }
    let dir = File::open(path).map_err(FileError::io(path))?;
    match rustix::fs::flock(&dir, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => {
            Err(DataDirError::KeepDirInUse { path: path.to_owned() })
        }
        // Some network file systems cannot lock a directory, and are still a good place for it.
        Ok(()) | Err(_) => Ok(Some(dir)),
    }
}

/// Returns whether an entry of `data-dir` or `keep-dir` is one that a node opens.
pub fn is_own_entry(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("core-")
        || [OWNER, BOOT, BIRTH, RESTORE, PID, POLICY, LIMITS, KEPT, HERITAGE_FILE].contains(&&*name)
}

pub(super) fn load_owner(dir: &Path) -> Result<Option<Owner>, DataDirError> {
    if let Some(owner) = file::load(dir, OWNER, FileKind::Owner)? {
        return Ok(Some(owner));
    }
    // A directory that lost its owner file is not a fresh one: it may hold acknowledged data.
    for trace in [BOOT, BIRTH, RESTORE, REMOVED, "core-0", &begun(0)] {
        refuse_if_used(dir, OWNER, trace)?;
    }
    Ok(None)
}

/// Fails if `trace` exists, because `missing` is always created first.
pub(super) fn refuse_if_used(dir: &Path, missing: &str, trace: &str) -> Result<(), FileError> {
    if !file::exists(&dir.join(trace))? {
        return Ok(());
    }
    let what = "missing, although the directory was used before";
    Err(FileError::Damaged { path: dir.join(missing), what })
}

pub(super) fn claim(dir: &Path, config: &Config, node: NodeId) -> Result<Owner, FileError> {
    let owner = Owner {
        cluster: config.cluster.name.clone(),
        node,
        disk: DiskId(random()),
        cores: config.process.cores,
    };
    file::store(dir, OWNER, FileKind::Owner, &owner)?;
    Ok(owner)
}

pub(super) fn check_owner(path: &Path, owner: &Owner, config: &Config) -> Result<(), DataDirError> {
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

pub(super) fn load_promise(dir: &Path) -> Result<Option<Promise>, FileError> {
    let path = dir.join(BIRTH);
    let Some(promise) = file::load::<Promise>(dir, BIRTH, FileKind::Birth)? else {
        return Ok(None);
    };
    if promise.record.is_well_formed() {
        Ok(Some(promise))
    } else {
        Err(FileError::Damaged { path, what: "no well-formed birth record" })
    }
}

pub(super) fn raise_boot(dir: &Path, promised: bool) -> Result<u64, FileError> {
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
    let what = "its boot number cannot rise any more";
    let boot =
        last.checked_add(1).ok_or_else(|| FileError::Damaged { path: dir.join(BOOT), what })?;
    file::replace(dir, BOOT, &file::encode(FileKind::Boot, &boot.to_le_bytes()))?;
    Ok(boot)
}

pub(super) fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    bytes
}

/// Empties a directory that is marked as discarded, and gives it a new identity. A crash in between
/// leaves the mark, so the next start goes on.
pub(super) fn finish_discarding(dir: &Path, config: &Config) -> Result<(), FileError> {
    let Some(node) = file::load(dir, DISCARDED, FileKind::Discarded)? else { return Ok(()) };
    let mut names = [BIRTH, REMOVED, ROLLED_BACK, SUPERSEDED].map(str::to_owned).to_vec();
    if load_promise(dir)?.is_some_and(|promise| promise.founded) {
        let logs = (0..config.process.cores).flat_map(|core| [format!("core-{core}"), begun(core)]);
        names.splice(..0, logs.chain([RESTORE.to_owned(), CONSENT.to_owned()]));
    }
    names.iter().try_for_each(|name| file::remove(&dir.join(name)))?;
    claim(dir, config, node)?;
    file::remove(&dir.join(DISCARDED))?;
    file::sync_dir(dir)
}
