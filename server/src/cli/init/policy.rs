//! The directory's copy of the cluster's policy, and `tenant apply`, which makes the whole directory the
//! policy.
//!
//! The copy consists of the nodes' permissions files, with which a new node starts. The directory also
//! records the cluster and the edition that those files are based on. So a command can tell an old
//! copy, which it may update, from a copy with changes that the cluster has lost in a restore.
//!
//! The edition alone would not do, because editions repeat after a restore. Nor would the files' dates, because
//! a copy gets new ones. A directory that is not a known ancestor of the policy needs `--replace` if it
//! differs. Overwritten files are kept.
//!
//! A policy that a directory has applied ends with a comment that says so. `leasehold policy apply` then only
//! adds to it. The directory is what survives a loss, and would undo a withdrawal that it has not seen.
//!
//! A directory that records no cluster is protected after a restore only if its edition is higher than the
//! cluster's, or if the cluster's lacks one of its `tenant revoke` changes.

use std::path::{Path, PathBuf};

use clap::Args;
use sha2::{Digest as _, Sha256};

use super::call::{Call, CallError, Policy};
use super::client::{OPERATOR_RIGHTS, TOKEN_HASHES, tenant_rights};
use super::directory::Directory;
use super::{CA, OPERATOR, PERMISSIONS, Place, edit, reopen, revocations, revoke};
use crate::access::{self, Revoked};
use crate::cli::cert::{CRL, Ledger};
use crate::cli::{Failure, hex, path_parser};
use crate::policy::dropped_rights;

/// The file with the edition that the directory is based on.
const EDITION: &str = "policy-edition";
/// The file with the id of the cluster that had that edition. Releases before 0.6.0 wrote none.
const CLUSTER: &str = "policy-cluster";
/// The directory with the permissions that commands have overwritten.
const REPLACED: &str = "replaced";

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
        let given = self.permissions.as_deref().map_or_else(|| common_permissions(&dir), read)?;
        let policy = self.call.fetch(&dir)?;
        let text = if self.allow_revival {
            given.clone()
        } else {
            with_withdrawals(&dir, &policy, &given)?
        };
        let revival = if self.allow_revival { &["--allow-revival"][..] } else { &[] };
        let based_on = match self.replace {
            Some(edition) => edition,
            None if is_ancestor(&dir, &policy)? => edition(&dir)?,
            None if self.dry_run => policy.edition,
            None => {
                check_equal(&dir, &self.call, &policy, &text, revival).map(|()| policy.edition)?
            }
        };
        // The directory's edition says nothing about the age of a file that was put into it. With
        // another edition, the cluster refuses the change anyway.
        let is_confirmed = self.replace.is_some() || self.allow_revival;
        let follows_a_policy = policy.edition > 0 && based_on == policy.edition;
        if follows_a_policy && !is_confirmed && !self.dry_run {
            self.call.check_returns_nothing(&dir, &text)?;
        }
        // As it is, so that a refusal names the certificates that --allow-revival would revive.
        let crl = list(&dir)?;
        if !self.allow_revival && !is_current(&dir, &policy)? {
            revoke::follow(&mut dir, &self.call, &policy).map_err(CallError::from)?;
        }
        let flags = [revival, if self.dry_run { &["--dry-run"] } else { &[] }].concat();
        let applied = self.call.apply(&dir, based_on, (&text, crl.as_deref()), &flags)?;
        let report = applied.report(&applied.changes);
        if self.dry_run {
            return Ok(report);
        }
        if self.permissions.is_some() || text != given {
            set_permissions(&mut dir, &text);
        }
        set_basis(&mut dir, &policy, applied.edition);
        dir.commit()?;
        // A restored cluster waits for just this.
        reopen::open(&dir, &self.call, &report, &["--if-restored"])
    }
}

/// Whether the directory is based on the cluster's present edition, or on one that has led to it. After
/// a restore, the numbers of editions repeat, but the cluster has a new id.
fn is_ancestor(dir: &Directory, policy: &Policy) -> Result<bool, String> {
    let cluster = dir.read(&dir.join(CLUSTER)).ok().filter(|_| is_carried(dir));
    let edition = edition(dir)?;
    let is_same = match cluster {
        Some(cluster) => {
            let mut inherited = policy.inherited_editions.iter();
            cluster.contains(&policy.cluster_id)
                || inherited.any(|(id, last)| cluster.contains(id) && edition <= *last)
        }
        None => edition == policy.edition || !has_later_revocation(dir, policy),
    };
    Ok(is_same && edition <= policy.edition && policy.edition > 0)
}

/// Whether the directory is based on the cluster's present edition.
fn is_current(dir: &Directory, policy: &Policy) -> Result<bool, String> {
    Ok(is_ancestor(dir, policy)? && edition(dir)? == policy.edition)
}

/// Whether the directory is based on this cluster, or on one from which it has inherited its policy.
pub(super) fn is_of_known_cluster(dir: &Directory, policy: &Policy) -> bool {
    let cluster = dir.read(&dir.join(CLUSTER)).unwrap_or_default();
    policy.inherited_editions.keys().chain([&policy.cluster_id]).any(|id| cluster.contains(id))
}

/// Which of the directory and the cluster has the later permissions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Newer {
    /// The directory has all that the policy has, and perhaps more.
    Directory,
    Policy,
    /// Both have changed since a restore, or the directory has no edition to compare.
    Unknown,
}

pub(super) fn newer(dir: &Directory, policy: &Policy) -> Result<Newer, String> {
    let edition = edition(dir)?;
    if policy.edition == 0 {
        return Ok(Newer::Directory);
    }
    // Its files may have been edited, and applied with `leasehold policy apply`.
    if !is_carried(dir) {
        return Ok(Newer::Unknown);
    }
    if edition < policy.edition && is_ancestor(dir, policy)? {
        return Ok(Newer::Policy);
    }
    // The last edition that the directory and the cluster can have in common.
    let cluster = dir.read(&dir.join(CLUSTER)).unwrap_or_default();
    let inherited = &policy.inherited_editions;
    let common = if cluster.contains(&policy.cluster_id) {
        Some(policy.edition)
    } else {
        let own = inherited.iter().find(|(id, _)| cluster.contains(*id)).map(|(_, last)| last);
        // The directory may be based on an earlier restore of the same backup.
        own.or_else(|| inherited.values().max()).copied()
    };
    let has_all = common == Some(policy.edition) && edition >= policy.edition;
    Ok(if has_all { Newer::Directory } else { Newer::Unknown })
}

/// Whether the directory has a `tenant revoke` that the policy lacks. No earlier edition can have one.
fn has_later_revocation(dir: &Directory, policy: &Policy) -> bool {
    let parse = |text: &str| access::parse(&edit::line_feeds(text)).unwrap_or_default();
    let (own, enforced) =
        (parse(&common_permissions(dir).unwrap_or_default()), parse(&policy.permissions));
    own.identities().any(|it| {
        enforced
            .named(&it.name)
            .is_some_and(|other| other.certificates_since < it.certificates_since)
    })
}

/// Fails if these permissions would change what the cluster enforces. Further revoked certificates
/// alone need no confirmation, because an old list can undo nothing.
pub(super) fn check_equal(
    dir: &Directory,
    call: &Call,
    policy: &Policy,
    permissions: &str,
    flags: &[&str],
) -> Result<(), CallError> {
    let (edition, flags) = (policy.edition, [flags, &["--dry-run"]].concat());
    let try_with = |crl| call.apply(dir, edition, (permissions, crl), &flags).map_err(|it| it.why);
    if try_with(None)?.differences.is_empty() {
        return Ok(());
    }
    let crl = list(dir)?;
    let tried = try_with(crl.as_deref())?;
    Err(format!(
        "the directory differs from what the nodes enforce, and may be older or newer; it would make \
         these changes:\n{}\nif it is the newest copy, add --replace {edition}",
        tried.differences.join("\n")
    )
    .into())
}

/// Whether the directory knows that the cluster has a policy. If not, the cluster may still have one.
pub(super) fn is_carried(dir: &Directory) -> bool {
    dir.join(EDITION).exists()
}

/// Whether the permissions have the form that `init` gives them, and nothing is revoked. Otherwise a
/// cluster without a policy has got its changes of access as files.
pub(super) fn is_as_init_wrote(dir: &Directory) -> Result<bool, String> {
    let text = common_permissions(dir)?;
    let is_plain = |(name, section): (String, toml::Value)| {
        let mut rights = section.as_table().cloned().unwrap_or_default();
        let has_several_tokens = rights.remove(TOKEN_HASHES).is_some_and(|hashes| !hashes.is_str());
        let initial = match name.as_str() {
            OPERATOR => OPERATOR_RIGHTS.to_owned(),
            tenant => tenant_rights(tenant),
        };
        !has_several_tokens && edit::parse(&initial) == Ok(rights)
    };
    Ok(!text.contains('#')
        && edit::parse(&text)?.into_iter().all(is_plain)
        && revoke::on_record(dir, &Ledger::read(&dir.join(CA))?)?.is_empty())
}

/// Returns permissions that also revoke what any node's copy in the directory revokes.
pub(super) fn with_own_revocations(dir: &Directory, text: &str) -> Result<String, String> {
    revocations::join(text, &own_revocations(dir))
}

/// Returns permissions that also record the rights that they withdraw, so that the directory knows them after a loss.
fn with_withdrawals(dir: &Directory, policy: &Policy, text: &str) -> Result<String, String> {
    let former = match policy.edition {
        0 => common_permissions(dir).unwrap_or_default(),
        _ => policy.permissions.clone(),
    };
    let former = access::parse_accepted(&edit::line_feeds(&former)).unwrap_or_default();
    let mut revoked = own_revocations(dir);
    revoked.rights.extend(&former.revoked().rights);
    revoked.rights.extend(dropped_rights(&former, &revocations::parse(text)?));
    revocations::join(text, &revoked)
}

fn own_revocations(dir: &Directory) -> Revoked {
    let mut all = Revoked::default();
    // A damaged copy must not prevent its own replacement.
    for copy in dir.copies(PERMISSIONS).into_iter().flat_map(|copy| access::read(&copy)) {
        all.join(copy.revoked());
    }
    all
}

/// Brings the directory's copy up to date, unless it has an unapplied change. Fails if it may have
/// changes that the cluster has lost.
pub(super) fn follow(dir: &mut Directory, call: &Call, policy: &Policy) -> Result<(), String> {
    if !is_ancestor(dir, policy)? {
        let (own, crl) = (common_permissions(dir)?, list(dir)?);
        let tried = call.apply(dir, policy.edition, (&own, crl.as_deref()), &["--dry-run"]);
        let found = tried.map_or_else(|error| error.why, |tried| tried.differences.join("\n"));
        if !found.is_empty() {
            return Err(format!(
                "the directory is ahead of the cluster, or from an earlier one, as after a restore:\n\
                 {found}\n{} shows what the cluster lacks, and applies it. To take the cluster's \
                 permissions instead, delete {}",
                dir.command("tenant apply"),
                dir.join(EDITION).display()
            ));
        }
    }
    let is_current = is_current(dir, policy)?;
    if !is_current {
        revoke::follow(dir, call, policy)?;
    }
    set_basis(dir, policy, policy.edition);
    let permissions = edit::line_feeds(&policy.permissions);
    if common_permissions(dir).is_ok_and(|own| edit::line_feeds(&own) == permissions) {
        return Ok(());
    }
    dir.warning = Some(if is_current {
        let show = dir.command("tenant apply --dry-run");
        format!("the directory has other changes, which are not applied; see {show}")
    } else {
        let joined = with_own_revocations(dir, &policy.permissions)?;
        set_permissions(dir, &joined);
        let replaced = dir.join(REPLACED);
        format!(
            "the directory now has the cluster's permissions; its own are in {}",
            replaced.display()
        )
    });
    Ok(())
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

pub(super) fn set_basis(dir: &mut Directory, of: &Policy, edition: u64) {
    dir.put(dir.join(EDITION), format!("{edition}\n"), 0o644);
    dir.put(dir.join(CLUSTER), format!("{}\n", of.cluster_id), 0o644);
}

/// Keeps what it overwrites, which may have changes that were never applied.
pub(super) fn set_permissions(dir: &mut Directory, text: &str) {
    for copy in dir.copies(PERMISSIONS) {
        if let Some(old) = leasehold_input::toml::read(&copy).ok().filter(|old| old != text) {
            let name = format!("permissions-{}.toml", hex(&Sha256::digest(&old)[..4]));
            dir.put(dir.join(REPLACED).join(name), old, 0o640);
        }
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
