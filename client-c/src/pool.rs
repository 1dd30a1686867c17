//! `Pool`: lends sessions to requests. See `leasehold_pool_open`.
//!
//! A session holds a key only once. So exclusive requests for a key share one session, where they
//! wait in order, and each request for a shared lock or a semaphore gets a different session.
//!
//! A quota may refuse a further session. So a returned session is first offered to the requests
//! whose sessions are not open, and idle sessions are closed soon.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::ids::ShardId;
use leasehold::{Error, LeaseState, Session};
use leasehold_protocol::limits::LEASE_CLAIMS_MAX;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::error::{self, Failure};

/// The maximum number of keys per session, with room for releases that are not confirmed yet.
const KEYS_MAX: usize = LEASE_CLAIMS_MAX - 96;
/// The longest time for which a spare session stays open.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Identifies a session or a loan. Numbers only grow.
type Number = u64;

/// See the module.
pub(crate) struct Pool {
    client: leasehold::Client,
    runtime: Handle,
    ttl: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    members: BTreeMap<Number, Member>,
    usages: BTreeMap<Vec<u8>, Usage>,
    last_number: Number,
    /// Whether even the oldest session is closed when it is idle.
    is_making_room: bool,
    will_sweep: bool,
    is_closed: bool,
}

struct Member {
    session: Session,
    keys: usize,
}

/// The loans for one key.
#[derive(Default)]
struct Usage {
    /// How many loans each session has.
    loans: BTreeMap<Number, usize>,
    /// The session of the latest exclusive request.
    exclusive: Number,
    /// Returned sessions that were open, so that no quota refuses them.
    returned: BTreeSet<Number>,
    /// The loans that may need another session, each with the channel for an offer.
    takers: BTreeMap<Number, (Session, oneshot::Sender<Loan>)>,
}

/// The right to request and hold one key under a session. Dropping it returns the session.
pub(crate) struct Loan {
    pub(crate) session: Session,
    pool: Arc<Pool>,
    key: Vec<u8>,
    member: Number,
    number: Number,
    /// How long the session keeps the key after the lock is abandoned.
    pub(crate) lock_delay: Duration,
}

/// Receives an open session, in exchange for one that a quota may refuse.
pub(crate) type Offer = oneshot::Receiver<Loan>;

impl Pool {
    /// `first` becomes the oldest session. It must have this TTL.
    pub(crate) fn new(client: &Client, first: Session, ttl: Duration) -> Arc<Self> {
        let mut state = State::default();
        state.add(first);
        let runtime = client.worker.runtime().clone();
        Arc::new(Self { client: client.api.clone(), runtime, ttl, state: Mutex::new(state) })
    }

    pub(crate) fn lend(
        self: &Arc<Self>,
        key: &[u8],
        is_exclusive: bool,
    ) -> Result<(Loan, Option<Offer>), Failure> {
        let mut guard = self.state();
        let state = &mut *guard;
        if state.is_closed {
            return Err(Failure::new(error::BAD_HANDLE, "the pool was closed"));
        }
        let member = match state.choose(key, is_exclusive) {
            Some(member) => member,
            None => state.add(self.client.session(self.ttl).map_err(|it| error::from_api(&it))?),
        };
        let loan = state.loan(self, key, member);
        let usage = state.usages.entry(key.to_vec()).or_default();
        let loans = usage.loans.entry(member).or_default();
        state.members.entry(member).and_modify(|it| it.keys += usize::from(*loans == 0));
        *loans += 1;
        usage.returned.remove(&member);
        let mut offer = None;
        if is_exclusive {
            usage.exclusive = member;
        } else {
            let (sender, receiver) = oneshot::channel();
            usage.takers.insert(loan.number, (loan.session.clone(), sender));
            offer = Some(receiver);
        }
        Ok((loan, offer))
    }

    /// From now on, keeps no idle session, because a group needs a session of its own.
    pub(crate) fn make_room(&self) {
        let mut state = self.state();
        state.is_making_room = true;
        state.sweep();
    }

    /// Closes all sessions, as `Session::close` does.
    pub(crate) fn close(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let mut state = self.state();
        state.is_closed = true;
        let closings: Vec<_> =
            state.members.values().map(|it| it.session.clone().close()).collect();
        async move {
            for closing in closings {
                closing.await?;
            }
            Ok(())
        }
    }

    fn take_back(self: &Arc<Self>, loan: &Loan) {
        let mut state = self.state();
        if let Some(taker) = state.next_taker(loan) {
            let offered = state.loan(self, &loan.key, loan.member);
            drop(state);
            // If the taker has just ended, the offer is dropped, and comes back here.
            return drop(taker.send(offered));
        }
        state.free(loan);
        if !state.will_sweep && state.is_spare(loan.member) {
            state.will_sweep = true;
            let pool = Arc::clone(self);
            self.runtime.spawn(async move {
                tokio::time::sleep(IDLE_MAX).await;
                pool.state().sweep();
            });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, session: Session) -> Number {
        self.last_number += 1;
        self.members.insert(self.last_number, Member { session, keys: 0 });
        self.last_number
    }

    fn loan(&mut self, pool: &Arc<Pool>, key: &[u8], member: Number) -> Loan {
        self.last_number += 1;
        let (session, number) = (self.members[&member].session.clone(), self.last_number);
        let (pool, key) = (Arc::clone(pool), key.to_vec());
        Loan { session, pool, key, member, number, lock_delay: Duration::ZERO }
    }

    /// Returns the session for a request, or `None` if the request needs a new one.
    fn choose(&self, key: &[u8], is_exclusive: bool) -> Option<Number> {
        let unused = Usage::default();
        let Usage { loans, exclusive, returned, .. } = self.usages.get(key).unwrap_or(&unused);
        if is_exclusive && loans.contains_key(exclusive) {
            return Some(*exclusive);
        }
        if !is_exclusive && loans.len() == self.members.len() {
            return None; // so that a growing crowd does not search its own sessions
        }
        returned.iter().chain(self.members.keys()).copied().find(|member| {
            let has_room = self.members.get(member).is_some_and(|it| it.keys < KEYS_MAX);
            has_room && (is_exclusive || !loans.contains_key(member))
        })
    }

    /// Returns the oldest request that needs the session of a loan that ends.
    fn next_taker(&mut self, loan: &Loan) -> Option<oneshot::Sender<Loan>> {
        let usage = self.usages.get_mut(&loan.key)?;
        usage.takers.remove(&loan.number);
        if usage.loans.len() == 1 || usage.loans[&loan.member] > 1 || !loan.is_open() {
            return None;
        }
        while let Some((_, (session, taker))) = usage.takers.pop_first() {
            if !taker.is_closed() && !is_open(&session, loan.shard()) {
                return Some(taker);
            }
        }
        usage.returned.insert(loan.member);
        None
    }

    fn free(&mut self, loan: &Loan) {
        let Some(usage) = self.usages.get_mut(&loan.key) else { return };
        if let Some(loans @ 2..) = usage.loans.remove(&loan.member) {
            usage.loans.insert(loan.member, loans - 1);
            return;
        }
        if usage.loans.is_empty() {
            self.usages.remove(&loan.key);
        }
        self.members.entry(loan.member).and_modify(|it| it.keys -= 1);
    }

    /// Returns whether the next sweep would close a session.
    fn is_spare(&self, member: Number) -> bool {
        let is_kept = !self.is_making_room && self.members.keys().next() == Some(&member);
        self.members[&member].keys == 0 && !is_kept
    }

    /// Closes the spare sessions, by dropping them.
    fn sweep(&mut self) {
        self.will_sweep = false;
        let spare: Vec<_> = self.members.keys().copied().filter(|it| self.is_spare(*it)).collect();
        for member in spare {
            self.members.remove(&member);
        }
        for usage in self.usages.values_mut() {
            usage.returned.retain(|member| self.members.contains_key(member));
        }
    }
}

impl Loan {
    /// Returns whether the session has a lease for the key's shard. If not, nothing was sent.
    pub(crate) fn is_open(&self) -> bool {
        is_open(&self.session, self.shard())
    }

    /// Returns the session after the lock-delay. Until then, the session still holds the key.
    pub(crate) fn return_after_lock_delay(self) {
        if !self.lock_delay.is_zero() {
            self.pool.runtime.clone().spawn(async move {
                tokio::time::sleep(self.lock_delay).await;
                drop(self);
            });
        }
    }

    fn shard(&self) -> ShardId {
        self.pool.client.shard_of(&self.key)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.pool.take_back(self);
    }
}

fn is_open(session: &Session, shard: ShardId) -> bool {
    matches!(session.lease_state(shard), LeaseState::Busy | LeaseState::Idle)
}
