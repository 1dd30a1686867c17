//! Changes the directory that `init` wrote. A command collects its changes and commits them at the
//! end, so a command that is refused changes nothing. Each file is replaced atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::ErrorKind::{DirectoryNotEmpty, NotFound};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use tempfile::{NamedTempFile, TempPath};

use super::kubernetes::{self, Namespace};
use super::{CA, CONFIG, NODES, PERMISSIONS, REMOVED, at, edit};
use crate::cli::cert;

/// The new text of each file, and its mode if the file is new.
type Changes = BTreeMap<PathBuf, (String, u32)>;

/// A directory that no other command changes meanwhile.
pub(super) struct Directory {
    root: PathBuf,
    changes: Changes,
    deletions: Vec<PathBuf>,
    /// The certificates for the ledger.
    issued: Vec<String>,
    /// The serial numbers that the cluster has revoked, and that the lists on disk may lack.
    pub(super) revoked_elsewhere: Vec<Vec<u8>>,
    /// What to tell the operator once the changes are written.
    pub(super) warning: Option<String>,
    _lock: File,
}

impl Directory {
    /// Locks a directory that `init` wrote.
    pub(super) fn open(root: &Path) -> Result<Self, String> {
        if nodes(root).is_empty() {
            let root = root.display();
            return Err(format!("{root} has no {NODES}/*/; give the --dir that `init` wrote"));
        }
        Self::lock(root)
    }

    /// Locks any directory.
    pub(super) fn lock(root: &Path) -> Result<Self, String> {
        let lock = File::open(root).map_err(at(root))?;
        // Some network file systems cannot lock a directory.
        let _ = flock(&lock, FlockOperation::LockExclusive);
        Ok(Self {
            root: root.to_owned(),
            changes: Changes::new(),
            deletions: Vec::new(),
            issued: Vec::new(),
            revoked_elsewhere: Vec::new(),
            warning: None,
            _lock: lock,
        })
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the directories of the nodes, except those that are being removed.
    pub(super) fn nodes(&self) -> Vec<PathBuf> {
        let mut nodes = nodes(&self.root);
        nodes.retain(|node| !self.changes.contains_key(&node.join(REMOVED)));
        nodes
    }

    /// Returns the nodes' existing files of this name.
    pub(super) fn copies(&self, name: &str) -> Vec<PathBuf> {
        self.nodes().iter().map(|node| node.join(name)).filter(|copy| copy.exists()).collect()
    }

    /// Returns a command line for this directory.
    pub(super) fn command(&self, words: &str) -> String {
        format!("`leaseholdd {words} --dir {}`", self.root.display())
    }

    /// Reads a file, with the changes so far.
    pub(super) fn read(&self, path: &Path) -> Result<String, String> {
        if let Some((text, _)) = self.changes.get(path) {
            return Ok(text.clone());
        }
        // Nodes also read other encodings, which an edit would damage.
        let text = String::from_utf8(fs::read(path).map_err(at(path))?).ok();
        let text = text.filter(|text| !text.contains('\0'));
        text.ok_or_else(|| format!("{}: save it as UTF-8 first", path.display()))
    }

    /// Sets a file's text. An existing file keeps its mode and its owner.
    pub(super) fn put(&mut self, path: PathBuf, text: String, mode: u32) {
        self.changes.insert(path, (text, mode));
    }

    /// Deletes a file, or a directory if it is empty by then.
    pub(super) fn delete(&mut self, path: PathBuf) {
        self.deletions.push(path);
    }

    pub(super) fn is_changed(&self, path: &Path) -> bool {
        self.changes.contains_key(path)
    }

    /// Adds a certificate to the CA's ledger, before any file has it.
    pub(super) fn record(&mut self, certificate: String) {
        self.issued.push(certificate);
    }

    /// Changes a file's text, whose lines `change` sees with LF at their ends.
    pub(super) fn edit(
        &mut self,
        path: &Path,
        change: impl FnOnce(&str) -> Result<String, String>,
    ) -> Result<(), String> {
        let old = self.read(path)?;
        let new = edit::lines(&old, change).map_err(|why| format!("{}: {why}", path.display()))?;
        if new != old {
            self.put(path.to_owned(), new, 0o640);
        }
        Ok(())
    }

    /// Returns the step that brings the changes to the nodes, if they need any.
    pub(super) fn reload_step(&self) -> String {
        let mut files = String::new();
        for node in self.nodes() {
            for path in self.changes.keys().filter(|path| path.starts_with(&node)) {
                let _ = writeln!(files, "  {}", path.display());
            }
        }
        if files.is_empty() {
            return files;
        }
        if let Some(namespace) = Namespace::of(self) {
            // Nodes follow their certificates and revocation lists by themselves.
            let needs_restart = self.changes.keys().any(|path| path.ends_with(PERMISSIONS));
            let restart = if needs_restart { namespace.roll_out() } else { String::new() };
            return format!("give the pods their files:\n{}{restart}", namespace.apply(self));
        }
        format!(
            "give each node its files, and reload it (`systemctl reload leaseholdd`, or \
             SIGHUP):\n{files}{}check with `leasehold status` that no node differs\n",
            self.own_settings_step()
        )
    }

    /// Warns that a changed configuration would overwrite settings that exist only on the nodes.
    pub(super) fn own_settings_step(&self) -> String {
        let mut keys = BTreeSet::new();
        for file in self.copies(CONFIG) {
            let [old, new] = [fs::read_to_string(&file).ok(), self.read(&file).ok()]
                .map(|text| text.and_then(|text| edit::parse(&text).ok()).unwrap_or_default());
            let all = old.keys().chain(new.keys());
            keys.extend(all.filter(|key| old.get(*key) != new.get(*key)).cloned());
        }
        if keys.is_empty() {
            return String::new();
        }
        let keys = Vec::from_iter(keys).join(", ");
        format!("if you have edited {CONFIG} on a node, keep that file and change only: {keys}\n")
    }

    /// Writes the changes, and the files that follow from them.
    pub(super) fn commit(&mut self) -> Result<(), String> {
        self.write()?;
        kubernetes::follow(self)?;
        self.write()
    }

    /// Writes all files under temporary names, and then renames them.
    fn write(&mut self) -> Result<(), String> {
        for certificate in std::mem::take(&mut self.issued) {
            cert::record(&self.join(CA), &certificate)?;
        }
        let mut staged = Vec::new();
        for (path, (text, mode)) in std::mem::take(&mut self.changes) {
            // The nodes' files may have been replaced by links to one file.
            let path = fs::canonicalize(&path).unwrap_or(path);
            let file = stage(&path, &text, mode).map_err(at(&path))?;
            staged.push((file, path));
        }
        // A configuration never names a file that is still missing.
        staged.sort_by_key(|(_, path)| path.ends_with(CONFIG));
        for (file, path) in staged {
            file.persist(&path).map_err(io::Error::from).map_err(at(&path))?;
        }
        for path in self.deletions.drain(..) {
            let deleted =
                if path.is_dir() { fs::remove_dir(&path) } else { fs::remove_file(&path) };
            match deleted {
                Err(error) if !matches!(error.kind(), NotFound | DirectoryNotEmpty) => {
                    eprintln!("leaseholdd: warning: cannot delete {}: {error}", path.display());
                }
                _ => {}
            }
        }
        if let Some(warning) = self.warning.take() {
            eprintln!("leaseholdd: warning: {warning}");
        }
        Ok(())
    }
}

fn stage(path: &Path, text: &str, mut mode: u32) -> io::Result<TempPath> {
    let parent = path.parent().unwrap_or(path);
    fs::create_dir_all(parent)?;
    let mut file = NamedTempFile::new_in(parent)?;
    if let Ok(old) = fs::metadata(path) {
        mode = old.mode() & 0o777;
    }
    // A container may read the files by their group. Only root can always give a file away.
    let model = fs::metadata(path).or_else(|_| fs::metadata(parent))?;
    let _ = fchown(file.as_file(), None, Some(model.gid()));
    let _ = fchown(file.as_file(), Some(model.uid()), None);
    file.as_file().set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file.into_temp_path())
}

/// Returns the directories of the nodes that have not been removed.
pub(super) fn nodes(root: &Path) -> Vec<PathBuf> {
    let mut nodes = entries(&root.join(NODES));
    nodes.retain(|node| node.join(CONFIG).exists() || node.join(PERMISSIONS).exists());
    nodes.retain(|node| !node.join(REMOVED).exists());
    nodes
}

/// Returns the sorted contents of a directory, which may be missing.
pub(super) fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
