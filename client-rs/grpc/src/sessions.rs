//! The sessions under which the acquires of one access token wait.
//!
//! A session has one place in a key's queue, so concurrent calls for a key take different sessions.
//! Granted locks have leases of their own, and do not depend on them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::{Client, Error, Session};
use tokio::time::Instant;

/// How long the waiters of a gateway that has died stay in their queues.
const TTL: Duration = Duration::from_secs(5);
/// How long an unused session is kept. Until then it repeats the cancels of calls that gave up.
const IDLE_MAX: Duration = Duration::from_secs(20);

struct Shared {
    session: Session,
    /// Hashes of the keys that it waits for. A collision only takes another session.
    keys: BTreeSet<u64>,
    used: Instant,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Sessions {
    all: Mutex<Vec<Shared>>,
    hasher: RandomState,
}

impl Sessions {
    /// Returns the first session that does not wait for this key.
    pub(crate) fn place(&self, client: &Client, key: &str) -> Result<Place<'_>, Error> {
        let (key, mut all) = (self.hasher.hash_one(key), self.all());
        let index = all.iter().position(|it| !it.keys.contains(&key)).unwrap_or(all.len());
        if index == all.len() {
            let session = client.session(TTL)?;
            all.push(Shared { session, keys: BTreeSet::new(), used: Instant::now() });
        }
        all[index].keys.insert(key);
        Ok(Place { session: all[index].session.clone(), sessions: self, index, key })
    }

    /// Closes the unused sessions but the first.
    pub(crate) fn sweep(&self) {
        let mut all = self.all();
        let last = all.iter().rposition(|it| !it.keys.is_empty() || it.used.elapsed() < IDLE_MAX);
        all.truncate(last.unwrap_or(0) + 1);
    }

    fn all(&self) -> MutexGuard<'_, Vec<Shared>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A session's place in the queue of a key.
pub(crate) struct Place<'a> {
    pub(crate) session: Session,
    sessions: &'a Sessions,
    index: usize,
    key: u64,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let shared = &mut self.sessions.all()[self.index];
        shared.keys.remove(&self.key);
        shared.used = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use leasehold_harness::cluster::{Cluster, Spec};

    use super::*;

    #[tokio::test]
    async fn a_session_is_closed_only_when_it_has_been_unused_for_a_while() {
        let cluster = Cluster::start(Spec { nodes: 1, ..Spec::default() }).unwrap();
        let (client, sessions) = (cluster.client().await, Sessions::default());
        let places = ["a", "a", "b", "a"].map(|key| sessions.place(&client, key).unwrap());
        assert_eq!(places.each_ref().map(|place| place.index), [0, 1, 0, 2]);
        let count_after = |idle: Duration| {
            sessions.all().iter_mut().for_each(|shared| shared.used -= idle);
            sessions.sweep();
            sessions.all().len()
        };
        assert_eq!(count_after(IDLE_MAX), 3);
        drop(places);
        assert_eq!([Duration::ZERO, IDLE_MAX].map(count_after), [3, 1]);
    }
}
