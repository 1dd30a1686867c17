//! What a start writes to the data directory and to `keep-dir`.

use std::convert::Infallible;

use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::Start;
use crate::env::{Clock as _, Env};
use crate::error::NodeError;
use crate::identity::{BirthError, FileError, Heritage, Learnt, PATIENCE, Promise, build_unix_ms};
use crate::node::Rt;
use crate::node::host::{Directory as _, Host};

impl<H: Host> Start<H> {
    /// Makes a promise, unless its heritage cannot be stored. The next decision deals with that.
    pub(super) async fn save(
        &self,
        heritage: Option<Heritage>,
        promise: Promise,
    ) -> Result<(), BirthError> {
        if let Some(heritage) = heritage {
            match self.keep(heritage).await {
                Ok(()) => {}
                Err(_) if self.setup().start.has_keep_dir => return Ok(()),
                // The data directory itself has failed.
                Err(error) => return Err(error.into()),
            }
        }
        self.dir.save(&promise)?;
        self.promise.replace(Some(promise));
        Ok(())
    }

    pub(super) async fn keep(&self, heritage: Heritage) -> Result<(), FileError> {
        // A disk that hangs is a fault too, so that the other founders go on.
        let report_a_hang = async {
            Rt::<H>::sleep(PATIENCE).await;
            self.fault.replace(Some("a write does not end".to_owned()));
            std::future::pending::<Infallible>().await
        };
        let write = self.dir.keep(heritage.clone());
        let Select2::First(written) = Rt::<H>::select2(write, report_a_hang).await;
        self.fault.replace(written.as_ref().err().map(ToString::to_string));
        written?;
        self.heritage.replace(heritage);
        self.needs_storing.set(false);
        Ok(())
    }

    pub(super) async fn inherit_policy(&self, bytes: Vec<u8>) -> Result<(), NodeError> {
        let enforcer = self.setup().enforcer.clone();
        let needs_restart = H::Env::offload(move || enforcer.inherit(&bytes)).await;
        match needs_restart {
            Ok(true) => return Err(NodeError::NewPolicy),
            Ok(false) => {}
            Err(error) => *self.fault.borrow_mut() = Some(error.to_string()),
        }
        Ok(())
    }

    /// Stores what the node has learnt since, and tries a failed `keep-dir` again.
    pub(super) async fn update_heritage(&self, has_seen_quorum: bool) {
        let stored = self.heritage.borrow().clone();
        let is_member = self.promise.borrow().as_ref().is_some_and(|promise| promise.founded);
        let mut learnt = Learnt { is_member, has_seen_quorum, ..Learnt::default() };
        // A node that has never seen a cluster leaves no file.
        if stored.is_known() || self.promise.borrow().is_some() {
            learnt.announced_ttl_ms = self.announced_ttl_ms.take();
        }
        if let Some(membership) = self.membership.get() {
            learnt.roster = membership.roster();
            learnt.is_current = membership.is_current();
            learnt.quarantine = membership.quarantine();
        }
        let mut updated = stored.updated(learnt);
        if self.setup().start.has_keep_dir {
            let token = self.setup().metrics.health().highest_token();
            updated = updated.covering(token, self.host.clock().wall_ms(), build_unix_ms());
        }
        if updated != stored || self.needs_storing.get() || self.fault.borrow().is_some() {
            let _shown_as_fault = self.keep(updated).await;
        }
    }
}
