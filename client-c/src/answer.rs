//! What the cluster has answered to a `Request`, and the same in the structs of the header.

use std::ptr;
use std::sync::Arc;

use leasehold::Guard;

use crate::acquire::{discard, granted};
use crate::border::{AnswerReport, GrantReport, KeyReport};
use crate::client::Client;
use crate::error::Failure;
use crate::handle::Handle;
use crate::hold::{Owned, Pending};
use crate::key_reports::{KeyReports, first};
use crate::lock::{Interest, Lock};
use crate::options::Limit;

/// See the module. A request fills only its own fields.
#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) keys: KeyReports,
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
    pub(crate) locks: Vec<Handle<Lock>>,
    answer: Answer,
}

impl Answer {
    /// Also makes the handles of its locks. If one cannot be made, all are released.
    pub(crate) fn lay_out(mut self, client: &Arc<Client>) -> Result<Laid, Failure> {
        let locks = self.guards.take().map(|(guards, interest)| adopt(client, guards, interest));
        let locks = locks.transpose()?.unwrap_or_default();
        self.keys.link();
        Ok(Laid { locks, answer: self })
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
    pub(crate) fn keys(&self) -> &[KeyReport] {
        &self.answer.keys.keys
    }

    pub(crate) fn report(&self) -> AnswerReport {
        let Answer { more, position: (ahead, waiters), ref grant, .. } = self.answer;
        let KeyReports { keys, claims, texts } = &self.answer.keys;
        AnswerReport {
            keys: first(keys),
            keys_len: keys.len(),
            key_size: size_of::<KeyReport>(),
            claims: first(claims),
            claims_len: claims.len(),
            texts: first(texts).cast(),
            texts_len: texts.len(),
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
