//! The credentials that clients have used at this node lately, so that an administrator can see when a
//! rotation is complete, and is warned before a certificate expires.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use leasehold_protocol::access::{CredentialUse, CredentialsInUse};
use leasehold_protocol::limits::CREDENTIALS_LISTED_MAX;

use super::{Credential, Shown};
use crate::tls::Expiry;

/// How long a credential is listed after its last connection. Daily jobs connect only briefly.
const LISTED_S: u64 = 25 * 3600;
/// How long a certificate's expiry is worth a warning after its last connection.
const WATCHED_S: u64 = 3600;
/// A certificate with a shorter life always expires soon, so a program must be renewing it.
const LONG_LIFE_S: i64 = Expiry::SOON_DAYS * 24 * 3600;

/// The identity, and the serial number or the beginning of the token's hash.
type Name = (String, String);

/// See the module.
#[derive(Debug, Default)]
pub struct InUse {
    entries: Mutex<BTreeMap<Name, Entry>>,
    /// The first time that was set. Clients may come and go before that.
    origin_s: OnceLock<u64>,
    /// The time since then.
    now_s: AtomicU64,
}

#[derive(Debug)]
struct Entry {
    /// What its first connection has shown.
    shown: Arc<Shown>,
    /// A certificate's validity, in Unix seconds.
    validity: Option<(i64, i64)>,
    connections: u32,
    /// When a connection last ended.
    left_s: u64,
}

/// Counts a connection until it is dropped.
#[derive(Debug)]
pub struct Presence(Arc<InUse>, Name);

impl InUse {
    /// Counts a connection that was admitted with this credential.
    pub fn enter(self: &Arc<Self>, identity: &str, shown: &Arc<Shown>) -> Option<Presence> {
        let certificate = shown.remote.certificate.as_ref();
        let serial = certificate.map(|certificate| certificate.serial.clone());
        let name =
            serial.or_else(|| shown.credential.as_ref().and_then(Credential::token_digits))?;
        let name = (identity.to_owned(), name);
        let validity = certificate.map(|it| (it.not_before, it.not_after));
        let new = Entry { shown: Arc::clone(shown), validity, connections: 0, left_s: 0 };
        self.lock().entry(name.clone()).or_insert(new).connections += 1;
        Some(Presence(Arc::clone(self), name))
    }

    /// Takes the time of a monotonic clock.
    pub(super) fn set_time(&self, now_s: u64) {
        let origin_s = *self.origin_s.get_or_init(|| now_s);
        self.now_s.fetch_max(now_s.saturating_sub(origin_s), Ordering::Relaxed);
    }

    /// Forgets the credentials that have been idle for long, or are no longer valid. Returns the first
    /// expiry among the certificates that somebody must renew, in Unix seconds.
    pub fn review(&self, is_valid: impl Fn(&Shown) -> bool) -> Option<i64> {
        let mut entries = self.lock();
        let is_crowded = entries.len() > CREDENTIALS_LISTED_MAX;
        let is_recent = |entry: &Entry| !is_crowded && self.idle_s(entry) < LISTED_S;
        entries.retain(|_, it| it.connections > 0 || (is_recent(it) && is_valid(&it.shown)));
        let watched = entries.values().filter(|entry| self.idle_s(entry) < WATCHED_S);
        let validities = watched.filter_map(|entry| entry.validity);
        validities.filter(|(from, to)| to.saturating_sub(*from) > LONG_LIFE_S).map(|it| it.1).min()
    }

    /// Returns the credentials.
    pub fn list(&self) -> CredentialsInUse {
        let describe = |((identity, name), entry): (&Name, &Entry)| CredentialUse {
            identity: identity.clone(),
            name: name.clone(),
            expires_s: entry.validity.map(|(_, to)| to),
            connections: entry.connections,
            idle_s: self.idle_s(entry) as u32,
        };
        let credentials = self.lock().iter().map(describe).collect();
        merge([CredentialsInUse { credentials, ..CredentialsInUse::default() }])
    }

    fn idle_s(&self, entry: &Entry) -> u64 {
        let since_s = self.now_s.load(Ordering::Relaxed).saturating_sub(entry.left_s);
        if entry.connections > 0 { 0 } else { since_s }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Name, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let Self(in_use, name) = self;
        if let Some(entry) = in_use.lock().get_mut(name) {
            entry.connections -= 1;
            entry.left_s = in_use.now_s.load(Ordering::Relaxed);
        }
    }
}

/// Combines the lists of several nodes into one of limited length. What expires first comes first.
pub fn merge(lists: impl IntoIterator<Item = CredentialsInUse>) -> CredentialsInUse {
    let mut all = CredentialsInUse::default();
    for list in lists {
        all.more |= list.more;
        all.credentials.extend(list.credentials);
    }
    let order = |it: &CredentialUse| it.expires_s.unwrap_or(i64::MAX);
    all.credentials
        .sort_by(|a, b| (order(a), &a.identity, &a.name).cmp(&(order(b), &b.identity, &b.name)));
    all.credentials.dedup_by(|next, kept| {
        let is_same = (&next.identity, &next.name) == (&kept.identity, &kept.name);
        if is_same {
            kept.connections += next.connections;
            kept.idle_s = kept.idle_s.min(next.idle_s);
        }
        is_same
    });
    all.more |= all.credentials.len() > CREDENTIALS_LISTED_MAX;
    all.credentials.truncate(CREDENTIALS_LISTED_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Remote;

    fn token() -> Arc<Shown> {
        let remote = Remote::plain(([127, 0, 0, 1], 1).into());
        Arc::new(Shown { credential: Some(Credential::Token([0xab; 32])), remote })
    }

    #[test]
    fn a_token_is_listed_for_a_day_after_its_last_connection() {
        let in_use = Arc::new(InUse::default());
        let shown = token();
        let seen = || {
            in_use.review(|_| true);
            let list = in_use.list().credentials.into_iter();
            list.map(|it| (it.name, it.connections, it.idle_s)).collect::<Vec<_>>()
        };
        in_use.set_time(0);
        let connections = [in_use.enter("ci", &shown), in_use.enter("ci", &shown)];
        in_use.set_time(2 * LISTED_S);
        assert_eq!(seen(), [("abababab".to_owned(), 2, 0)]);
        assert_eq!(merge([in_use.list(), in_use.list()]).credentials[0].connections, 4);
        drop(connections);
        in_use.set_time(2 * LISTED_S + 60);
        assert_eq!(seen(), [("abababab".to_owned(), 0, 60)]);
        in_use.set_time(3 * LISTED_S);
        assert_eq!(seen(), []);
    }

    #[test]
    fn a_client_that_leaves_before_the_time_is_known_has_only_just_left() {
        let in_use = Arc::new(InUse::default());
        drop(in_use.enter("ci", &token()));
        in_use.set_time(2 * LISTED_S);
        assert_eq!(in_use.list().credentials[0].idle_s, 0);
    }

    #[test]
    fn only_long_lived_certificates_in_recent_use_cause_a_warning() {
        let in_use = InUse::default();
        in_use.set_time(0);
        in_use.set_time(WATCHED_S);
        let long_ago = -2 * LONG_LIFE_S;
        for (name, validity, connections) in [
            ("renewed hourly", (0, 3600), 1),
            ("replaced", (long_ago, 5), 0),
            ("due", (long_ago, 9000), 1),
        ] {
            let entry = Entry { shown: token(), validity: Some(validity), connections, left_s: 0 };
            in_use.lock().insert((String::new(), name.to_owned()), entry);
        }
        assert_eq!(in_use.review(|_| true), Some(9000));
    }
}
