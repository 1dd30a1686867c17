//! Reading the state: for listings, for renewals, and for a new leader.
//!
//! Nothing here changes the state. `remaining_ms` is always `None`, because only the leader knows
//! deadlines.

use alloc::string::String;
use alloc::vec::Vec;
use core::iter;
use core::ops::Bound;

use leasehold_protocol::ids::{HoldSetVersion, LeaseId, Number, Revision, Secret, Token};
use leasehold_protocol::limits::{CLAIM_HOLDERS_MAX, PAGE_LEN_MAX, REASON_LEN_MAX};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{
    ClaimReply, Claimed, Delay, HeldKey, Holder, HoldsReply, KeyInfo, SessionInfo, WaiterDetails,
    Waiting, YieldRequest,
};

use crate::blob::{Key, KeyRef};
use crate::cow::Map;
use crate::lifecycle::same_secret;
use crate::memory::{Answer, Kind, Record};
use crate::state::State;
use crate::table::{Claim, Hold, KeyState, Lease};

/// Approximate maximum of the bytes of keys, values and labels on a page of `State::list`; a page
/// always has at least one key.
pub const PAGE_BYTES_MAX: usize = 48 * 1024;

/// See `State::counts`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Its holds.
    pub holders: u32,
    /// Its queued acquires.
    pub waiters: u32,
    /// Its permits; 0 for a lock, and for a vacant key.
    pub limit: u32,
}

/// A live lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseView<'a> {
    lease: &'a Lease,
}

/// A session's memory of one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The number.
    pub number: Number,
    /// What it was used for.
    pub kind: Kind,
    /// Whether it was executed below the floor, under a number that its acquire reserved.
    pub late: bool,
    /// Whether it outlives the floor until it is acknowledged.
    pub keep: bool,
    /// Its outcome; `None` while it waits.
    pub outcome: Option<Outcome>,
}

impl<'a> LeaseView<'a> {
    /// Time to live, in milliseconds.
    pub fn ttl_ms(&self) -> u32 {
        self.lease.ttl_ms
    }

    /// Whether this is the lease's secret.
    #[inline]
    pub fn has_secret(&self, secret: &Secret) -> bool {
        same_secret(&self.lease.secret, secret)
    }

    /// Returns the secret, with which a leader can act for a client that was shut out.
    pub fn secret(&self) -> Secret {
        self.lease.secret
    }

    /// Returns the hold-set version.
    pub fn version(&self) -> HoldSetVersion {
        HoldSetVersion(self.lease.version)
    }

    /// Returns the label. A hold's own lease has the label of the session that acquired the hold.
    pub fn label(&self) -> &'a str {
        text(self.lease.label.as_slice())
    }

    /// Whether the lease was created for one hold, with which it ends.
    pub fn own_lease(&self) -> bool {
        self.lease.own
    }

    /// Returns how many keys it holds or waits for; one that is entered again counts again.
    pub fn claims_len(&self) -> usize {
        self.lease.claims.len()
    }

    /// Whether a command with this number was executed, and its client may ask for its outcome again.
    pub fn remembers(&self, number: Number) -> bool {
        self.lease.memory.get(number).is_some()
    }

    /// Iterates over the retry memory in the order of numbers. Commands executed below the floor
    /// come last.
    pub fn memory(&self) -> impl Iterator<Item = Remembered> + use<'a> {
        let memory = &self.lease.memory;
        let told = |late| {
            move |(number, record): (&u64, &Record)| Remembered {
                number: Number(*number),
                kind: record.kind,
                late,
                keep: record.keep,
                outcome: match record.answer {
                    Answer::Waiting => None,
                    Answer::Done(outcome) => Some(outcome),
                },
            }
        };
        memory.records.iter().map(told(false)).chain(memory.late.iter().map(told(true)))
    }

    /// Number of keys it holds.
    pub fn holds(&self) -> usize {
        self.lease.claims.len() - self.lease.waits - self.lease.again
    }

    /// Number of keys it waits for.
    pub fn waits(&self) -> usize {
        self.lease.waits
    }
}

impl State {
    /// Returns a live lease, or `None` if it is dead.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseView<'_>> {
        self.leases.get(&id).map(|lease| LeaseView { lease })
    }

    /// Returns a live lease if this is its secret.
    pub fn lease_of(&self, id: LeaseId, secret: &Secret) -> Option<LeaseView<'_>> {
        self.lease(id).filter(|view| view.has_secret(secret))
    }

    /// Iterates over all live leases with their TTLs in milliseconds, in id order.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, u32)> {
        self.leases_after(LeaseId(0))
    }

    /// Iterates over the live leases above `after` with their TTLs in milliseconds, in id order. So
    /// a walk over all leases can be interrupted and continued later.
    pub fn leases_after(&self, after: LeaseId) -> impl Iterator<Item = (LeaseId, u32)> {
        self.leases.iter_from(Bound::Excluded(&after)).map(|(id, lease)| (*id, lease.ttl_ms))
    }

    /// Number of live leases.
    pub fn leases_len(&self) -> usize {
        self.leases.len()
    }

    /// Number of keys that are held or waited for.
    pub fn keys_len(&self) -> usize {
        self.keys.len()
    }

    /// Iterates over the acquires that are queued now, with their wait limits in milliseconds. The
    /// order is fixed; within a key it is that of the queue. The walk may continue while the state
    /// changes, and creating it takes O(1). Each item takes about the same amount of work; `None`
    /// marks the beginning of another key.
    pub fn walk_waits(&self) -> impl Iterator<Item = Option<(LeaseId, Number, u32)>> + use<> {
        self.keys.iter().flat_map(|(_, key)| {
            let waiters = Map::clone(&key.queue).into_iter();
            // An acquire of several keys is one wait.
            let waiters = waiters.filter(|(_, waiter)| waiter.part == 0);
            let waiters = waiters.map(|(_, waiter)| (waiter.lease, waiter.number, waiter.wait_ms));
            iter::once(None).chain(waiters.map(Some))
        })
    }

    /// Iterates over the holds that are forced now and whose keys are not handed over yet: key,
    /// token, and the lease that holds. The walk may continue while the state changes, as with
    /// `walk_waits`.
    pub fn walk_forced(&self) -> impl Iterator<Item = (Vec<u8>, Token, LeaseId)> + use<> {
        let forced = self.forced.clone().into_iter();
        forced.map(|(token, (key, lease))| (text(&key).as_bytes().to_vec(), Token(token), lease))
    }

    /// Iterates over the lock-delays that have not ended now: key, the lost hold's token, and the
    /// length of the delay in milliseconds. The walk may continue while the state changes, as with
    /// `walk_waits`.
    pub fn walk_delays(&self) -> impl Iterator<Item = (Vec<u8>, Token, u32)> + use<> {
        let delays = self.delays.clone().into_iter();
        delays.map(|(token, (key, delay_ms))| (key.to_vec(), Token(token), delay_ms))
    }

    /// Whether any lock-delay is running.
    pub fn has_delays(&self) -> bool {
        !self.delays.is_empty()
    }

    /// Whether the lock-delay of the lost hold with this token has not ended.
    pub fn is_delayed(&self, token: Token) -> bool {
        self.delays.get(&token.0).is_some()
    }

    /// Whether the hold with this token was forced and its key is not handed over yet.
    pub fn is_forced(&self, token: Token) -> bool {
        self.forced.get(&token.0).is_some()
    }

    /// Returns one key with its first holders, even if it is neither held nor waited for.
    pub fn key_info(&self, key: &[u8]) -> KeyInfo {
        self.key_info_after(key, LeaseId(0))
    }

    /// Returns one key with those of its holders whose lease is above `after`, even if it is
    /// neither held nor waited for.
    pub fn key_info_after(&self, key: &[u8], after: LeaseId) -> KeyInfo {
        match self.keys.get(KeyRef::new(key)) {
            Some(entry) => self.describe(key, entry, after),
            None => KeyInfo {
                key: String::from_utf8_lossy(key).into_owned(),
                holders: Vec::new(),
                holders_total: 0,
                waiters: Vec::new(),
                waiters_total: 0,
                limit: 0,
                taken: 0,
                delays: Vec::new(),
                delays_total: 0,
                last_end: self.last_end(key),
            },
        }
    }

    /// Returns how many hold a key and how many wait for it, and its permits if it is a semaphore.
    pub fn counts(&self, key: &[u8]) -> KeyCounts {
        self.keys.get(KeyRef::new(key)).map_or_else(KeyCounts::default, |entry| KeyCounts {
            holders: entry.holds.len() as u32,
            waiters: entry.queue.len() as u32,
            limit: entry.limit,
        })
    }

    /// Returns the label of the first waiter, if the key is still held under this token.
    pub fn next_after(&self, key: &[u8], token: Token) -> Option<String> {
        let entry = self.keys.get(KeyRef::new(key))?;
        entry.hold_of_token(token)?;
        entry.queue.first().map(|(_, waiter)| self.label_of(waiter.lease))
    }

    /// Returns the first waiters of a key. Each has its whole TTL as its remaining time.
    pub fn waiters(&self, key: &[u8]) -> Vec<WaiterDetails> {
        let queue = self.keys.get(KeyRef::new(key)).into_iter().flat_map(|it| it.queue.iter());
        let details = queue.take(PAGE_LEN_MAX as usize).map(|(_, waiter)| {
            let ttl_ms = self.leases.get(&waiter.lease).map_or(0, |lease| lease.ttl_ms);
            let (lease, number, value) =
                (waiter.lease, waiter.number, waiter.value.as_slice().to_vec());
            WaiterDetails { lease, number, value, keys: waiter.parts, ttl_ms, remaining_ms: ttl_ms }
        });
        details.collect()
    }

    /// Returns a page of the keys that are held or waited for, in byte order: those that start with
    /// `prefix` and are above `after`, at most `limit` keys and about `PAGE_BYTES_MAX` bytes. The
    /// flag is true if more keys follow.
    pub fn list(&self, prefix: &[u8], after: &[u8], limit: usize) -> (Vec<KeyInfo>, bool) {
        self.list_later(prefix, after, 0, limit)
    }

    /// Like `list`, but passes over the first `skip` keys.
    pub fn list_later(
        &self,
        prefix: &[u8],
        after: &[u8],
        skip: usize,
        limit: usize,
    ) -> (Vec<KeyInfo>, bool) {
        // One more shows whether the page is the last.
        let names = self.keys.names(prefix, after, skip, limit.saturating_add(1));
        let keys: Vec<_> = names.iter().take(limit).map(|name| KeyRef::new(name)).collect();
        let (mut page, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for (name, entry) in names.iter().zip(self.keys.get_each(&keys)) {
            let info = self.describe(name, entry, LeaseId(0));
            bytes += size_of(&info);
            if bytes > PAGE_BYTES_MAX && !page.is_empty() {
                return (page, true);
            }
            page.push(info);
        }
        (page, names.len() > limit)
    }

    fn describe(&self, key: &[u8], entry: &KeyState, after: LeaseId) -> KeyInfo {
        let holds = entry.holds.iter_from(Bound::Excluded(&after));
        let holds = holds.take(PAGE_LEN_MAX as usize);
        let mut holders = Vec::with_capacity(entry.holds.len().min(PAGE_LEN_MAX as usize));
        holders.extend(holds.map(|(lease, hold)| self.holder(entry, *lease, hold)));
        let delays = entry.delayed.iter().map(|(token, lost)| Delay {
            token: Token(*token),
            mode: lost.mode,
            delay_ms: lost.delay_ms,
            remaining_ms: None,
        });
        let first_waiters = entry.queue.iter().take(PAGE_LEN_MAX as usize).enumerate();
        let waiters =
            first_waiters.map(|(position, (_, waiter))| leasehold_protocol::reply::Waiter {
                lease: waiter.lease,
                number: waiter.number,
                mode: waiter.mode,
                position: position as u32,
                label: self.label_of(waiter.lease),
            });
        KeyInfo {
            key: text(key).into(),
            holders,
            holders_total: entry.holds.len() as u32,
            waiters: waiters.collect(),
            waiters_total: entry.queue.len() as u32,
            limit: entry.limit,
            taken: entry.taken.count(),
            delays: delays.take(PAGE_LEN_MAX as usize).collect(),
            delays_total: entry.delayed.len() as u32,
            last_end: self.last_end(key),
        }
    }

    fn holder(&self, entry: &KeyState, lease: LeaseId, hold: &Hold) -> Holder {
        let view = self.leases.get(&lease);
        Holder {
            lease,
            token: hold.token,
            mode: hold.mode,
            floor: entry.floor_of(hold),
            label: view.map(|lease| text(lease.label.as_slice()).into()).unwrap_or_default(),
            value: hold.value.as_slice().to_vec(),
            since_ms: hold.since_ms,
            remaining_ms: None,
            number: hold.number,
            own_lease: view.is_some_and(|lease| lease.own),
            forced: hold.forced.is_some(),
            slots: hold.slots.as_slice().to_vec(),
            entries: 1 + hold.again.len() as u32,
            delay_ms: hold.delay_ms,
            asked: hold.asked.as_ref().map(|asked| YieldRequest {
                who: asked.who.text(),
                why: asked.why.text(),
                within_ms: asked.within_ms,
            }),
        }
    }

    fn label_of(&self, lease: LeaseId) -> String {
        self.leases.get(&lease).map(|lease| lease.label.text()).unwrap_or_default()
    }

    /// Returns a page of the live leases above `after`, at most `limit`, in id order. The flag is
    /// true if more leases follow.
    pub fn sessions(&self, after: LeaseId, limit: usize) -> (Vec<SessionInfo>, bool) {
        let mut leases = self.leases.iter_from(Bound::Excluded(&after));
        let page = leases.by_ref().take(limit).map(|(id, lease)| SessionInfo {
            lease: *id,
            label: lease.label.text(),
            ttl_ms: lease.ttl_ms,
            remaining_ms: None,
            holds: (lease.claims.len() - lease.waits - lease.again) as u32,
            waits: lease.waits as u32,
            own_lease: lease.own,
        });
        let page = page.collect();
        (page, leases.next().is_some())
    }

    /// Returns what a live lease holds and waits for, in the order of its acquires' numbers.
    pub fn holds(&self, lease: LeaseId) -> Option<HoldsReply> {
        let found = self.leases.get(&lease)?;
        let mut reply = HoldsReply {
            revision: Revision(self.revision),
            version: HoldSetVersion(found.version),
            holds: Vec::new(),
            waits: Vec::new(),
        };
        for ((number, part), claim) in found.claims.iter() {
            let number = Number(*number);
            match claim {
                Claim::Wait(_) if *part == 0 => reply.waits.push(number),
                Claim::Wait(_) | Claim::Again(_) => {}
                Claim::Hold(key) => reply.holds.push(self.held(key, lease, number)),
            }
        }
        Some(reply)
    }

    /// Iterates over the keys that a lease's acquire waits for.
    pub fn awaited_keys(&self, lease: LeaseId, number: Number) -> impl Iterator<Item = &[u8]> {
        let claims = self.leases.get(&lease).into_iter().flat_map(move |it| it.claims_of(number));
        claims.filter_map(|(_, claim)| match claim {
            Claim::Wait(key) => Some(&key[..]),
            Claim::Hold(_) | Claim::Again(_) => None,
        })
    }

    /// Returns the present result of a live lease's acquire; `None` if the lease is dead.
    pub fn claim(&self, lease: LeaseId, number: Number) -> Option<ClaimReply> {
        let claims: Vec<&Claim> =
            self.leases.get(&lease)?.claims_of(number).map(|(_, claim)| claim).collect();
        let held = |claim: &&Claim| self.held(claim.key(), lease, number);
        let waits = |claim: &&Claim| self.waiting(claim.key(), lease, claims.len());
        let claim = match claims[..] {
            [] => Claimed::Over,
            [claim @ Claim::Wait(_)] => Claimed::Waits(waits(&claim)),
            [claim] => Claimed::Holds(held(&claim)),
            [Claim::Wait(_), ..] => Claimed::WaitsAll(claims.iter().map(waits).collect()),
            _ => Claimed::HoldsAll(claims.iter().map(held).collect()),
        };
        Some(ClaimReply { revision: Revision(self.revision), claim })
    }

    /// Describes a key's queue to one of its waiters. `keys` is the number of keys of the acquire,
    /// which share the space for holders.
    fn waiting(&self, key: &Key, lease: LeaseId, keys: usize) -> Waiting {
        let entry = self.keys.get(key).expect("a claimed key is in the table");
        let place = entry.places.get(&lease).expect("a waiting lease has a place");
        let holders = entry.holds.iter().take((CLAIM_HOLDERS_MAX / keys).max(1));
        Waiting {
            key: key.to_vec(),
            position: entry.queue.rank(place) as u32,
            waiters_total: entry.queue.len() as u32,
            holders: holders.map(|(id, hold)| self.holder(entry, *id, hold)).collect(),
        }
    }

    /// Describes a hold to its lease, under the number of one of its acquires.
    fn held(&self, key: &Key, lease: LeaseId, number: Number) -> HeldKey {
        let entry = self.keys.get(key).expect("a claimed key is in the table");
        let hold = entry.holds.get(&lease).expect("a lease knows its holds");
        HeldKey {
            key: key.to_vec(),
            token: hold.token,
            mode: hold.mode,
            number,
            forced: hold.forced.is_some(),
            slots: hold.slots.as_slice().to_vec(),
            entries: 1 + hold.again.len() as u32,
            asked: hold.asked.is_some(),
            floor: entry.floor_of(hold),
        }
    }

    /// Returns the answer that a retry of that number would get now: `Queued` with its present
    /// position, or its outcome. `None` if the lease is dead or the number is not remembered.
    pub fn wait_result(&self, lease: LeaseId, number: Number) -> Option<Outcome> {
        let record = self.leases.get(&lease)?.memory.get(number)?;
        Some(self.present(lease, number, record))
    }
}

/// Returns the bytes of a key or label as text. They were checked to be UTF-8 before they were
/// stored.
fn text(bytes: &[u8]) -> &str {
    core::str::from_utf8(bytes).unwrap_or("\u{fffd}")
}

fn size_of(info: &KeyInfo) -> usize {
    const FIXED: usize = 64;
    let holders =
        info.holders.iter().map(|one| FIXED + one.label.len() + one.value.len() + one.slots.len());
    let waiters = info.waiters.iter().map(|one| FIXED + one.label.len());
    let end = info.last_end.as_ref().map_or(0, |end| FIXED + end.label.len() + REASON_LEN_MAX);
    end + FIXED * (1 + info.delays.len())
        + info.key.len()
        + holders.sum::<usize>()
        + waiters.sum::<usize>()
}
