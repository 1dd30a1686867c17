//! Turns the data directory of a surviving node into a backup, so that one procedure serves every loss.
//!
//! The backup has the states that `recover` would read, so restoring it is as safe. The directory is locked
//! meanwhile, which shows that its node has stopped.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use leasehold_core::State;
use leasehold_core::backup::{Contents, Inspector};
use leasehold_core::snapshot::Encoder;
use leasehold_protocol::backup::BackupWriter;

use super::{RestoreError, read_backup, survivor};

/// The name that stands for standard output.
const STANDARD_OUTPUT: &str = "-";

/// What the command line requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvage {
    /// The survivor's data directory.
    pub from: PathBuf,
    /// The backup, which must not exist yet.
    pub to: PathBuf,
}

impl Salvage {
    /// Writes the backup, and prints what it has to standard error.
    pub fn run(&self) -> Result<(), RestoreError> {
        let bytes = backup_of(&self.from)?;
        let mut inspector = Inspector::new();
        let unsound = |source| RestoreError::Unsound { path: self.from.clone(), source };
        let contents = inspector.feed(&bytes).and_then(|()| inspector.finish()).map_err(unsound)?;
        let unwritten = |source| RestoreError::Write { path: self.to.clone(), source };
        if self.to == Path::new(STANDARD_OUTPUT) {
            print(&bytes).map_err(unwritten)?;
        } else {
            create(&self.to, &bytes).map_err(unwritten)?;
            read_backup(&self.to)?;
        }
        eprint!("{}", summary(&contents));
        Ok(())
    }
}

fn backup_of(dir: &Path) -> Result<Vec<u8>, RestoreError> {
    let encode = |state: &State| (state.about(), Encoder::redacted(state).collect::<Vec<_>>());
    let (header, shards) = survivor::read_shards(dir, encode)?;
    let (mut writer, mut bytes) = BackupWriter::new(&header);
    for (about, pieces) in shards {
        bytes.extend(writer.shard(&about));
        for piece in pieces {
            bytes.extend(writer.piece(&piece));
        }
        bytes.extend(writer.shard_end());
    }
    bytes.extend(writer.finish());
    Ok(bytes)
}

fn print(bytes: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    if output.is_terminal() {
        let why = "standard output is a terminal, which would damage the backup; redirect it, \
                   and run `kubectl exec` without -t";
        return Err(io::Error::other(why));
    }
    output.write_all(bytes)?;
    output.flush()
}

/// Only its owner may read the file, because it shows who held which locks.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    // A part of a backup would only be in the way of the next attempt.
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

fn summary(contents: &Contents) -> String {
    let policy = match &contents.policy {
        Some(policy) => format!("edition {} of the access policy", policy.edition),
        None => "no access policy".to_owned(),
    };
    let (cluster, shards) = (contents.header.cluster, contents.header.shards);
    format!(
        "salvaged {shards} shard(s) of cluster {cluster}, with {policy}\n\
         next: if the other nodes' data can never come back, restore this backup: docs/operate/restore.md\n"
    )
}
