//! The audit trail beside the log: one JSON object per line, whatever `log-format` says, with the
//! target `audit`. It begins with the permissions file: without one there is nobody to name. Grants
//! are in it only for the keys of `audit-prefixes`, and `audited` writes those.
//!
//! Never writes a token, a secret, or more than 32 bits of a token's hash. Whoever connects or is
//! refused again and again cannot fill the disk, or hide what others do: a few of its lines are written,
//! the others counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_protocol::ids::LeaseId;

use super::{Credential, Principal, Remote};

/// Lines of one event that an identity can cause between two calls of `next_period`. All clients that
/// have shown none share theirs.
const LINES_MAX: u32 = 10;
/// The same for switch-overs. An operator may move all elections of a site at once.
const SWITCH_OVERS_MAX: u32 = 500;

/// The events that a client can cause without limit.
const LIMITED: [&str; 4] = [CONNECTED, TURNED_AWAY, REFUSED, SWITCH_OVER];
const CONNECTED: &str = "connected";
const TURNED_AWAY: &str = "turned_away";
const REFUSED: &str = "refused";
const SWITCH_OVER: &str = "switch_over";

fn lines_max(event: &str) -> u32 {
    if event == SWITCH_OVER { SWITCH_OVERS_MAX } else { LINES_MAX }
}

/// Since the last call of `next_period`; of the process, as the log is.
static EVENTS: Mutex<Events> = Mutex::new(Events(BTreeMap::new()));

/// How often each event of `LIMITED` happened, by identity; "" is none.
#[derive(Default)]
struct Events(BTreeMap<Box<str>, [u32; LIMITED.len()]>);

impl Events {
    /// Counts an event. Returns whether it is written.
    fn count(&mut self, event: &str, identity: &str) -> bool {
        let counts = self.0.entry(identity.into()).or_default();
        let same = LIMITED.iter().position(|limited| *limited == event).expect("it is limited");
        counts[same] += 1;
        counts[same] <= lines_max(event)
    }

    /// Returns the events that were not written: identity, event and number.
    fn left_out(&self) -> impl Iterator<Item = (&str, &'static str, u32)> {
        self.0.iter().flat_map(|(identity, counts)| {
            let events = LIMITED.into_iter().zip(*counts);
            let left_out = events.map(|(event, n)| (event, n.saturating_sub(lines_max(event))));
            left_out.filter(|(_, n)| *n > 0).map(|(event, n)| (&**identity, event, n))
        })
    }
}

fn events() -> MutexGuard<'static, Events> {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Allows further lines, and writes how many were left out.
pub(super) fn next_period() {
    let events = std::mem::take(&mut *events());
    for (identity, of, lines) in events.left_out() {
        tracing::warn!(target: "audit", event = "left_out", identity = known(identity), of, lines);
    }
}

fn known(identity: &str) -> Option<&str> {
    (!identity.is_empty()).then_some(identity)
}

/// A client has shown who it is.
pub(super) fn connected(principal: &Principal, remote: &Remote) {
    let identity = &*principal.identity.name;
    if events().count(CONNECTED, identity) {
        let serial = remote.certificate.as_ref().map(|certificate| certificate.serial.as_str());
        let (address, token_sha256) = (remote.address, principal.credential.token_digits());
        tracing::info!(target: "audit", event = CONNECTED, identity, %address, serial, token_sha256);
    }
}

/// A client was turned away. `identity` is "" if it has shown none that is known.
pub(super) fn turned_away(
    identity: &str,
    shown: Option<&Credential>,
    address: SocketAddr,
    why: &str,
) {
    if events().count(TURNED_AWAY, identity) {
        let (identity, token_sha256) = (known(identity), shown.and_then(Credential::token_digits));
        tracing::warn!(target: "audit", event = TURNED_AWAY, identity, %address, token_sha256, why);
    }
}

/// A request was refused.
pub(super) fn refused(identity: &str, remote: &Remote, missing: &str) {
    if events().count(REFUSED, identity) {
        let address = remote.address;
        tracing::warn!(target: "audit", event = REFUSED, identity, %address, may_not = missing);
    }
}

/// A request that overrides other clients was accepted.
pub(super) fn forced(identity: &str, remote: &Remote, key: &[u8]) {
    let (address, key) = (remote.address, String::from_utf8_lossy(key));
    tracing::warn!(target: "audit", event = "forced", identity, %address, key = &*key);
}

/// A request to pass a key on to a chosen waiter was accepted.
pub(super) fn switch_over(identity: &str, remote: &Remote, key: &[u8], why: &[u8], to: LeaseId) {
    if events().count(SWITCH_OVER, identity) {
        let [key, why] = [key, why].map(String::from_utf8_lossy);
        let (address, key, why, to_lease) = (remote.address, &*key, &*why, to.0);
        tracing::warn!(target: "audit", event = SWITCH_OVER, identity, %address, key, why, to_lease);
    }
}

/// An administrator's request was accepted.
pub(super) fn administered(identity: &str, remote: &Remote, what: &str) {
    let address = remote.address;
    tracing::warn!(target: "audit", event = "administered", identity, %address, what);
}

/// The same for a request to end the sessions of the identity `owner`.
pub(super) fn ended_sessions(identity: &str, remote: &Remote, what: &str, owner: &[u8], now: bool) {
    let (address, sessions_of) = (remote.address, String::from_utf8_lossy(owner));
    tracing::warn!(target: "audit", event = "administered", identity, %address, what, %sessions_of, now);
}

/// The permissions file was read again.
pub(super) fn reloaded(digest: u64, sealed: u64) {
    let (permissions, status_digest) = (format!("{digest:016x}"), format!("{sealed:016x}"));
    tracing::info!(target: "audit", event = "reloaded", permissions, status_digest);
}

/// An edition of the cluster's policy took effect.
pub(super) fn policy_enforced(edition: u64, digest: u64) {
    tracing::info!(target: "audit", event = "policy", edition, permissions = format!("{digest:016x}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_uses_up_the_lines_of_others_or_of_another_event() {
        let mut events = Events::default();
        let noise = (0..100).filter(|_| events.count(REFUSED, "noisy"));
        assert_eq!(noise.count(), LINES_MAX as usize);
        assert!(events.count(REFUSED, "quiet") && events.count(TURNED_AWAY, ""));
        assert!(events.count(CONNECTED, "noisy"));
        let left_out: Vec<_> = events.left_out().collect();
        assert_eq!(left_out, [("noisy", REFUSED, 100 - LINES_MAX)]);
    }
}
