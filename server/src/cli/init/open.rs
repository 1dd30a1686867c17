//! `leaseholdd open`: opens a new installation, and may be repeated for ever.
//!
//! The note beside the operator's credentials decides whether a closed cluster is the directory's first
//! (`leasehold_input::unopened`).

use std::time::Duration;

use clap::Parser;
use leasehold_input::unopened::{Found, Note};
use serde::Deserialize;

use super::call::{Call, CallError};
use super::directory::Directory;
use super::{CLIENTS, OPERATOR, Place, at};
use crate::cli::Failure;
use crate::identity::Installation;

const ALREADY: &str = "the cluster grants locks already\n";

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
struct Seen {
    cluster_id: String,
    /// 0 if it grants locks.
    quarantine_ms: u32,
    /// Whether it is closed, and knows of no earlier cluster that was open.
    may_be_new: bool,
}

/// The answer of `leasehold end-quarantine`.
#[derive(Deserialize)]
struct Opened {
    ended: bool,
}

impl Open {
    /// Opens the cluster if that is safe, and returns what to print.
    pub fn run(&self) -> Result<String, Failure> {
        let dir = Directory::open(&self.place.dir)?;
        let (note, timeout) = (note(&dir), format!("--timeout={}ms", self.timeout.as_millis()));
        let cluster: Seen = self.call.run(&dir, &["end-quarantine", "--look", &timeout])?;
        let id = &cluster.cluster_id;
        // Before the opening, so that an interrupted command can be repeated for this cluster alone.
        if cluster.may_be_new { note.bind(id) } else { note.spend() }.map_err(at(note.path()))?;
        if cluster.quarantine_ms == 0 {
            return Ok(ALREADY.to_owned());
        }
        if cluster.may_be_new && self.cluster.is_none() {
            let vouched = installation(&note)?.vouches_for(id);
            vouched.map_err(|why| Failure::not_applied(refusal(&dir, id, why)))?;
        }
        let named = self.cluster.as_ref().unwrap_or(id);
        let opened = self.call.run(&dir, &["end-quarantine", "--yes", &timeout, named]);
        let Opened { ended } = opened.map_err(|CallError { why, .. }| Failure::not_applied(why))?;
        note.spend().map_err(at(note.path()))?;
        Ok(if ended { "the cluster grants locks from now on\n" } else { ALREADY }.to_owned())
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

pub(super) fn note(dir: &Directory) -> Note {
    Note::in_directory(&dir.join(CLIENTS).join(OPERATOR))
}

fn installation(note: &Note) -> Result<Installation, String> {
    Ok(match note.read().map_err(at(note.path()))? {
        Found::Nothing => Installation::Used,
        Found::Copy => Installation::Copied,
        Found::Original(cluster) => cluster.map_or(Installation::Unopened, Installation::Opening),
    })
}
