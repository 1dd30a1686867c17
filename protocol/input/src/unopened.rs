//! The note with which an administrator's credentials open one new installation.
//!
//! Empty nodes cannot tell a first start from the loss of all disks, but the credentials can: `leaseholdd init` leaves
//! a note beside them, which is good for the first cluster that they reach. A copy would have the note for ever, as
//! when a pipeline checks it out for each run. So only the original counts, and a copy tells the original what it
//! does, if that is still where it was written.
//!
//! The note's lines identify the original file, give its path, and name the cluster once there is one.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The name of the note's file.
pub const FILE: &str = "unopened";

/// What a directory of credentials has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The note is spent, or there never was one.
    Nothing,
    /// A copy of the note, which counts for nothing.
    Copy,
    /// The original, with the id of its cluster if it has reached one.
    Original(Option<String>),
}

/// The note in a directory of credentials.
#[derive(Clone, Debug)]
pub struct Note(PathBuf);

impl Note {
    /// Names the note in this directory, which need not have one.
    pub fn in_directory(credentials: &Path) -> Self {
        Self(credentials.join(FILE))
    }

    /// Returns the path of its file.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes a new note.
    pub fn create(&self) -> io::Result<()> {
        let mut file = File::create_new(&self.0)?;
        let path = self.0.canonicalize()?;
        let path = path.to_str().filter(|path| !path.contains('\n')).unwrap_or_default();
        writeln!(file, "{}\n{path}", identity_of(&self.0)?)?;
        file.sync_all()
    }

    /// Looks for the note.
    pub fn read(&self) -> io::Result<Found> {
        let Some(text) = read_if_there(&self.0)? else { return Ok(Found::Nothing) };
        Ok(if is_original(&self.0, &text) {
            Found::Original(cluster_in(&text))
        } else {
            Found::Copy
        })
    }

    /// Makes the original good for no other cluster than this one, unless it has one already.
    pub fn bind(&self, cluster_id: &str) -> io::Result<()> {
        let Some(original) = self.original()? else { return Ok(()) };
        if cluster_in(&fs::read_to_string(&original)?).is_some() {
            return Ok(());
        }
        // In place, because a new file would be a copy.
        let mut file = File::options().append(true).open(original)?;
        file.write_all(format!("{cluster_id}\n").as_bytes())?;
        file.sync_all()
    }

    /// Makes the original good for no cluster at all.
    pub fn spend(&self) -> io::Result<()> {
        let Some(original) = self.original()? else { return Ok(()) };
        match fs::remove_file(&original) {
            // Another run of the same script was faster.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(original.with_file_name("."))?.sync_all()),
        }
    }

    /// Returns the path of the original, if this machine has it.
    fn original(&self) -> io::Result<Option<PathBuf>> {
        let Some(text) = read_if_there(&self.0)? else { return Ok(None) };
        let written_at = text.lines().nth(1).map(PathBuf::from);
        Ok([self.0.clone()].into_iter().chain(written_at).find(|path| is_original(path, &text)))
    }
}

fn read_if_there(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

fn cluster_in(note: &str) -> Option<String> {
    note.lines().nth(2).map(str::to_owned)
}

fn is_original(path: &Path, note: &str) -> bool {
    path.ends_with(FILE) && identity_of(path).is_ok_and(|own| note.lines().next() == Some(&own))
}

/// Returns what a file keeps when it is renamed or gets another owner, and no copy of it has. An inode's number alone is
/// reused when a directory is deleted and put back.
fn identity_of(path: &Path) -> io::Result<String> {
    let metadata = path.metadata()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("inode {}, created {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}
