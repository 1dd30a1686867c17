//! The directory's copy of the cluster's policy, and `tenant apply`, which makes the whole directory the
//! policy.
//!
//! The copy consists of the nodes' permissions files, with which a new node starts, and of the number
//! of the edition that they are based on. That number tells an unapplied change from an old copy.

use std::path::{Path, PathBuf};

use clap::Args;

use super::call::{Call, CallError, Policy};
use super::directory::Directory;
use super::{CA, PERMISSIONS, Place, edit};
use crate::access;
use crate::cli::cert::CRL;
use crate::cli::{Failure, path_parser};
use crate::node::settings::modified_ms;
use crate::policy::FILE_DATE;

/// The file with the edition that the directory is based on.
const EDITION: &str = "policy-edition";

/// `leaseholdd tenant apply`.
#[derive(Debug, Args)]
pub struct Apply {
    /// Apply this file, and then copy it over the permissions of every node in DIR
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    permissions: Option<PathBuf>,
    /// Only show the difference
    #[arg(long)]
    dry_run: bool,
    /// Replace this edition of the policy, although DIR is based on another one
    #[arg(long, value_name = "EDITION")]
    replace: Option<u64>,
    /// Confirm that withdrawn credentials may work again
    #[arg(long)]
    allow_revival: bool,
    #[command(flatten)]
    call: Call,
    #[command(flatten)]
    place: Place,
}

impl Apply {
    pub(super) fn run(&self) -> Result<String, Failure> {
        let mut dir = Directory::open(&self.place.dir)?;
        let text = self.permissions.as_deref().map_or_else(|| common_permissions(&dir), read)?;
        let based_on = self.replace.map_or_else(|| edition(&dir), Ok)?;
        if based_on == 0 && self.replace.is_none() && !self.dry_run {
            check_first(&dir, &self.call, Intent::WholeDirectory)?;
        }
        let flags = [(self.dry_run, "--dry-run"), (self.allow_revival, "--allow-revival")];
        let flags: Vec<_> = flags.iter().filter(|(is_set, _)| *is_set).map(|it| it.1).collect();
        let (report, next) =
            self.call.apply(&dir, based_on, (&text, list(&dir)?.as_deref()), &flags)?;
        if !self.dry_run {
            if self.permissions.is_some() {
                set_permissions(&mut dir, &text);
            }
            set_edition(&mut dir, next);
            dir.commit()?;
        }
        Ok(report)
    }
}

/// What the operator expects of the first edition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// It differs from what the nodes enforce only by the command's change.
    OneChange,
    /// It has everything that was changed in the directory since the nodes got their files.
    WholeDirectory,
}

/// Fails if a first edition from this directory would change more than the operator expects.
pub(super) fn check_first(dir: &Directory, call: &Call, intent: Intent) -> Result<(), Failure> {
    let Some(file) = dir.copies(PERMISSIONS).into_iter().next() else { return Ok(()) };
    let crl = if intent == Intent::OneChange { list(dir)? } else { None };
    let checked = call.apply(dir, 0, (&read(&file)?, crl.as_deref()), &["--dry-run"]);
    let (report, _) = checked.map_err(|error| CallError::from(error.why))?;
    let changes: Vec<_> =
        report.lines().filter(|it| it.starts_with(['+', '-', '~', '!'])).collect();
    // Without an edition, only the dates tell an old copy. A leader before 0.5.0 names none.
    let date = report.lines().find_map(|line| line.strip_prefix(FILE_DATE)?.parse().ok());
    let is_newer = date.is_none_or(|date: u64| date < modified_ms(&file));
    if changes.is_empty() || intent == Intent::WholeDirectory && is_newer {
        return Ok(());
    }
    Err(CallError::from(format!(
        "the directory differs from what the nodes enforce, so the first edition would also make \
         these changes:\n{}\nuse the newest copy of the directory, or add --replace 0",
        changes.join("\n")
    ))
    .into())
}

/// Whether the directory knows that the cluster has a policy. If not, the cluster may still have one.
pub(super) fn is_carried(dir: &Directory) -> bool {
    dir.join(EDITION).exists()
}

/// Brings the directory's copy up to date, unless it has an unapplied change.
pub(super) fn follow(dir: &mut Directory, policy: &Policy) {
    let is_current = edition(dir) == Ok(policy.edition);
    set_edition(dir, policy.edition);
    let permissions = edit::line_feeds(&policy.permissions);
    if common_permissions(dir).is_ok_and(|own| edit::line_feeds(&own) == permissions) {
        return;
    }
    dir.warning = Some(if is_current {
        let show = dir.command("tenant apply --dry-run");
        format!("the directory has other changes, which are not applied; see {show}")
    } else {
        set_permissions(dir, &policy.permissions);
        "the directory was out of date, and now has the cluster's permissions; repeat any change \
         that you had not applied"
            .to_owned()
    });
}

fn edition(dir: &Directory) -> Result<u64, String> {
    if !is_carried(dir) {
        return Ok(0);
    }
    let file = dir.join(EDITION);
    let number = leasehold_input::toml::read(&file).ok();
    let number = number.and_then(|text| text.trim_start_matches('\u{feff}').trim().parse().ok());
    number.ok_or_else(|| format!("{}: it must contain the number of an edition", file.display()))
}

pub(super) fn set_edition(dir: &mut Directory, edition: u64) {
    dir.put(dir.join(EDITION), format!("{edition}\n"), 0o644);
}

fn set_permissions(dir: &mut Directory, text: &str) {
    for copy in dir.copies(PERMISSIONS) {
        dir.put(copy, text.to_owned(), 0o640);
    }
}

/// Returns the text of the nodes' permissions files, which must be equal.
pub(super) fn common_permissions(dir: &Directory) -> Result<String, String> {
    let mut copies = dir.copies(PERMISSIONS).into_iter();
    let first = copies.next().ok_or_else(|| format!("no node has a {PERMISSIONS}"))?;
    let text = read(&first)?;
    for other in copies {
        if edit::line_feeds(&read(&other)?) != edit::line_feeds(&text) {
            let apply = dir.command("tenant apply --permissions FILE");
            let (first, other) = (first.display(), other.display());
            return Err(format!("{first} and {other} differ; choose one with {apply}"));
        }
    }
    Ok(text)
}

fn read(permissions: &Path) -> Result<String, String> {
    access::read(permissions)?;
    leasehold_input::toml::read(permissions)
}

/// Returns the directory's revocation list. One of 0.2.0 has none before its first revocation.
pub(super) fn list(dir: &Directory) -> Result<Option<String>, String> {
    let mut lists = [dir.join(CA).join(CRL)].into_iter().chain(dir.copies(CRL));
    lists.find(|list| list.exists() || dir.is_changed(list)).map(|list| dir.read(&list)).transpose()
}
