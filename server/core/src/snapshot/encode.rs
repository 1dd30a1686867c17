//! Taking a snapshot, chunk by chunk.
//!
//! The frozen tables are consumed as they are written. Each tree node is released as soon as its
//! content is in a chunk, so the live state no longer has to copy it, and no large number of old
//! nodes is freed at once at the end.

use alloc::rc::Rc;
use alloc::vec::{self, Vec};

use leasehold_protocol::codec;
use leasehold_protocol::command::{Level, OwnLease};
use leasehold_protocol::ids::{LeaseId, Number, Secret};
use leasehold_protocol::limits::TTL_MS_MIN;
use leasehold_protocol::member::MemberInfo;

use super::item::{
    AskedItem, DeferredItem, DelayedHoldItem, End, ForcedItem, Header, HoldItem, Item, ItemKind,
    KeyItem, LastEndItem, LeaseItem, MembersItem, PolicyItem, QuarantineItem, RecordItem,
    RemainingItem, ResizedItem, WaiterItem,
};
use super::{
    BLOCK_HEADER_LEN, CHUNK_LEN, LEVEL_2_VERSION, LEVEL_3_VERSION, MAGIC, POLICY_VERSION,
    SNAPSHOT_VERSION,
};
use crate::backup::relied_on_ms;
use crate::blob::Key;
use crate::cow::{IntoIter, Map};
use crate::ends;
use crate::keys;
use crate::members::Members;
use crate::memory::{Answer, Kind, Record};
use crate::policy::Policy;
use crate::resize::Resized;
use crate::state::State;
use crate::table::{self, DelayedHold, Hold, KeyState, Lease, Waiter};

/// Yields a snapshot in chunks of at most `CHUNK_LEN` plus one item. The decoder does not depend on
/// where a chunk ends.
pub struct Encoder {
    header: Option<Header>,
    level: Option<Level>,
    resized: IntoIter<Key, Resized>,
    quarantine: Option<QuarantineItem>,
    /// Whether secrets are left out.
    redacted: bool,
    leases: IntoIter<LeaseId, Rc<Lease>>,
    memory: Option<MemoryLeft>,
    remaining: IntoIter<LeaseId, u32>,
    keys: keys::Iter,
    key: Option<KeyLeft>,
    deferred: IntoIter<u64, Key>,
    ends: ends::Iter,
    members: Option<Rc<Members>>,
    nodes: vec::IntoIter<MemberInfo>,
    policy: Option<Rc<Policy>>,
    /// Number of the policy's items that are written.
    policy_items: usize,
    ended: bool,
    checksum: u32,
    items: u64,
    begun: bool,
}

/// The part of one lease's memory that is not written yet.
struct MemoryLeft {
    lease: LeaseId,
    records: IntoIter<u64, Record>,
    late: IntoIter<u64, Record>,
}

/// The part of one key that is not written yet.
struct KeyLeft {
    key: Key,
    own: Option<KeyItem>,
    delayed: IntoIter<u64, DelayedHold>,
    holds: IntoIter<LeaseId, Hold>,
    queue: IntoIter<u64, Waiter>,
}

impl Encoder {
    /// Freezes the state as it is now.
    pub fn new(state: &State) -> Self {
        let header = Header {
            shard: state.shard,
            revision: state.revision,
            begun: state.begun,
            last_token: state.last_token,
            last_lease: state.last_lease,
            digest: state.digest(),
        };
        let quarantine_ms = state.quarantine_ms;
        Self {
            header: Some(header),
            level: Some(state.level).filter(|level| *level > Level::V1),
            quarantine: (quarantine_ms > 0).then_some(QuarantineItem { quarantine_ms }),
            resized: state.resized.clone().into_iter(),
            redacted: false,
            leases: state.leases.clone().into_iter(),
            memory: None,
            remaining: state.remaining.0.clone().into_iter(),
            keys: state.keys.iter(),
            key: None,
            deferred: state.deferred.iter(),
            ends: state.ends.iter(),
            members: (*state.members != Members::default()).then(|| Rc::clone(&state.members)),
            nodes: Vec::new().into_iter(),
            policy: (!state.policy.is_unused()).then(|| Rc::clone(&state.policy)),
            policy_items: 0,
            ended: false,
            checksum: 0,
            items: 0,
            begun: false,
        }
    }

    /// Captures the current state, to be written without the secrets of its leases: enough to see
    /// what existed, but not enough to act for any lease. Remaining TTLs are omitted too, because
    /// only the next leader needs them. It has the lowest level that its contents allow, so that earlier
    /// releases can restore a backup. Only `Decoder::redacted` reads the result.
    pub fn redacted(state: &State) -> Self {
        Self {
            redacted: true,
            level: (!state.resized.is_empty()).then_some(Level::V2),
            remaining: Map::default().into_iter(),
            ..Self::new(state)
        }
    }

    fn next_item(&mut self) -> Option<Item> {
        let item = self.next_whole_item()?;
        Some(if self.redacted { for_backup(item) } else { item })
    }

    fn next_whole_item(&mut self) -> Option<Item> {
        if let Some(header) = self.header.take() {
            return Some(Item::Header(header));
        }
        if let Some(level) = self.level.take() {
            return Some(Item::Level(level));
        }
        if let Some(quarantine) = self.quarantine.take() {
            return Some(Item::Quarantine(quarantine));
        }
        if let Some((key, Resized { limit, replaced, revision })) = self.resized.next() {
            return Some(Item::Resized(ResizedItem {
                key: key.to_vec(),
                limit,
                replaced,
                revision,
            }));
        }
        if let Some(item) = self.memory.as_mut().and_then(MemoryLeft::next_item) {
            return Some(item);
        }
        if let Some((id, lease)) = self.leases.next() {
            self.memory = Some(MemoryLeft {
                lease: id,
                records: lease.memory.records.clone().into_iter(),
                late: Map::clone(&lease.memory.late).into_iter(),
            });
            return Some(lease_item(id, &lease));
        }
        self.memory = None;
        if let Some((lease, remaining_ms)) = self.remaining.next() {
            return Some(Item::Remaining(RemainingItem { lease, remaining_ms }));
        }
        loop {
            if let Some(item) = self.key.as_mut().and_then(KeyLeft::next_item) {
                return Some(item);
            }
            let Some((key, entry)) = self.keys.next() else { break };
            let holds = entry.holds.clone().into_iter();
            let queue = Map::clone(&entry.queue).into_iter();
            let delayed = Map::clone(&entry.delayed).into_iter();
            let own = key_item(&key, &entry);
            self.key = Some(KeyLeft { key, own, delayed, holds, queue });
        }
        if let Some((turn, key)) = self.deferred.next() {
            return Some(Item::Deferred(DeferredItem { turn, key: key.to_vec() }));
        }
        if let Some((key, end, old)) = self.ends.next() {
            return Some(last_end_item(&key, &end, old));
        }
        self.key = None;
        if let Some(members) = self.members.take() {
            self.nodes = members.nodes().cloned().collect::<Vec<_>>().into_iter();
            let Members { version, fence, operation, .. } = *members;
            return Some(Item::Members(MembersItem { version, fence, operation }));
        }
        if let Some(info) = self.nodes.next() {
            return Some(Item::Member(info));
        }
        if let Some(item) = self.policy.as_ref().and_then(|it| policy_item(it, self.policy_items)) {
            self.policy_items += 1;
            return Some(item);
        }
        if self.ended {
            return None;
        }
        self.ended = true;
        Some(Item::End(End { items: self.items }))
    }
}

impl MemoryLeft {
    fn next_item(&mut self) -> Option<Item> {
        if let Some((number, record)) = self.records.next() {
            return Some(record_item(self.lease, number, &record, false));
        }
        let (number, record) = self.late.next()?;
        Some(record_item(self.lease, number, &record, true))
    }
}

impl KeyLeft {
    fn next_item(&mut self) -> Option<Item> {
        if let Some(own) = self.own.take() {
            return Some(Item::Key(own));
        }
        if let Some((token, lost)) = self.delayed.next() {
            return Some(delayed_hold_item(&self.key, token, &lost));
        }
        if let Some((lease, hold)) = self.holds.next() {
            return Some(hold_item(&self.key, lease, &hold));
        }
        let (place, waiter) = self.queue.next()?;
        Some(waiter_item(&self.key, place, &waiter))
    }
}

impl Iterator for Encoder {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.ended {
            return None;
        }
        let mut chunk = Vec::with_capacity(CHUNK_LEN + CHUNK_LEN / 8);
        if !self.begun {
            self.begun = true;
            chunk.extend_from_slice(&MAGIC);
            let version = match (self.level, &self.policy) {
                (Some(Level::V3), _) => LEVEL_3_VERSION,
                (Some(_), _) => LEVEL_2_VERSION,
                (None, Some(_)) => POLICY_VERSION,
                (None, None) => SNAPSHOT_VERSION,
            };
            chunk.extend_from_slice(&version.to_le_bytes());
        }
        let head = chunk.len();
        chunk.extend_from_slice(&[0; BLOCK_HEADER_LEN]);
        let start = chunk.len();
        while chunk.len() - start < CHUNK_LEN
            && let Some(item) = self.next_item()
        {
            self.items += 1;
            append(&mut chunk, &item);
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &chunk[start..]);
        let len = (chunk.len() - start) as u32;
        chunk[head..head + 4].copy_from_slice(&len.to_le_bytes());
        chunk[head + 4..start].copy_from_slice(&self.checksum.to_le_bytes());
        Some(chunk)
    }
}

fn for_backup(mut item: Item) -> Item {
    match &mut item {
        // A restore takes only an upper bound from the TTLs, and earlier releases refuse short and long ones.
        Item::Lease(LeaseItem { secret, ttl_ms, .. })
        | Item::Waiter(WaiterItem { own: Some(OwnLease { secret, ttl_ms }), .. }) => {
            (*secret, *ttl_ms) = (Secret::default(), TTL_MS_MIN.max(relied_on_ms(*ttl_ms)));
        }
        _ => {}
    }
    item
}

fn append(chunk: &mut Vec<u8>, item: &Item) {
    let at = chunk.len();
    chunk.extend_from_slice(&[0; 4]);
    codec::encode_into(item, chunk);
    let len = (chunk.len() - at - 4) as u32;
    chunk[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

fn policy_item(policy: &Policy, index: usize) -> Option<Item> {
    let Policy { edition, fence, ref content, draft_id, ref draft } = *policy;
    let Some(index) = index.checked_sub(1) else {
        return Some(Item::Policy(PolicyItem { edition, fence, draft_id }));
    };
    match content.list.get(index) {
        Some(piece) => Some(Item::PolicyPiece(piece.to_vec())),
        None => Some(Item::DraftPiece(draft.list.get(index - content.list.len())?.to_vec())),
    }
}

fn lease_item(id: LeaseId, lease: &Lease) -> Item {
    Item::Lease(LeaseItem {
        lease: id,
        ttl_ms: lease.ttl_ms,
        secret: lease.secret,
        label: lease.label.as_slice().to_vec(),
        own: lease.own,
        version: lease.version,
        floor: lease.memory.floor,
    })
}

fn record_item(lease: LeaseId, number: u64, record: &Record, late: bool) -> Item {
    Item::Record(RecordItem {
        lease,
        number: Number(number),
        late,
        kind: match record.kind {
            Kind::Acquire => ItemKind::Acquire,
            Kind::Forestalled => ItemKind::Forestalled,
            Kind::Cancel => ItemKind::Cancel,
            Kind::Release => ItemKind::Release,
            Kind::Convert => ItemKind::Convert,
            Kind::SetValue => ItemKind::SetValue,
        },
        print: record.print,
        keep: record.keep,
        outcome: match record.answer {
            Answer::Waiting => None,
            Answer::Done(outcome) => Some(outcome),
        },
    })
}

fn key_item(key: &Key, entry: &KeyState) -> Option<KeyItem> {
    let has_own = entry.floor > 0 || entry.limit > 0;
    has_own.then(|| KeyItem { key: key.to_vec(), floor: entry.floor, limit: entry.limit })
}

fn last_end_item(key: &Key, end: &table::End, old: bool) -> Item {
    Item::LastEnd(LastEndItem {
        key: key.to_vec(),
        lease: end.lease,
        label: end.label.as_slice().to_vec(),
        token: end.token,
        mode: end.mode,
        reason: end.reason.clone(),
        revision: end.revision,
        at_ms: end.at_ms,
        old,
    })
}

fn delayed_hold_item(key: &Key, token: u64, lost: &DelayedHold) -> Item {
    Item::DelayedHold(DelayedHoldItem {
        key: key.to_vec(),
        token,
        mode: lost.mode,
        slots: lost.slots.as_slice().to_vec(),
        delay_ms: lost.delay_ms,
    })
}

fn hold_item(key: &Key, lease: LeaseId, hold: &Hold) -> Item {
    Item::Hold(HoldItem {
        key: key.to_vec(),
        lease,
        token: hold.token,
        mode: hold.mode,
        number: hold.number,
        value: hold.value.as_slice().to_vec(),
        since_ms: hold.since_ms,
        forced: hold.forced.as_ref().map(|forced| ForcedItem {
            who: forced.who.as_slice().to_vec(),
            why: forced.why.as_slice().to_vec(),
        }),
        slots: hold.slots.as_slice().to_vec(),
        delay_ms: hold.delay_ms,
        again: hold.again.clone(),
        asked: hold.asked.as_ref().map(|asked| AskedItem {
            who: asked.who.as_slice().to_vec(),
            why: asked.why.as_slice().to_vec(),
            within_ms: asked.within_ms,
        }),
        part: hold.part,
    })
}

fn waiter_item(key: &Key, place: u64, waiter: &Waiter) -> Item {
    Item::Waiter(WaiterItem {
        key: key.to_vec(),
        place,
        lease: waiter.lease,
        number: waiter.number,
        mode: waiter.mode,
        own: waiter.own,
        value: waiter.value.as_slice().to_vec(),
        wait_ms: waiter.wait_ms,
        delay_ms: waiter.delay_ms,
        part: waiter.part,
        parts: waiter.parts,
    })
}
