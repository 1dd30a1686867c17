//! What the loss of all data directories would cost, and what to set against it.

use super::{Check, Finding};
use crate::config::{Config, HERITAGE_FILE};
use crate::env::Clock as _;
use crate::identity::{Heritage, KEPT, is_ahead};
use crate::rt::clock::OsClock;

const LOSS: Check = Check("loss-of-all-disks");
const IF_LOST: &str = "if all data directories are lost";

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
                format_args!("once `leasehold sessions` shows none, delete {HERITAGE_FILE} and any file {KEPT} in {}, and restart the node with its data", process.data_dir.display()),
            )
        });
    }
    // `keep-dir` remembers the tokens, unless it is lost too.
    let is_exposed = |base: &u64| is_ahead(*base, wall_ms, cluster.token_floor);
    if let Some(base) = kept.map(|kept| kept.token_base).filter(is_exposed) {
        let if_lost = if process.keep_dir.is_some() { "if keep-dir is lost too" } else { IF_LOST };
        findings.push(LOSS.warning(
            format_args!("the tokens are ahead of the clock; {if_lost}, they fall"),
            format_args!("set token-floor = {base} on every node"),
        ));
    }
    findings
}
