//! Finds data that the node's user cannot open, as a start or a restore by root leaves it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::process::geteuid;

use super::{CONFIG, Finding};
use crate::config::Config;
use crate::identity::is_own_entry;

pub(super) fn check(config: &Config) -> Option<Finding> {
    find(config).map(|(what, remedy)| CONFIG.failure(what, remedy))
}

/// Returns a sentence about such data, with the remedy.
pub fn closed_data(config: &Config) -> Option<String> {
    find(config).map(|(what, remedy)| format!("{what}; {remedy}"))
}

/// Returns a warning if root would leave files that the owner of the data directory cannot open.
pub fn started_by_root(config: &Config) -> Option<String> {
    let dir = &config.process.data_dir;
    let owner = fs::metadata(dir).ok()?.uid();
    let dir = dir.display();
    (geteuid().is_root() && owner != 0).then(|| {
        format!(
            "root runs this node, but user {owner} owns {dir}; before that user starts it again, \
             run `chown -R {owner} {dir}`"
        )
    })
}

fn find(config: &Config) -> Option<(String, String)> {
    let dirs = [Some(&config.process.data_dir), config.process.keep_dir.as_ref()];
    dirs.into_iter().flatten().find_map(|dir| {
        // The node's user owns the directory, unless root does.
        let (caller, owner) = (geteuid().as_raw(), fs::metadata(dir).ok()?.uid());
        let user = if owner == 0 { caller } else { owner };
        if caller != 0 && caller != user {
            return None;
        }
        let is_closed = |path: &Path| match caller {
            0 => {
                user != 0
                    && fs::metadata(path)
                        .is_ok_and(|it| it.uid() != user && it.mode() & 0o060 != 0o060)
            }
            _ => access(path, Access::READ_OK | Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS),
        };
        let mut open = entries(dir);
        open.retain(|path| is_own_entry(path));
        let closed = if is_closed(dir) { dir.clone() } else { first(open, &is_closed)? };
        let owner = fs::metadata(&closed).ok()?.uid();
        let what = format!("user {user} cannot open {}, which user {owner} owns", closed.display());
        if config.cluster.rejoin && closed == config.process.data_dir && entries(dir).is_empty() {
            let remedy = format!(
                "mount its storage; only if that is mounted, run `chown {user} {}` as root",
                dir.display()
            );
            return Some((what, remedy));
        }
        Some((what, format!("as root, run `chown -R {user} {}`", dir.display())))
    })
}

/// Searches these paths, and all below them.
fn first(paths: Vec<PathBuf>, is_wanted: &impl Fn(&Path) -> bool) -> Option<PathBuf> {
    paths.into_iter().find_map(|path| {
        if is_wanted(&path) { Some(path) } else { first(entries(&path), is_wanted) }
    })
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
