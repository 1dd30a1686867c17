//! Tells the client that the work under a hold was interrupted, so that a lock-delay follows the release.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use crate::client::ClientInner;
use crate::core::OpId;

/// Reports interrupted work for one hold. It keeps nothing alive.
#[derive(Debug)]
pub(crate) struct Interruption {
    client: AssertUnwindSafe<Weak<ClientInner>>,
    op: OpId,
}

impl Interruption {
    pub(super) fn new(client: &Arc<ClientInner>, op: OpId) -> Self {
        Self { client: AssertUnwindSafe(Arc::downgrade(client)), op }
    }

    /// Has no effect once the release has begun.
    pub(crate) fn report(&self) {
        if let Some(client) = self.client.upgrade() {
            client.engine.enter(|inner, _| inner.core.interrupt(self.op));
        }
    }
}
