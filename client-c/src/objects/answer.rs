//! What the cluster has answered to a `Request`.

use std::sync::Arc;

use leasehold::Guard;

use super::client::Client;
use super::hold::{Owned, Pending};
use super::lock::Lock;
use crate::ffi::error::Failure;
use crate::ffi::layout::{Facts, Layout};
use crate::ffi::options::Interest;

#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) facts: Facts,
    /// Locks that have no handles yet. Dropping them releases them.
    pub(crate) guards: Option<(Vec<Guard>, Interest)>,
}

impl From<()> for Answer {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<Facts> for Answer {
    fn from(facts: Facts) -> Self {
        Self { facts, guards: None }
    }
}

impl Answer {
    pub(super) fn of_guards(guards: Vec<Guard>, interest: Interest) -> Self {
        Self { facts: Facts::default(), guards: Some((guards, interest)) }
    }

    /// Also makes the handles of its locks. If one cannot be made, all are released.
    pub(super) fn lay_out(self, client: &Arc<Client>) -> Result<Layout, Failure> {
        let locks = self.guards.map(|(guards, interest)| adopt(client, guards, interest));
        Ok(Layout::new(self.facts, locks.transpose()?.unwrap_or_default()))
    }
}

fn adopt(
    client: &Arc<Client>,
    guards: Vec<Guard>,
    interest: Interest,
) -> Result<Vec<u64>, Failure> {
    let mut made = Vec::new();
    let ids = guards.into_iter().map(|guard| {
        let key = guard.key().to_owned();
        let lock =
            Lock::new(client, key.as_bytes(), interest, Pending::granted(Owned::from(guard)))?;
        made.push(Arc::clone(&lock));
        lock.await_grant().map(|_| lock.id)
    });
    let ids: Result<Vec<_>, _> = ids.collect();
    ids.inspect_err(|_| made.iter().for_each(|lock| lock.discard()))
}
