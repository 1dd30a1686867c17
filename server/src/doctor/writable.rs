//! Finds the configured directories in which the service cannot write, also if root asks.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use leasehold_backup::Folder;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::machine::groups_of;
use super::owners::closed_data;
use super::{CONFIG, Finding, Level};
use crate::config::Config;

/// The user of `leaseholdd.service`.
const ACCOUNT: &str = "leasehold";
/// systemd creates this directory for that user before each start.
const STATE_DIRECTORY: &str = "/var/lib/leasehold";

/// The user who runs the node.
#[derive(Clone, Copy)]
struct Service {
    user: u32,
    /// The group of its data, which stands in for the groups of a user without an account.
    group: Option<u32>,
    owns_data_dir: bool,
}

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let Some(service) = Service::of(config) else { return Vec::new() };
    let process = &config.process;
    let mut dirs = Vec::new();
    // That check has a more exact remedy.
    if closed_data(config).is_none() {
        // Only the owner of the data is known to be the user who cannot start the node.
        let level = if service.owns_data_dir { Level::Failure } else { Level::Warning };
        dirs.push(("data-dir", &process.data_dir, level));
        dirs.extend(process.keep_dir.iter().map(|dir| ("keep-dir", dir, level)));
    }
    // The node never creates this directory, and a missing one has a warning of its own.
    if let Some(Folder::Directory(dir)) = &config.cluster.backup_to
        && dir.is_dir()
    {
        dirs.push(("backup-to", dir, Level::Warning));
    }
    let findings = dirs.into_iter().filter_map(|(key, dir, level)| {
        let (obstacle, remedy) = service.obstacle(&std::path::absolute(dir).ok()?)?;
        let what = format!("{key}: user {} cannot {obstacle}", service.user);
        Some(Finding { level, ..CONFIG.warning(what, remedy) })
    });
    findings.collect()
}

/// Returns a sentence about each such directory, with the remedy.
pub fn unwritable(config: &Config) -> Vec<String> {
    let findings = check(config).into_iter();
    let sentences = findings.map(|it| format!("{}; {}", it.what, it.remedy.unwrap_or_default()));
    closed_data(config).into_iter().chain(sentences).collect()
}

impl Service {
    /// Takes the owner of the data directory, or of the directory in which it will be created. If
    /// that is root, takes the caller, and for root the unit's user if it exists.
    fn of(config: &Config) -> Option<Self> {
        let data_dir = std::path::absolute(&config.process.data_dir).ok()?;
        let nearest = nearest_existing(&data_dir);
        let (found, caller) = (nearest.metadata().ok()?, geteuid());
        if found.uid() == 0 {
            let user = if caller.is_root() { user_id(ACCOUNT)? } else { caller.as_raw() };
            return Some(Self { user, group: None, owns_data_dir: false });
        }
        // Only root can find out what another user may do.
        (caller.is_root() || caller.as_raw() == found.uid()).then(|| Self {
            user: found.uid(),
            group: Some(found.gid()),
            owns_data_dir: nearest == data_dir,
        })
    }

    /// Returns what keeps this user from creating files in `dir`, and the remedy.
    fn obstacle(self, dir: &Path) -> Option<(String, String)> {
        let nearest = nearest_existing(dir);
        let is_left_to_systemd =
            dir.starts_with(STATE_DIRECTORY) && !nearest.starts_with(STATE_DIRECTORY);
        // A file in the place of a directory is no matter of rights.
        if is_left_to_systemd || !nearest.is_dir() {
            return None;
        }
        let (user, shown) = (self.user, dir.display());
        let all = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
        let find = || {
            let error = access(nearest, all).err()?;
            let is_closed = |parent: &&Path| access(*parent, Access::EXEC_OK).is_err();
            if let Some(parent) = nearest.ancestors().skip(1).filter(is_closed).last() {
                let parent = parent.display();
                let remedy =
                    format!("as root, run `chmod o+x {parent}`, or choose another directory");
                return Some((format!("enter {parent}"), remedy));
            }
            let remedy = if error == Errno::ROFS {
                "mount it for writing, and name it in the service's ReadWritePaths=".to_owned()
            } else {
                // An empty mount point must stay closed, or the node would take it for its storage.
                format!(
                    "mount its storage if that is missing; otherwise run \
                     `install -d -m 700 -o {user} {shown}` as root"
                )
            };
            Some((format!("write to {shown}: {}", io::Error::from(error)), remedy))
        };
        self.with_its_rights(find).flatten()
    }

    /// Lets the kernel judge, which also knows of access control lists and read-only mounts. On Linux
    /// each thread has a user of its own. Returns `None` if root may not change that.
    fn with_its_rights<T: Send>(self, work: impl FnOnce() -> T + Send) -> Option<T> {
        if !geteuid().is_root() {
            return Some(work());
        }
        let groups = groups_of(self.user).into_iter().chain(self.group);
        let groups: Vec<_> = groups.map(Gid::from_raw).collect();
        let (user, group) = (Uid::from_raw(self.user), *groups.first()?);
        let as_user = || {
            set_thread_groups(&groups).ok()?;
            set_thread_res_gid(group, group, group).ok()?;
            set_thread_res_uid(user, user, user).ok()?;
            Some(work())
        };
        std::thread::scope(|scope| {
            std::thread::Builder::new().spawn_scoped(scope, as_user).ok()?.join().ok()?
        })
    }
}

/// Returns the directory itself, or the one in which the node would begin to create it.
fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|it| it.exists()).unwrap_or(dir)
}

fn user_id(account: &str) -> Option<u32> {
    let printed = Command::new("id").args(["-u", account]).output().ok()?.stdout;
    String::from_utf8_lossy(&printed).trim().parse().ok()
}
