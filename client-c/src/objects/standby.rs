//! A waiting request that wants to know whether it could take over, or asks to.

use std::sync::Arc;
use std::time::Duration;

use super::answer::Answer;
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::Failure;

impl Lock {
    /// See `leasehold_follow_standby`.
    pub(crate) fn follow_standby(self: Arc<Self>) -> Result<(), Failure> {
        self.client.check()?;
        if let Some(mut standby) = self.standby().filter(|_| self.begin_following()) {
            self.client.worker.runtime().clone().spawn(async move {
                while let Some(change) = standby.next().await {
                    self.report_standby(change);
                }
            });
        }
        Ok(())
    }

    /// See `leasehold_request_takeover`.
    pub(crate) fn request_takeover(
        &self,
        reason: &str,
        within: Duration,
    ) -> Result<Request, Failure> {
        self.client.check()?;
        Ok(match self.standby() {
            Some(standby) => {
                Request::on_thread(&self.client, standby.request_takeover(reason, within))
            }
            None => Request::answered(&self.client, Ok(Answer::default())),
        })
    }
}
