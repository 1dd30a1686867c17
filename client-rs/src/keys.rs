//! Reading keys: who holds them, and who waits.

mod pages;

use std::collections::BTreeMap;
use std::future::IntoFuture;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_core::future::BoxFuture;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Revision, ShardId, Token};
use leasehold_protocol::reply::{KeysReply, Reply};
use leasehold_protocol::request::{CauseRequest, Freshness, GetRequest, Request, WaitersRequest};
use leasehold_protocol::shard::{check_key, check_key_bound};

pub use leasehold_protocol::event::EndReason;
pub use leasehold_protocol::reply::{
    Delay, Holder, KeyInfo, LastEnd, Waiter, WaiterDetails, YieldRequest,
};

use crate::client::Client;
use crate::error::{Error, unexpected_reply};

/// Keys in a listing unless another limit is set.
const LIMIT: usize = 1000;

/// One key, as it was at one revision of its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyState {
    /// The key's shard.
    pub shard: ShardId,
    /// The shard's revision at which it was read.
    pub revision: Revision,
    /// Whether it may lag behind acknowledged changes.
    pub stale: bool,
    /// The greatest age of a stale read when its node answered: it includes every change that was
    /// acknowledged longer before. `None` if the node cannot tell, for example because it is cut
    /// off from the leader. Network delay is not included.
    pub age: Option<Duration>,
    /// Its holders and waiters.
    pub info: KeyInfo,
}

/// Keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// The keys.
    pub keys: Vec<KeyState>,
    /// Whether more keys follow the last one.
    pub more: bool,
}

impl Client {
    /// Reads who holds a key and who waits for it. Await the result. Unless `stale` is asked for,
    /// the read is linearizable: it includes every change that was acknowledged before the call.
    pub fn get(&self, key: impl Into<Vec<u8>>) -> GetKey {
        let (client, key) = (self.clone(), key.into());
        GetKey { client, key, holders_after: LeaseId(0), freshness: Freshness::Linearizable }
    }

    /// Returns how the process of a key's last hold ended, if `leasehold guard` has ended that hold.
    /// `token` is that of `KeyInfo::last_end`. The cause is forgotten when the shard's leader changes.
    pub async fn crash_of(&self, key: &str, token: Token) -> Result<Option<String>, Error> {
        let shard = Some(self.shard_of(key.as_bytes()));
        let request = CauseRequest { key: key.into(), token, timeout_ms: 0 };
        match self.inner.call(shard, Request::Cause(request)).await? {
            Reply::Cause(reply) => Ok(reply.cause),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Returns a sentence about the capacity that an operator has set for a semaphore, if any.
    pub async fn resizing_of(&self, key: &str) -> Result<Option<String>, Error> {
        self.crash_of(key, CauseRequest::OF_CAPACITY).await
    }

    /// Reads the values and remaining times of a key's waiters, such as an election's candidates. The
    /// result has an entry for each of `info.waiters`: `None` if that waiter has left meanwhile.
    pub async fn waiter_details(
        &self,
        info: &KeyInfo,
    ) -> Result<Vec<Option<WaiterDetails>>, Error> {
        if info.waiters.is_empty() {
            return Ok(Vec::new());
        }
        let shard = Some(self.shard_of(info.key.as_bytes()));
        let request = WaitersRequest { key: info.key.clone().into(), timeout_ms: 0 };
        let Reply::Waiters(reply) = self.inner.call(shard, Request::Waiters(request)).await? else {
            return Err(unexpected_reply().into());
        };
        let mut found: BTreeMap<_, _> =
            reply.waiters.into_iter().map(|it| ((it.lease, it.number), it)).collect();
        Ok(info.waiters.iter().map(|it| found.remove(&(it.lease, it.number))).collect())
    }

    /// Lists the keys with a prefix that are held or waited for, in byte order. Await the result.
    pub fn list(&self, prefix: impl Into<Vec<u8>>) -> ListKeys {
        let (client, prefix, after) = (self.clone(), prefix.into(), Vec::new());
        ListKeys {
            client,
            prefix,
            after,
            limit: LIMIT,
            max_bytes: usize::MAX,
            freshness: Freshness::Linearizable,
        }
    }
}

/// A read of one key.
#[derive(Clone, Debug)]
#[must_use = "a read does nothing until it is awaited"]
pub struct GetKey {
    client: Client,
    key: Vec<u8>,
    holders_after: LeaseId,
    freshness: Freshness,
}

impl GetKey {
    /// Reads the state of the contacted node, which may be stale: see `KeyState::age`.
    pub const fn stale(mut self) -> Self {
        self.freshness = Freshness::Stale;
        self
    }

    /// Reads the holders whose lease is above this one: the next page of a key that has more than
    /// 256 holders, see `KeyInfo::holders_total`. Each page has a revision of its own.
    pub const fn holders_after(mut self, lease: LeaseId) -> Self {
        self.holders_after = lease;
        self
    }
}

impl IntoFuture for GetKey {
    type Output = Result<KeyState, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, key, holders_after, freshness } = self;
        Box::pin(async move {
            check_key(&key)?;
            let shard = client.shard_of(&key);
            let request = GetRequest { key, holders_after, freshness, timeout_ms: 0 };
            let page = read(&client, shard, Request::Get(request)).await?;
            states(page).next().ok_or_else(|| unexpected_reply().into())
        })
    }
}

/// A listing of keys. Each shard is read in pages of 256 keys; each page is consistent in
/// itself.
#[derive(Clone, Debug)]
#[must_use = "a listing does nothing until it is awaited"]
pub struct ListKeys {
    client: Client,
    prefix: Vec<u8>,
    after: Vec<u8>,
    limit: usize,
    max_bytes: usize,
    freshness: Freshness,
}

impl ListKeys {
    /// Lists only keys above this one, to continue an earlier listing. It must begin with the prefix.
    pub fn after(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.after = key.into();
        self
    }

    /// Lists at most this many keys, and at least one. Default 1000.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit.max(1);
        self
    }

    /// Lists only as many keys as fit into about this much memory, and at least one. A key with many
    /// holders and large values takes up to 1.3 MiB. By default only `limit` applies.
    pub const fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// Reads the state of the contacted node, which may be stale: see `KeyState::age`.
    pub const fn stale(mut self) -> Self {
        self.freshness = Freshness::Stale;
        self
    }

    /// Passes each key to `take` as it arrives, so a long listing needs little memory. Returns
    /// whether a limit or `take` has ended the listing early. `take` must not block.
    ///
    /// ```no_run
    /// # async fn count(client: leasehold::Client) -> Result<(), leasehold::Error> {
    /// use std::ops::ControlFlow;
    ///
    /// let mut waiters = 0;
    /// let jobs = client.list("jobs/").limit(usize::MAX);
    /// jobs.for_each(|key| {
    ///     waiters += key.info.waiters_total;
    ///     ControlFlow::Continue(())
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn for_each(
        self,
        take: impl FnMut(KeyState) -> ControlFlow<()>,
    ) -> Result<bool, Error> {
        pages::merge(&self, take).await
    }
}

impl IntoFuture for ListKeys {
    type Output = Result<KeyPage, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut keys = Vec::new();
            let keep = |state| {
                keys.push(state);
                ControlFlow::Continue(())
            };
            let more = self.for_each(keep).await?;
            Ok(KeyPage { keys, more })
        })
    }
}

pub(crate) fn check_page(prefix: &[u8], after: &[u8]) -> Result<(), Error> {
    check_key_bound(prefix).and(check_key_bound(after))?;
    if after.is_empty() || after.starts_with(prefix) {
        return Ok(());
    }
    let (after, prefix) = (String::from_utf8_lossy(after), String::from_utf8_lossy(prefix));
    let text =
        format!("cannot continue after {after:?}: it does not begin with the prefix {prefix:?}");
    Err(Error::new(ErrorCode::PAGE_OF_OTHER_QUERY, text))
}

pub(crate) async fn read(
    client: &Client,
    shard: ShardId,
    request: Request,
) -> Result<KeysReply, Error> {
    match client.inner.call(Some(shard), request).await? {
        Reply::Keys(reply) => Ok(reply),
        _ => Err(unexpected_reply().into()),
    }
}

fn states(page: KeysReply) -> impl Iterator<Item = KeyState> {
    let KeysReply { shard, revision, stale, age_ms, keys, .. } = page;
    let age = age_ms.map(|ms| Duration::from_millis(ms.into()));
    keys.into_iter().map(move |info| KeyState { shard, revision, stale, age, info })
}

/// The numbers of the slots in `Holder::slots` and in `EventKind::Granted`: bit `i` of the bytes is
/// slot `i`.
pub fn slots_of(bytes: &[u8]) -> Vec<u32> {
    let slots = 0..bytes.len() as u32 * 8;
    slots.filter(|slot| bytes[*slot as usize / 8] >> (slot % 8) & 1 == 1).collect()
}

#[cfg(test)]
mod tests {
    use super::slots_of;

    #[test]
    fn slots_are_numbered_from_the_lowest_bit() {
        assert_eq!(slots_of(&[0b1000_0001, 0b10]), [0, 7, 9]);
        assert_eq!(slots_of(&[]), [0; 0]);
    }
}
