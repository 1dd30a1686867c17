//! `leaseholdd open`: opens a new installation, and may be repeated for ever.
//!
//! Empty nodes cannot tell a first start from the loss of all disks, but the directory can: `init` leaves a note in it,
//! which is good for one cluster. A copy of the directory would have the note for ever, as when a pipeline checks it
//! out for each run. So the note names its own file, and counts nowhere else.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use clap::Parser;
use serde::Deserialize;

use super::call::Call;
use super::directory::Directory;
use super::{Place, at, policy};
use crate::cli::Failure;
use crate::identity::Installation;

/// The note. Its first line identifies the file, and a second one the cluster that is being opened.
const UNOPENED: &str = "unopened";

/// Open a new installation; on any later cluster of the directory, this opens nothing
#[derive(Debug, Parser)]
#[command(name = "open")]
pub struct Open {
    /// State that the closed cluster with this id is a new installation; needed with a copy of the directory
    #[arg(value_name = "CLUSTER_ID")]
    cluster: Option<String>,
    /// How long to wait for the nodes to start
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = leasehold_input::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    call: Call,
    #[command(flatten)]
    place: Place,
}

/// What the running cluster says of itself.
#[derive(Deserialize)]
struct Cluster {
    cluster_id: String,
    /// 0 if it grants locks.
    quarantine_ms: u32,
    /// Whether it is closed, and knows of no earlier cluster that was open.
    may_be_new: bool,
}

impl Open {
    /// Opens the cluster if that is safe, and returns what to print.
    pub fn run(&self) -> Result<String, Failure> {
        let mut dir = Directory::open(&self.place.dir)?;
        let timeout = format!("--timeout={}ms", self.timeout.as_millis());
        let cluster: Cluster = self.call.run(&dir, &["end-quarantine", "--look", &timeout])?;
        let id = &cluster.cluster_id;
        let is_unnamed_candidate = cluster.may_be_new && self.cluster.is_none();
        if is_unnamed_candidate {
            claim(&dir, id).map_err(|why| Failure::not_applied(refusal(&dir, id, &why)))?;
        }
        // Whatever comes of it, a cluster that is not waiting for this command shows that the directory is in use.
        if !cluster.may_be_new {
            forget_note(&mut dir)?;
        }
        if cluster.quarantine_ms == 0 {
            return Ok("the cluster grants locks already\n".to_owned());
        }
        let named = self.cluster.as_ref().unwrap_or(id);
        let said = self.call.relay(&dir, &["end-quarantine", "--yes", &timeout, "--", named]);
        let said = said.map_err(Failure::not_applied)?;
        forget_note(&mut dir)?;
        Ok(said)
    }
}

fn refusal(dir: &Directory, id: &str, why: &str) -> String {
    format!(
        "the cluster is closed, and may follow a loss of data: {why}.\n\
         Check that the volumes are mounted. If the data is lost, restore a backup, or run {}: \
         docs/operate/restore.md#reopen-the-cluster\n\
         Only if no earlier cluster has had clients, run this by hand: {}",
        dir.command("reopen"),
        dir.command(&format!("open {id}"))
    )
}

/// Leaves the note in a new directory.
pub(super) fn write_note(root: &Path) -> Result<(), String> {
    let path = root.join(UNOPENED);
    let written = File::create_new(&path).and_then(|mut file| {
        writeln!(file, "{}", identity_of(&file)?)?;
        file.sync_all()
    });
    written.map_err(at(&path))
}

/// Makes sure that the directory opens no further cluster.
pub(super) fn forget_note(dir: &mut Directory) -> Result<(), String> {
    match read_note(dir)? {
        // A copy may be read-only, and its note counts for nothing.
        Installation::Used | Installation::Copied => Ok(()),
        Installation::Unopened | Installation::Opening(_) => {
            dir.delete(dir.join(UNOPENED));
            dir.commit()
        }
    }
}

/// Spends the note on this cluster, before that is opened. Fails with the reason why it cannot.
fn claim(dir: &Directory, cluster_id: &str) -> Result<(), String> {
    let has_had_another = policy::is_based_on_another(dir, cluster_id);
    let installation = if has_had_another { Installation::Used } else { read_note(dir)? };
    installation.vouches_for(cluster_id)?;
    if installation != Installation::Unopened {
        return Ok(());
    }
    // In place, because a new file would be a copy.
    let path = dir.join(UNOPENED);
    let written = File::options().append(true).open(&path).and_then(|mut file| {
        writeln!(file, "{cluster_id}")?;
        file.sync_all()
    });
    written.map_err(at(&path))
}

fn read_note(dir: &Directory) -> Result<Installation, String> {
    let path = dir.join(UNOPENED);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Installation::Used),
        file => file.map_err(at(&path))?,
    };
    let (text, identity) = (dir.read(&path)?, identity_of(&file).map_err(at(&path))?);
    let mut lines = text.lines();
    if lines.next() != Some(&identity) {
        return Ok(Installation::Copied);
    }
    Ok(lines.next().map_or(Installation::Unopened, |id| Installation::Opening(id.to_owned())))
}

/// Returns what a file keeps when it is renamed or gets another owner, and no copy of it has. An inode's number alone is
/// reused when a directory is deleted and put back.
fn identity_of(file: &File) -> io::Result<String> {
    let metadata = file.metadata()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("inode {}, created {}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}
