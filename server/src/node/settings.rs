//! Describes the settings that should be equal on all nodes, for the comparison between them.
//!
//! A value that has no number of its own is as new as the file that it came from.

use std::path::Path;
use std::time::UNIX_EPOCH;

use leasehold_input::pem;
use sha2::{Digest as _, Sha256};

use crate::access::{self, Access};
use crate::admin::{PERMISSIONS_IGNORED, RISK, Setting};
use crate::config::Config;
use crate::env::Clock as _;
use crate::policy::Enforcer;
use crate::raft::peers::seal;
use crate::rt::clock::OsClock;
use crate::tls::{Mode, Tls};

/// The value of a key that is not set.
const NONE: &str = "none";

/// Returns the settings that only a restart changes.
pub(super) fn fixed(config: &Config, secret: &[u8], previous: Option<&[u8]>) -> Vec<Setting> {
    let (cluster, started_ms) = (&config.cluster, OsClock.wall_ms());
    let written_ms = |key| config.source.file_for(key).map_or(started_ms, modified_ms);
    let plain = |key, value: &dyn ToString| {
        let shown = value.to_string();
        Setting { digest: digest(&shown), shown, ..dated(key, written_ms(key)) }
    };
    let hidden = |key, digest: Option<u64>| match digest {
        Some(digest) => Setting { digest, ..dated(key, written_ms(key)) },
        None => plain(key, &NONE),
    };
    let tls = match config.tls_mode() {
        Mode::Off => "off",
        Mode::Optional => "optional",
        Mode::On => "on",
    };
    let listed =
        |prefixes: &[String]| (!prefixes.is_empty()).then(|| digest(format!("{prefixes:?}")));
    let secret_ms = cluster.secret_file.as_deref().map_or(0, modified_ms);
    vec![
        Setting { digest: seal(secret, 0), ..dated("secret-file", secret_ms) },
        hidden("previous-secret-file", previous.map(|previous| seal(previous, 0))),
        hidden("rescue-token-file", config.process.rescue_token_file.as_ref().map(|_| 1)),
        plain("tls", &tls),
        plain("heartbeat-ms", &cluster.heartbeat_ms),
        plain("election-min-ms", &cluster.election_min_ms),
        plain("election-max-ms", &cluster.election_max_ms),
        plain("auto-transfer", &cluster.auto_transfer),
        plain("rejoin", &cluster.rejoin),
        hidden("keep-dir", config.process.keep_dir.as_ref().map(|_| 1)),
        hidden("audit-prefixes", listed(cluster.audit_prefixes.all())),
        hidden("record-prefixes", listed(cluster.record_prefixes.all())),
        plain("ttl-max-s", &cluster.ttl_max_s),
        hidden("backup-to", cluster.backup_to.as_ref().map(|place| digest(place.to_string()))),
        plain("backup-every-s", &cluster.backup_every_s),
        plain("backup-keep", &cluster.backup_keep),
    ]
}

/// Describes the permissions file, which must just have been read.
pub(super) fn permissions(config: &Config, access: &Access) -> Setting {
    let Some(file) = &config.cluster.permissions else {
        return Setting { shown: NONE.to_owned(), ..dated("permissions", 0) };
    };
    let setting = dated("permissions", modified_ms(file));
    Setting { digest: access.digest(), guards_access: true, ..setting }
}

/// Returns whether the policy overrides a change of the permissions file. A file that is merely older
/// than the edition is no change.
pub(crate) fn ignores_permissions(config: &Config, access: &Access, enforcer: &Enforcer) -> bool {
    let file = config.cluster.permissions.as_deref();
    file.zip(enforcer.applied_ms()).is_some_and(|(file, applied_ms)| {
        modified_ms(file) > applied_ms
            && access::read(file).is_ok_and(|read| read.digest() != access.digest())
    })
}

/// Returns the warning of a node whose permissions file is overridden.
pub(super) fn overridden_file() -> Setting {
    let shown = format!(
        "may have an outdated policy: {PERMISSIONS_IGNORED}, until you run `leaseholdd tenant apply` \
         or `leasehold policy apply`"
    );
    Setting { shown, ..dated(RISK, 0) }
}

/// Describes the cluster's policy; the edition 0 is none.
pub(super) fn policy(edition: u64) -> Setting {
    let shown = if edition == 0 { NONE.to_owned() } else { format!("edition {edition}") };
    let none = dated("policy", 0);
    Setting { digest: edition, version: (edition, 0), shown, guards_access: true, ..none }
}

/// Describes the trusted CAs, in any order, as their file has them now.
pub(crate) fn authorities(config: &Config) -> Option<Setting> {
    let file = config.process.tls_ca.as_deref()?;
    let mut digests: Vec<_> = pem::certificates(file).ok()?.iter().map(digest).collect();
    digests.sort_unstable();
    digests.dedup();
    let digest = digests.iter().fold(0, |all, one| all ^ one);
    Some(Setting {
        digest,
        shown: count(digests.len(), "CA"),
        ..dated("tls-ca", modified_ms(file))
    })
}

/// Describes the revocation lists in use. With a policy, only what they add to it counts.
pub(crate) fn revocations(tls: &Tls, has_policy: bool) -> Setting {
    let (lists, none) = (tls.lists(), dated("tls-crl", 0));
    let Some(version) = lists.version.filter(|_| lists.count > 0 || !has_policy) else {
        return Setting { shown: NONE.to_owned(), ..none };
    };
    let beyond = if has_policy { " beyond the policy" } else { "" };
    let shown = count(lists.count, "revoked certificate") + beyond;
    Setting { digest: lists.digest, version, shown, guards_access: lists.count > 0, ..none }
}

/// Returns a setting without a value, which was written at this Unix time.
fn dated(name: &str, time_ms: u64) -> Setting {
    let (name, shown) = (name.to_owned(), String::new());
    Setting { name, digest: 0, version: (0, time_ms), shown, guards_access: false }
}

fn modified_ms(file: &Path) -> u64 {
    let modified = file.metadata().and_then(|metadata| metadata.modified()).ok();
    modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map_or(0, |it| it.as_millis() as u64)
}

fn digest(bytes: impl AsRef<[u8]>) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("it is longer"))
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
