//! The sessions under which the acquires of one access token wait.
//!
//! A session has one place in a key's queue, so concurrent calls for a key take different sessions.
//! Granted locks have leases of their own, and do not depend on them.
//!
//! Sessions count against a quota in each shard. So each session serves one shard, idle sessions are
//! closed soon, and a call whose session is refused moves to an open one.
//!
//! A lock inherits the label of its session, so calls with different labels never share a session.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::ids::ShardId;
use leasehold::lock::SessionBuilder;
use leasehold::{Client, Error, LeaseState, Session};
use tokio::time::{Instant, sleep, timeout};

/// How long the waiters of a gateway that has died stay in their queues.
const TTL: Duration = Duration::from_secs(5);
/// How long an idle session is kept.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// How long an unused session repeats the cancels of calls that gave up.
const CANCELLING_MAX: Duration = Duration::from_secs(20);
/// How long a candidate waits for the cluster to confirm the end of an idle session.
const CLOSING_MAX: Duration = Duration::from_millis(250);
/// A waiting call checks for a refusal at intervals that double from the first to the longest.
const CHECK_FIRST: Duration = Duration::from_millis(20);
const CHECK_LONGEST: Duration = Duration::from_secs(1);

/// A shard and the keyed hash of a label. The sessions of a class can replace each other.
type Class = (ShardId, u64);
/// A session's class, and its number there.
type Id = (Class, u64);
/// The time and the result of a search for the first open session.
type Search = (Instant, Option<Id>);

const fn ids_of(class: Class) -> RangeInclusive<Id> {
    (class, 0)..=(class, u64::MAX)
}

/// Begins a session with a caller's label, or with the gateway's if `label` is empty.
pub(crate) fn labelled(client: &Client, label: &str) -> SessionBuilder {
    let session = client.session_builder();
    if label.is_empty() { session } else { session.label(label) }
}

struct Shared {
    session: Session,
    /// The number of calls by the hash of their key. A collision only takes another session.
    keys: BTreeMap<u64, u32>,
    used: Instant,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Sessions {
    all: Mutex<BTreeMap<Id, Shared>>,
    /// The latest search of each class, which thousands of refused calls may share.
    open: Mutex<BTreeMap<Class, Search>>,
    hasher: RandomState,
}

impl Sessions {
    /// Returns the first session with this label that does not wait for this key.
    pub(crate) fn place(
        &self,
        client: &Client,
        key: &str,
        label: &str,
    ) -> Result<Place<'_>, Error> {
        let (shard, key) = (client.shard_of(key.as_bytes()), self.hasher.hash_one(key));
        let class = (shard, self.hasher.hash_one(label));
        let mut all = self.all();
        let free = all.range_mut(ids_of(class)).find(|(_, it)| !it.keys.contains_key(&key));
        if let Some((id, shared)) = free {
            return Ok(self.enter(*id, shared, key));
        }
        let id = (class, all.range(ids_of(class)).next_back().map_or(0, |(id, _)| id.1 + 1));
        let session = labelled(client, label).ttl(TTL).open()?;
        let new = Shared { session, keys: BTreeMap::new(), used: Instant::now() };
        Ok(self.enter(id, all.entry(id).or_insert(new), key))
    }

    /// Closes an idle session, so that the quota has room for a candidate's.
    pub(crate) async fn make_room(&self, shard: ShardId) {
        let is_idle = |_: &Id, it: &mut Shared| {
            it.keys.is_empty() && it.session.lease_state(shard) == LeaseState::Idle
        };
        let of_shard = ((shard, 0), 0)..=((shard, u64::MAX), u64::MAX);
        let idle = self.all().extract_if(of_shard, is_idle).next();
        if let Some((_, idle)) = idle {
            // The candidate's own request reports an outage.
            let _ = timeout(CLOSING_MAX, idle.session.close()).await;
        }
    }

    /// Closes the sessions that have been unused for a while.
    pub(crate) fn sweep(&self) {
        self.open().clear();
        self.all().retain(|((shard, _), _), it| {
            let unused = if it.keys.is_empty() { it.used.elapsed() } else { Duration::ZERO };
            unused < IDLE_MAX
                || unused < CANCELLING_MAX && it.session.lease_state(*shard) == LeaseState::Busy
        });
    }

    fn enter(&self, id: Id, shared: &mut Shared, key: u64) -> Place<'_> {
        *shared.keys.entry(key).or_default() += 1;
        Place { session: shared.session.clone(), sessions: self, id, key }
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<Class, Search>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Id, Shared>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A session's place in the queue of a key.
pub(crate) struct Place<'a> {
    pub(crate) session: Session,
    sessions: &'a Sessions,
    id: Id,
    key: u64,
}

impl Place<'_> {
    /// Resolves when a quota refuses this session and another one is open. A call that `may_wait`
    /// can share that session with earlier calls for its key; the library serves them in order.
    pub(crate) async fn replacement(&self, may_wait: bool) -> Self {
        let (class @ (shard, _), mut pause) = (self.id.0, CHECK_FIRST);
        loop {
            sleep(pause).await;
            pause = CHECK_LONGEST.min(2 * pause);
            if self.session.lease_state(shard) != LeaseState::Refused {
                continue;
            }
            let (mut all, mut open) = (self.sessions.all(), self.sessions.open());
            let is_open = |it: &Shared| {
                matches!(it.session.lease_state(shard), LeaseState::Busy | LeaseState::Idle)
            };
            if open.get(&class).is_none_or(|(searched, _)| searched.elapsed() >= CHECK_FIRST) {
                let first = all.range(ids_of(class)).find(|(_, it)| is_open(it)).map(|(id, _)| *id);
                open.insert(class, (Instant::now(), first));
            }
            if let Some(id) = open[&class].1
                && let Some(shared) = all.get_mut(&id)
                && (may_wait || !shared.keys.contains_key(&self.key))
            {
                return self.sessions.enter(id, shared, self.key);
            }
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut all = self.sessions.all();
        let shared = all.get_mut(&self.id).expect("a session with a place is kept");
        if let Some(calls @ 2..) = shared.keys.remove(&self.key) {
            shared.keys.insert(self.key, calls - 1);
        }
        shared.used = Instant::now();
    }
}
