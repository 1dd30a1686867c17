//! What the loss of all data directories would cost, and what to set against it.

use super::{Check, Finding};
use crate::config::{Config, HERITAGE_FILE};
use crate::env::Clock as _;
use crate::identity::{FirstStart, Heritage, KEPT, token_base};
use crate::rt::clock::OsClock;

const FIRST_START: Check = Check("first-start");
const LOSS: Check = Check("loss-of-all-disks");
const IF_LOST: &str = "if all data directories are lost";
const SET_KEEP_DIR: &str = "set keep-dir on every node, to a directory outside data-dir that the service may \
                            write: docs/operate/storage.md#mount-the-storage";

/// Checks a member.
pub(super) fn check(config: &Config, heritage: &Heritage) -> Vec<Finding> {
    let kept = Some(heritage).filter(|it| it.is_known());
    let (Config { cluster, process, .. }, wall_ms) = (config, OsClock.wall_ms());
    let mut findings = Vec::new();
    if let Some(kept) = kept.filter(|kept| kept.ttl_ms > cluster.ttl_ms_max()) {
        let ttl_s = kept.ttl_ms / 1_000;
        let what =
            format!("sessions from before ttl-max-s was lowered may have a TTL of {ttl_s} s");
        findings.push(if process.keep_dir.is_some() {
            // That is safe, and no single node can change it: its peers would hand the old value back.
            LOSS.ok(format_args!("{what}; {IF_LOST}, the next quarantine lasts that long"))
        } else {
            LOSS.warning(
                format_args!("{what}; {IF_LOST}, they outlast the quarantine"),
                format_args!("once `leasehold sessions` shows none, delete {HERITAGE_FILE} and {KEPT} in {}, and restart the node with its data", process.data_dir.display()),
            )
        });
    }
    if process.keep_dir.is_some() {
        return findings;
    }
    let grants = format!("{IF_LOST}, a new cluster grants locks that clients still hold");
    match &process.first_start_file {
        None if process.join => {}
        None => findings.push(FIRST_START.warning(
            grants,
            "set first-start-file = \"/etc/leasehold/first-start\" on every \
             node, without making that file: docs/operate/restore.md#if-all-disks-are-lost",
        )),
        Some(file) if FirstStart::read(file).is_valid(wall_ms) => {
            let remedy =
                format_args!("delete {}, or wait an hour until it expires", file.display());
            findings.push(FIRST_START.warning(grants, remedy));
        }
        Some(_) => {}
    }
    // A little more than a clock's usual error, in tokens.
    let next_base = token_base(wall_ms + 60_000, cluster.token_floor);
    if let Some(base) = kept.map(|it| it.token_base).filter(|base| *base > next_base) {
        findings.push(LOSS.warning(
            format_args!("the tokens are ahead of the clock; {IF_LOST}, they fall"),
            format_args!("set token-floor = {base} on every node, and restart them one at a time"),
        ));
    } else if cluster.rejoin {
        let what =
            format_args!("{IF_LOST}, so is the access policy, and revoked credentials work again");
        findings.push(LOSS.warning(what, SET_KEEP_DIR));
    }
    findings
}
