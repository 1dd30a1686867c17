//! Makes one listing from the pages of all shards.
//!
//! A page begins after the last key of the one before, which would cost a round trip for each. So a shard is also asked
//! for pages *ahead*: they pass over as many keys as those before them will probably have, less a few. Keys come and go
//! meanwhile, so such a page counts only if it overlaps what has been read. No key that was there throughout is missed.
//!
//! Pages stay in flight while the keys of earlier ones are passed on, so the node and the program work at the same time.
//!
//! Up to eight pages are in flight, and fewer while they are dropped. The node thus reads a few percent of the
//! keys twice, and more if their sizes differ much.
//!
//! - A page ahead that does not overlap is dropped, like a refused one. So a node that lacks the request needs
//!   no negotiation.
//! - A listing that waits polls all its pages. Otherwise listings could hold the room for which they wait.
//! - Pages ahead are asked for only while few pages are in flight. Other pages wait only behind hundreds, and
//!   fail only if none of those is answered.
//!
//! A key has its holders' labels, tokens, times and modes, and so takes several times the bytes of a key in
//! etcd. A faster node would not let Python or the pipe catch up with etcd. Decoding the keys in Python takes
//! as long as etcd's whole listing. So does writing and parsing the pipe's JSON, at 400 bytes a key.
//!
//! Rejected:
//!
//! - A stream of pages. Forwarding, retries and the limits on replies all rest on one answer to a read.
//! - Larger pages. Each would hold up its core for milliseconds.
//! - Keys in Python that are decoded when used. That helps only a program that does not look at them.
//! - Decoding keys column by column. It gains little, and slows the read of one key.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_core::future::BoxFuture;
use futures_util::future::{MaybeDone, maybe_done};
use leasehold_protocol::ids::ShardId;
use leasehold_protocol::limits::{PAGE_LEN_MAX, PAGE_SKIP_MAX};
use leasehold_protocol::reply::KeysReply;
use leasehold_protocol::request::{Freshness, ListAheadRequest, ListRequest, Request};
use tokio::sync::SemaphorePermit;

use super::{KeyState, ListKeys, check_page, read, states};
use crate::core::watch::info_bytes;
use crate::error::Error;

/// Pages that the shards of a listing share at a time. Each gets at least one.
const PAGES_MAX: usize = (PAGE_SKIP_MAX / PAGE_LEN_MAX) as usize;

/// Passes on the keys of all shards in byte order. Returns whether any are left out.
pub(super) async fn merge(
    list: &ListKeys,
    mut take: impl FnMut(KeyState) -> ControlFlow<()>,
) -> Result<bool, Error> {
    check_page(&list.prefix, &list.after)?;
    let shards = (0..list.client.shards()).map(ShardId);
    let mut readers: BinaryHeap<_> = shards.map(|shard| Reader::new(list, shard)).collect();
    let (mut count, mut bytes) = (0, 0_usize);
    loop {
        let Some(mut reader) = readers.peek_mut() else { return Ok(false) };
        if count == list.limit {
            return Ok(true);
        }
        let Some(state) = reader.keys.pop_front() else {
            drop(reader);
            let bytes_left = list.max_bytes.saturating_sub(bytes);
            let fitting = bytes.checked_div(count).map(|each| bytes_left / each + 1);
            let wanted = fitting.unwrap_or(usize::MAX).min(list.limit - count);
            readers = refill(readers.into_vec(), wanted).await?.into();
            continue;
        };
        bytes += info_bytes(&state.info);
        let is_full = bytes > list.max_bytes && count > 0;
        if is_full || take(state).is_break() {
            return Ok(true);
        }
        count += 1;
        if reader.is_done() {
            PeekMut::pop(reader);
        }
    }
}

/// Waits until each shard has a next key or has ended, and returns those that have one.
async fn refill(mut readers: Vec<Reader<'_>>, wanted: usize) -> Result<Vec<Reader<'_>>, Error> {
    let share = Share::of(wanted, readers.len());
    poll_fn(|context| {
        // Also those that have keys: their pages take up room for which another shard may be waiting.
        for reader in &mut readers {
            reader.advance(share, context)?;
        }
        let must_wait = readers.iter().any(|reader| reader.keys.is_empty() && reader.more);
        if must_wait { Poll::Pending } else { Poll::Ready(Ok::<(), Error>(())) }
    })
    .await?;
    readers.retain(|reader| !reader.is_done());
    Ok(readers)
}

/// The most that is read from one shard at a time.
#[derive(Clone, Copy)]
struct Share {
    keys: usize,
    pages: usize,
}

impl Share {
    /// Keys are spread by a hash, so a shard nearly always has at most the mean and two standard deviations.
    fn of(keys: usize, shards: usize) -> Self {
        Self {
            keys: (keys / shards).saturating_add(keys.isqrt()),
            pages: (PAGES_MAX / shards).max(1),
        }
    }
}

/// Reads the keys of one shard. The greatest reader must be refilled first, or else has the lowest next key.
struct Reader<'a> {
    list: &'a ListKeys,
    shard: ShardId,
    /// The keys that have been read, but are not passed on yet.
    keys: VecDeque<KeyState>,
    /// The last key that has been read.
    last: Vec<u8>,
    /// The number of keys that have been read.
    count: usize,
    /// Whether keys follow `last`.
    more: bool,
    in_flight: VecDeque<Page<'a>>,
    /// The number of pages that may be in flight. It grows while they are of use.
    window: usize,
    /// The number of keys that a page can be expected to have room for.
    page_len: usize,
}

/// A page that has been asked for. Dropping it frees its room at once, though its reply may still arrive.
struct Page<'a> {
    is_ahead: bool,
    limit: usize,
    /// What `Reader::count` will probably be after this page.
    expected_count: usize,
    reply: MaybeDone<BoxFuture<'a, Result<KeysReply, Error>>>,
}

impl<'a> Reader<'a> {
    fn new(list: &'a ListKeys, shard: ShardId) -> Self {
        Self {
            list,
            shard,
            keys: VecDeque::new(),
            last: list.after.clone(),
            count: 0,
            more: true,
            in_flight: VecDeque::new(),
            window: 1,
            page_len: 0,
        }
    }

    fn is_done(&self) -> bool {
        self.keys.is_empty() && !self.more
    }

    fn next_key(&self) -> Option<&str> {
        self.keys.front().map(|state| state.info.key.as_str())
    }

    /// Takes the pages that have arrived, and asks for the next ones.
    fn advance(&mut self, share: Share, context: &mut Context<'_>) -> Result<(), Error> {
        loop {
            for page in &mut self.in_flight {
                let _ = Pin::new(&mut page.reply).poll(context);
            }
            while let Some(mut page) = self.in_flight.pop_front_if(|page| page.has_arrived()) {
                let reply = Pin::new(&mut page.reply).take_output().expect("it has arrived");
                self.take(&page, reply)?;
            }
            let pages_before = self.in_flight.len();
            self.ask(share);
            // Only a poll sends a request.
            if self.in_flight.len() == pages_before {
                return Ok(());
            }
        }
    }

    fn ask(&mut self, share: Share) {
        let window = self.window.min(share.pages);
        // Only an ordinary page shows whether more keys fit now, so smaller pages go in rounds.
        // Others go in groups, because requests that arrive together share a confirmation of the leader.
        let has_full_pages = self.page_len == PAGE_LEN_MAX as usize;
        let is_due = self.in_flight.len() <= if has_full_pages { window / 2 } else { 0 };
        let is_low = self.keys.len() < share.keys.min(window * self.page_len).max(1);
        if !(self.more && is_due && is_low) {
            return;
        }
        let wanted = share.keys - self.keys.len();
        if self.in_flight.is_empty() {
            self.request(0, wanted.min(PAGE_LEN_MAX as usize), None);
        }
        while self.in_flight.len() < window
            && let Some(skip) = self.next_skip(wanted)
            && let Some(room) = self.list.client.inner.spare_room_for_page()
        {
            self.request(skip, self.page_len.min(wanted - skip), Some(room));
        }
    }

    /// Returns where a page after those in flight begins, if it can bring any of the next `wanted` keys.
    fn next_skip(&self, wanted: usize) -> Option<usize> {
        let overlap = 1 + self.page_len / 32;
        let expected = self.in_flight.back()?.expected_count.saturating_sub(self.count);
        let brings_keys = overlap < self.page_len && overlap < expected && expected < wanted;
        let skip = expected.saturating_sub(overlap);
        (brings_keys && skip <= PAGE_SKIP_MAX as usize).then_some(skip)
    }

    fn request(&mut self, skip: usize, limit: usize, room: Option<SemaphorePermit<'a>>) {
        let (ListKeys { client, prefix, freshness, .. }, shard) = (self.list, self.shard);
        let list = ListRequest {
            shard,
            prefix: prefix.clone(),
            after: self.last.clone(),
            limit: limit as u32,
            freshness: *freshness,
            timeout_ms: 0,
        };
        let request = match skip as u32 {
            0 => Request::List(list),
            skip => Request::ListAhead(ListAheadRequest { list, skip }),
        };
        // A stale listing must work in an outage, when the others keep their room.
        let needs_room = room.is_none() && *freshness != Freshness::Stale;
        let reply = async move {
            let _room = if needs_room { Some(client.inner.room_for_page().await?) } else { room };
            let page = read(client, shard, request).await?;
            client.inner.pages_read.fetch_add(1, Relaxed);
            Ok(page)
        };
        self.in_flight.push_back(Page {
            is_ahead: skip > 0,
            limit,
            expected_count: self.count + skip + limit.min(self.page_len),
            reply: maybe_done(Box::pin(reply) as BoxFuture<'a, _>),
        });
    }

    /// Takes the next page, unless it is ahead and may leave a gap.
    fn take(&mut self, page: &Page<'_>, reply: Result<KeysReply, Error>) -> Result<(), Error> {
        let is_known = |key: &str| key.as_bytes() <= self.last.as_slice();
        let overlaps = |reply: &KeysReply| reply.keys.first().is_some_and(|it| is_known(&it.key));
        if page.is_ahead && !reply.as_ref().is_ok_and(overlaps) {
            // These keys are asked for in the ordinary way, also if a node has refused to read ahead.
            self.in_flight.clear();
            self.window = 1;
            return Ok(());
        }
        let reply = reply?;
        let (len, known) = (reply.keys.len(), reply.keys.partition_point(|it| is_known(&it.key)));
        if !page.is_ahead {
            // Keys differ in size, so a page that was cut by its bytes says little about the others.
            self.page_len = if len == page.limit { len } else { len - len / 4 };
        }
        if let Some(last) = reply.keys[known..].last() {
            last.key.as_bytes().clone_into(&mut self.last);
        }
        self.count += len - known;
        self.window = PAGES_MAX.min(self.window + 2);
        self.more = reply.more;
        if !self.more {
            self.in_flight.clear();
        }
        self.keys.extend(states(reply).skip(known));
        Ok(())
    }
}

impl Page<'_> {
    const fn has_arrived(&self) -> bool {
        matches!(self.reply, MaybeDone::Done(_))
    }
}

impl Ord for Reader<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.next_key().cmp(&self.next_key())
    }
}

impl PartialOrd for Reader<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Reader<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Reader<'_> {}
