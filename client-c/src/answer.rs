//! What the cluster has answered to a `Request`, and the same in the structs of the header.

use std::ffi::c_char;
use std::ptr;
use std::sync::Arc;

use leasehold::Guard;
use leasehold::keys::{KeyState, WaiterDetails};
use leasehold::lock::Mode;

use crate::acquire::{discard, granted};
use crate::border::{AnswerReport, ClaimReport, GrantReport, KeyReport};
use crate::client::Client;
use crate::error::{self, Failure};
use crate::handle::Handle;
use crate::hold::{Owned, Pending};
use crate::lock::{Interest, Lock};
use crate::options::Limit;

/// See the module. A request fills only its own fields.
#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) keys: Vec<KeyState>,
    /// For the waiters of the only key.
    pub(crate) details: Vec<Option<WaiterDetails>>,
    pub(crate) more: bool,
    /// The requests ahead in the queue, and all of them.
    pub(crate) position: (u32, u32),
    pub(crate) grant: Option<Box<GrantReport>>,
    /// Locks that have no handles yet. Dropping them releases them.
    pub(crate) guards: Option<(Vec<Guard>, Interest)>,
}

impl From<()> for Answer {
    fn from((): ()) -> Self {
        Self::default()
    }
}

/// An answer as C sees it, with everything that it points to. None of that moves with this value.
pub(crate) struct Laid {
    pub(crate) keys: Vec<KeyReport>,
    pub(crate) locks: Vec<Handle<Lock>>,
    claims: Vec<ClaimReport>,
    texts: Texts,
    answer: Answer,
}

/// Texts, each followed by a byte 0. There is room for all from the start, so that none moves.
struct Texts(Vec<u8>);

impl Texts {
    fn add(&mut self, bytes: &[u8]) -> (*const c_char, usize) {
        assert!(self.0.len() + bytes.len() < self.0.capacity(), "all texts were counted");
        let start = self.0.as_ptr().wrapping_add(self.0.len());
        self.0.extend_from_slice(bytes);
        self.0.push(0);
        (start.cast(), bytes.len())
    }

    fn claim(&mut self, label: &str, value: &[u8], mode: Mode) -> ClaimReport {
        let ((label, label_len), (value, value_len)) =
            (self.add(label.as_bytes()), self.add(value));
        ClaimReport {
            token: 0,
            label,
            label_len,
            value,
            value_len,
            since_unix_ms: 0,
            remaining_ms: -1,
            shared: (mode == Mode::SHARED).into(),
            permits: mode.permit_count().unwrap_or(0),
            reserved: [0; 2],
        }
    }
}

fn first<T>(items: &[T]) -> *const T {
    if items.is_empty() { ptr::null() } else { items.as_ptr() }
}

impl Answer {
    /// Also makes the handles of its locks. If one cannot be made, all are released.
    pub(crate) fn lay_out(mut self, client: &Arc<Client>) -> Result<Laid, Failure> {
        let locks = self.guards.take().map(|(guards, interest)| adopt(client, guards, interest));
        let (claims_len, texts_len) = self.sizes();
        let (claims, texts) =
            (Vec::with_capacity(claims_len), Texts(Vec::with_capacity(texts_len)));
        let (keys, details) = (std::mem::take(&mut self.keys), std::mem::take(&mut self.details));
        let locks = locks.transpose()?.unwrap_or_default();
        let mut laid =
            Laid { keys: Vec::with_capacity(keys.len()), locks, claims, texts, answer: self };
        for read in keys {
            laid.add(&read, &details);
        }
        Ok(laid)
    }

    /// Returns the number of claims, and the bytes of all texts.
    fn sizes(&self) -> (usize, usize) {
        let (mut claims, mut bytes) =
            (0, self.details.iter().flatten().map(|it| it.value.len()).sum::<usize>());
        for KeyState { info, .. } in &self.keys {
            claims += info.holders.len() + info.waiters.len();
            bytes += info.key.len();
            bytes += info.holders.iter().map(|it| it.label.len() + it.value.len()).sum::<usize>();
            bytes += info.waiters.iter().map(|it| it.label.len()).sum::<usize>();
        }
        (claims, bytes + self.keys.len() + 2 * claims)
    }
}

fn adopt(
    client: &Arc<Client>,
    guards: Vec<Guard>,
    interest: Interest,
) -> Result<Vec<Handle<Lock>>, Failure> {
    let mut made = Vec::new();
    let handles = guards.into_iter().map(|guard| {
        let key = guard.key().to_owned();
        let lock =
            Lock::new(client, key.as_bytes(), interest, Pending::granted(Owned::One(guard)))?;
        made.push(Arc::clone(&lock));
        granted(&lock, Limit(None))
    });
    let handles: Result<Vec<_>, _> = handles.collect();
    handles.inspect_err(|_| made.iter().for_each(|lock| discard(lock)))
}

impl Laid {
    fn add(&mut self, read: &KeyState, details: &[Option<WaiterDetails>]) {
        let (info, texts, start) = (&read.info, &mut self.texts, self.claims.len());
        assert!(
            start + info.holders.len() + info.waiters.len() <= self.claims.capacity(),
            "none moves"
        );
        self.claims.extend(info.holders.iter().map(|holder| ClaimReport {
            token: holder.token.0,
            since_unix_ms: holder.since_ms as i64,
            remaining_ms: holder.remaining_ms.map_or(-1, i64::from),
            ..texts.claim(&holder.label, &holder.value, holder.mode)
        }));
        self.claims.extend(info.waiters.iter().enumerate().map(|(index, waiter)| {
            let value = details.get(index).and_then(Option::as_ref).map_or(&[][..], |it| &it.value);
            texts.claim(&waiter.label, value, waiter.mode)
        }));
        let (holders, waiters) = self.claims[start..].split_at(info.holders.len());
        let (key, key_len) = texts.add(info.key.as_bytes());
        self.keys.push(KeyReport {
            key,
            key_len,
            holders: first(holders),
            holders_len: holders.len(),
            waiters: first(waiters),
            waiters_len: waiters.len(),
            holders_total: info.holders_total,
            waiters_total: info.waiters_total,
            limit: info.limit,
            delays: info.delays_total,
            age_ms: if read.stale { read.age.map_or(-1, |age| age.as_millis() as i64) } else { 0 },
            last_token: info.last_end.as_ref().map_or(0, |end| end.token.0),
            last_code: info.last_end.as_ref().map_or(0, |end| error::of_end(&end.reason).into()),
            shard: read.shard.0,
        });
    }

    pub(crate) fn report(&self) -> AnswerReport {
        let Answer { more, position: (ahead, waiters), ref grant, .. } = self.answer;
        AnswerReport {
            keys: first(&self.keys),
            keys_len: self.keys.len(),
            key_size: size_of::<KeyReport>(),
            claims: first(&self.claims),
            claims_len: self.claims.len(),
            texts: first(&self.texts.0).cast(),
            texts_len: self.texts.0.len(),
            locks: first(&self.locks).cast(),
            locks_len: self.locks.len(),
            grant: grant.as_deref().map_or(ptr::null(), ptr::from_ref),
            more: more.into(),
            ahead,
            waiters,
            reserved: 0,
        }
    }
}
