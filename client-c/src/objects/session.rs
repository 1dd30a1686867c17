//! `Session`: what locks are held under.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::lock::{AcquiringAll, LockEachRequest};

use super::answer::Answer;
use super::client::Client;
use super::hold::{Owned, Pending};
use super::kinds::{Object, kind};
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::{self, Failure};
use crate::ffi::handle::Handle;
use crate::ffi::options::Interest;

pub(crate) struct Session {
    pub(crate) client: Arc<Client>,
    pub(crate) api: leasehold::Session,
    is_pool: bool,
}

kind!(Session, 0x5, "session");

impl Object for Session {
    fn owner(&self) -> u64 {
        self.client.id
    }
}

impl AsRef<Arc<Client>> for Session {
    fn as_ref(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Session {
    pub(crate) fn open(
        client: &Arc<Client>,
        ttl: Duration,
        is_pool: bool,
    ) -> Result<Handle<Self>, Failure> {
        let api = if is_pool { client.api.pool(ttl) } else { client.api.session(ttl) };
        let api = api.map_err(|error| error::from_api(&error))?;
        let mut id = 0;
        client.adopt(|own| {
            id = own;
            Self { client: Arc::clone(client), api, is_pool }
        })?;
        Ok(Handle::of(id))
    }

    /// Follows a request for one key or several. `key` is the first. Fails if the client has refused the request
    /// without asking the cluster; every other outcome is reported through the lock's handle.
    pub(crate) fn follow(
        &self,
        key: &[u8],
        mut request: AcquiringAll,
        interest: Interest,
    ) -> Result<Arc<Lock>, Failure> {
        request.refusal().map(error::from_api).map_or(Ok(()), Err)?;
        request.leave_roll_calls();
        let positions = request.queue_positions(Duration::ZERO);
        let pending = Pending::sent(positions, async { request.await.map(Owned::Keys) });
        Lock::new(&self.client, key, interest, pending)
    }

    /// The locks come in the order of `keys`.
    pub(crate) fn acquire_each(
        &self,
        keys: &[&[u8]],
        request: LockEachRequest,
        interest: Interest,
    ) -> Request {
        let order: BTreeMap<Vec<u8>, usize> =
            keys.iter().map(|key| key.to_vec()).zip(0..).collect();
        Request::on_thread(&self.client, async move {
            let mut guards = request.await?;
            guards.sort_by_key(|guard| order.get(guard.key().as_bytes()));
            Ok(Answer::of_guards(guards, interest))
        })
    }

    /// Returns the session, for requests of several keys.
    pub(crate) fn single(&self) -> Result<&leasehold::Session, Failure> {
        if self.is_pool {
            let text = "a pool takes only requests for one key: use a session";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        Ok(&self.api)
    }

    pub(crate) fn close(&self) -> Request {
        Request::on_thread(&self.client, self.api.clone().close_from_thread())
    }
}
