//! A waiting request that wants to know whether it could take over, or asks to.

use std::sync::Arc;
use std::time::Duration;

use leasehold::lock::StandbyChange;

use super::answer::Answer;
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::{self, Failure};
use crate::ffi::events::EventKind;

/// The events about a request's place that the program has not taken yet.
#[derive(Default)]
pub(crate) struct StandbyEvents {
    pub(crate) is_followed: bool,
    pub(crate) events: Vec<(EventKind, u16)>,
}

impl StandbyEvents {
    /// Only the latest state and the latest loss matter, so a program that never dispatches keeps two.
    pub(crate) fn add(&mut self, change: StandbyChange) {
        let event = match change {
            StandbyChange::Ready => (EventKind::StandbyReady, 0),
            StandbyChange::AtRisk(cause) => (EventKind::StandbyAtRisk, error::of_risk(cause).0),
            _ => (EventKind::StandbyLost, 0),
        };
        self.events.retain(|earlier| earlier.0 == EventKind::StandbyLost && *earlier != event);
        self.events.push(event);
    }
}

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
