//! Makes one listing from the pages of all shards.
//!
//! A page begins after the last key of the one before, which would cost a round trip for each. So a shard is also asked
//! for pages *ahead*: they pass over as many keys as those before them will probably have, less a few. Keys come and go
//! meanwhile, so such a page counts only if it overlaps what has been read. No key that was there throughout is missed.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};

use futures_util::future::{join_all, try_join, try_join_all};
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::{PAGE_LEN_MAX, PAGE_SKIP_MAX};
use leasehold_protocol::reply::KeysReply;
use leasehold_protocol::request::{Freshness, ListAheadRequest, ListRequest, Request};

use super::{KeyPage, KeyState, ListKeys, check_page, read, states};
use crate::core::watch::info_bytes;
use crate::error::Error;

/// Pages that the shards of a listing share at a time. Each gets at least one.
const PAGES_MAX: usize = (PAGE_SKIP_MAX / PAGE_LEN_MAX) as usize;

/// Merges the shards' pages. When one runs out, all shards that are low on keys are read at once.
pub(super) async fn merge(list: ListKeys) -> Result<KeyPage, Error> {
    check_page(&list.prefix, &list.after)?;
    let mut rests: BinaryHeap<_> = (0..list.client.shards()).map(ShardId).map(Rest::of).collect();
    let (mut keys, mut bytes) = (Vec::<KeyState>::new(), 0_usize);
    loop {
        let Some(mut rest) = rests.peek_mut() else { return Ok(KeyPage { keys, more: false }) };
        if keys.len() == list.limit {
            return Ok(KeyPage { keys, more: true });
        }
        let Some(state) = rest.keys.pop_front() else {
            drop(rest);
            let after = keys.last().map_or(&list.after[..], |last| last.info.key.as_bytes());
            let fitting = bytes
                .checked_div(keys.len())
                .map(|each| list.max_bytes.saturating_sub(bytes) / each + 1);
            let wanted = fitting.unwrap_or(usize::MAX).min(list.limit - keys.len());
            let share = Share::of(wanted, rests.len());
            let filled = try_join_all(rests.drain().map(|rest| rest.fill(&list, after, share)));
            rests = filled.await?.into_iter().filter(|rest| !rest.is_done()).collect();
            continue;
        };
        bytes += info_bytes(&state.info);
        if bytes > list.max_bytes && !keys.is_empty() {
            return Ok(KeyPage { keys, more: true });
        }
        keys.push(state);
        if rest.is_done() {
            PeekMut::pop(rest);
        }
    }
}

/// The most that is read from one shard at a time.
#[derive(Clone, Copy)]
struct Share {
    keys: usize,
    pages: usize,
}

impl Share {
    /// Keys are spread by a hash, so a shard nearly always has at most the mean and two standard deviations.
    const fn of(keys: usize, shards: usize) -> Self {
        Self { keys: (keys / shards).saturating_add(keys.isqrt()), pages: PAGES_MAX / shards }
    }
}

/// The keys of a shard that are not in the listing yet. The greatest must be read first, or else has the
/// lowest next key.
#[derive(PartialEq, Eq)]
struct Rest {
    shard: ShardId,
    keys: VecDeque<KeyState>,
    more: bool,
    /// The number of keys that a page can be expected to have room for.
    page_len: usize,
    /// The number of pages that were of use the last time.
    pages_used: usize,
}

impl Rest {
    const fn of(shard: ShardId) -> Self {
        Self { shard, keys: VecDeque::new(), more: true, page_len: 0, pages_used: 0 }
    }

    fn is_done(&self) -> bool {
        self.keys.is_empty() && !self.more
    }

    fn next_key(&self) -> Option<&str> {
        self.keys.front().map(|state| state.info.key.as_str())
    }

    /// Reads the next pages, unless half of the last ones are left. The listing has come to `after`.
    async fn fill(mut self, list: &ListKeys, after: &[u8], share: Share) -> Result<Self, Error> {
        if !self.more || self.keys.len() > self.pages_used * self.page_len / 2 {
            return Ok(self);
        }
        let after = self.keys.back().map_or(after, |last| last.info.key.as_bytes());
        let page = |skip: usize, limit: usize| {
            let (shard, prefix, after) = (self.shard, list.prefix.clone(), after.to_vec());
            let (limit, freshness) = (limit as u32, list.freshness);
            let page = ListRequest { shard, prefix, after, limit, freshness, timeout_ms: 0 };
            let request = match skip as u32 {
                0 => Request::List(page),
                skip => Request::ListAhead(ListAheadRequest { list: page, skip }),
            };
            read(&list.client, shard, request)
        };
        let (client, limit) = (&list.client.inner, share.keys.min(PAGE_LEN_MAX as usize));
        // A stale listing must work in an outage, when the others keep their room.
        let is_stale = list.freshness == Freshness::Stale;
        let _room = if is_stale { None } else { Some(client.room_for_page().await?) };
        let (skips, ahead_len) = (self.skips(share), self.page_len);
        let rooms: Vec<_> =
            skips.map_while(|skip| Some((skip, client.spare_room_for_page()?))).collect();
        let ahead = join_all(rooms.iter().map(|(skip, _room)| page(*skip, ahead_len)));
        let (next, ahead) = try_join(page(0, limit), async { Ok(ahead.await) }).await?;
        // What a node refuses to read ahead is asked for in the ordinary way, the next time.
        self.take(next, limit, ahead.into_iter().map_while(Result::ok));
        Ok(self)
    }

    /// Returns where the pages ahead begin. There are more of them while they are of use.
    fn skips(&self, share: Share) -> impl Iterator<Item = usize> + use<> {
        let overlap = 1 + self.page_len / 32;
        let stride = self.page_len.saturating_sub(overlap);
        let count = share.pages.saturating_sub(1).min(2 * self.pages_used);
        let is_wanted = move |skip: &usize| stride > 0 && skip + overlap < share.keys;
        (1..=count).map(move |index| index * stride).take_while(is_wanted)
    }

    /// Takes the next page, which was asked for `limit` keys, and those of the pages ahead that leave no gap.
    fn take(&mut self, next: KeysReply, limit: usize, ahead: impl Iterator<Item = KeysReply>) {
        // Keys differ in size, so a page that was cut by its bytes says little about the others.
        let len = next.keys.len();
        self.page_len = if len == limit { len } else { len - len / 4 };
        (self.more, self.pages_used) = (next.more, 1);
        self.keys.extend(states(next));
        for page in ahead {
            let Some(last) = self.keys.back().filter(|_| self.more) else { return };
            let known = page.keys.partition_point(|info| info.key <= last.info.key);
            if known == 0 {
                return;
            }
            (self.more, self.pages_used) = (page.more, self.pages_used + 1);
            self.keys.extend(states(page).skip(known));
        }
    }
}

impl Ord for Rest {
    fn cmp(&self, other: &Self) -> Ordering {
        other.next_key().cmp(&self.next_key())
    }
}

impl PartialOrd for Rest {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
