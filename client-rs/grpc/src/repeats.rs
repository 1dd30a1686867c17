//! The latest request ids of one access token, so that a request can be repeated or withdrawn.

use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use leasehold::Error;
use leasehold::error::ErrorCode;
use lru::LruCache;
use tokio::sync::{OnceCell, SetOnce};

use crate::caller::{Granted, Want};

/// Request ids that are remembered.
const IDS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("above 0");

/// The calls with one request id.
#[derive(Default)]
pub(crate) struct Repeated {
    /// Hash of their `Want`; unknown if only a withdrawal has arrived.
    want: OnceLock<u64>,
    pub(crate) grant: OnceCell<Granted>,
    pub(crate) withdrawn: SetOnce<()>,
}

/// See the module.
pub(crate) struct Repeats {
    ids: Mutex<LruCache<String, Arc<Repeated>>>,
    hasher: RandomState,
}

impl Repeats {
    pub(crate) fn new() -> Self {
        Self { ids: LruCache::sparse(IDS_MAX).into(), hasher: RandomState::new() }
    }

    pub(crate) fn of_id(&self, id: &str) -> Result<Arc<Repeated>, Error> {
        // Two processes that count their requests would be given the same lock.
        if !(16..=128).contains(&id.len()) {
            let text = format!("a request_id has 16 to 128 bytes, not {}: use a UUID", id.len());
            return Err(Error::new(ErrorCode::MALFORMED, text));
        }
        Ok(Arc::clone(self.ids().get_or_insert(id.to_owned(), Arc::default)))
    }

    /// Fails if the id was used for another request.
    pub(crate) fn of(&self, want: &Want) -> Result<Arc<Repeated>, Error> {
        let (repeated, hash) = (self.of_id(&want.id)?, self.hasher.hash_one(want));
        if *repeated.want.get_or_init(|| hash) != hash {
            let text = "this request_id was used for another request";
            return Err(Error::new(ErrorCode::NUMBER_CONFLICT, text));
        }
        Ok(repeated)
    }

    /// Makes an id the latest again, because it may have been forgotten during a long wait. If it was
    /// withdrawn since then, so is `repeated`.
    pub(crate) fn refresh(&self, id: &str, repeated: &Arc<Repeated>) {
        let replaced = self.ids().put(id.to_owned(), Arc::clone(repeated));
        if replaced.is_some_and(|it| it.withdrawn.initialized()) {
            let _ = repeated.withdrawn.set(());
        }
    }

    fn ids(&self) -> MutexGuard<'_, LruCache<String, Arc<Repeated>>> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
