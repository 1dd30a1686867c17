//! Changes of a hold that its holder requests: of its mode or its value.
//!
//! Changes of one hold are sent one after the other, each under its own number. A change that was
//! sent continues until it is answered, even if nobody waits for it, because its outcome decides
//! the state of the hold. A release waits for it, because it must name the token that is valid
//! then.
//!
//! An upgrade is a new grant under a new token. Until it is answered, the hold may be shared or
//! exclusive, and its holder sees a shared hold, which is safe in both cases. The new token is
//! reported like any grant: at once if there was no retry and the version directly follows the
//! known one, otherwise when a renewal has shown that it is current.

use std::collections::VecDeque;

use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, Number, Token};
use leasehold_protocol::outcome::{Grant, Outcome};
use leasehold_protocol::reply::HeldKey;
use leasehold_protocol::shard::{check_mode, check_value};

use super::phase::{Change, Intent, Phase, Stage};
use super::state::Op;
use crate::core::context::{Call, Context};
use crate::core::event::Event;
use crate::core::ids::CallId;
use crate::core::owner::Owner;
use crate::core::transport::ExchangeId;
use crate::error::{Failure, unexpected_reply};

/// Maximum number of pending changes of one hold.
const CHANGES_MAX: usize = 16;

/// What the answer to a change calls for.
#[derive(Debug)]
pub(crate) enum ChangeAnswered {
    /// Pass this to `end_change`.
    Done(Result<(), Failure>),
    /// The hold is exclusive, and has a new token. Call `upgrade_verified` when the grant is known to be current.
    Upgraded { former: Token, grant: Grant },
}

impl Intent {
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Mode(mode) => check_mode(*mode).map_err(Failure::of),
            Self::Value(value) => check_value(value).map_err(Failure::of),
        }
    }
}

impl Change {
    /// Returns its number and its request, until that is answered.
    pub(crate) const fn request(&self) -> Option<(Number, ExchangeId)> {
        match self.stage {
            Stage::Sent { number, exchange } => Some((number, exchange)),
            Stage::Unsent | Stage::Verifying => None,
        }
    }

    /// Tells its caller that the hold has ended.
    pub(crate) fn fail(self, cx: &mut Context) {
        let failure = if self.stage == Stage::Unsent {
            Failure::new(ErrorCode::LEASE_LOST, "the hold has ended")
        } else {
            let text = "the hold has ended before the change was answered";
            Failure::new(ErrorCode::OUTCOME_UNKNOWN, text)
        };
        self.report(cx, Err(failure));
    }

    fn report(self, cx: &mut Context, result: Result<(), Failure>) {
        if cx.end_call(self.call) {
            cx.events.push_back(Event::Changed { call: self.call, result });
        }
    }
}

impl Op {
    #[inline]
    fn first_change(&self) -> Option<&Change> {
        self.phase.usage()?.changes.front()
    }

    #[inline]
    pub(crate) fn has_changes(&self) -> bool {
        self.first_change().is_some()
    }

    /// Whether its first change waits only for a number.
    pub(crate) fn has_unsent_change(&self) -> bool {
        self.first_change().is_some_and(|change| change.stage == Stage::Unsent)
    }

    /// Returns the number of the change that was sent and has no answer yet.
    #[inline]
    pub(crate) fn change_number(&self) -> Option<Number> {
        self.first_change()?.request().map(|(number, _)| number)
    }

    #[inline]
    pub(crate) fn is_changing(&self) -> bool {
        self.change_number().is_some()
    }

    /// Returns whether the hold in the cluster's list is this one: under this token, or under that
    /// of an upgrade whose answer has not arrived.
    pub(crate) fn is_listed_as(&self, token: Token, held: &HeldKey) -> bool {
        let is_upgrade = |change: &Change| change.intent == Intent::Mode(Mode::EXCLUSIVE);
        let is_upgrading = self.is_changing() && self.first_change().is_some_and(is_upgrade);
        token == held.token || is_upgrading && held.key == *self.key
    }

    /// Adds a change behind those that are under way.
    pub(crate) fn add_change(
        &mut self,
        cx: &mut Context,
        intent: Intent,
    ) -> Result<CallId, Failure> {
        let (has_several_keys, is_lost) = (self.has_several_keys(), self.loss().is_some());
        let (hold, usage) = match &mut self.phase {
            Phase::Held(hold, usage) if !is_lost => (hold, usage),
            _ => return Err(Failure::hold_has_ended()),
        };
        if hold.own_lease.is_some() {
            let text = "a hold with a lease of its own keeps its mode and its value";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        if has_several_keys {
            let text = "a hold of several keys keeps its modes and its value";
            return Err(Failure::new(ErrorCode::BAD_COMBINATION, text));
        }
        if matches!(intent, Intent::Mode(_)) && self.options.mode.permit_count().is_some() {
            let text = "permits of a semaphore have no other mode";
            return Err(Failure::new(ErrorCode::MODE_MISMATCH, text));
        }
        if usage.changes.len() >= CHANGES_MAX || !cx.has_room_for_call() {
            let text = "too many changes of this hold, or calls of this client, have no answer yet";
            return Err(Failure::new(ErrorCode::BUSY, text));
        }
        let call = cx.begin_call(Call::Change { op: self.id });
        usage.changes.push_back(Change { call, intent, stage: Stage::Unsent });
        self.show_mode();
        Ok(call)
    }

    /// Updates the mode that the holder sees. After asking for a downgrade, it no longer counts as
    /// exclusive: others may be let in before the answer arrives. After an upgrade, it keeps the
    /// old mode until the new one is confirmed to be current.
    fn show_mode(&self) {
        let Some(usage) = self.phase.usage() else { return };
        let shares = |change: &Change| {
            change.intent == Intent::Mode(Mode::SHARED) || change.stage == Stage::Verifying
        };
        let is_shared = usage.changes.iter().any(shares);
        usage.cell.set_mode(if is_shared { Mode::SHARED } else { self.options.mode });
    }

    pub(crate) fn send_change(&mut self, cx: &mut Context, number: Number) {
        if let Some(change) = self.phase.usage_mut().and_then(|usage| usage.changes.front_mut()) {
            let exchange = cx.submit(Owner::Change(self.id), self.shard);
            change.stage = Stage::Sent { number, exchange };
        }
    }

    pub(crate) fn change_command(&self, caller: Caller) -> Option<Command> {
        let (key, token) = (self.key.to_vec(), self.grant()?.token);
        Some(match &self.first_change()?.intent {
            Intent::Mode(mode) => Command::Convert { caller, key, token, mode: *mode },
            Intent::Value(value) => Command::SetValue { caller, key, token, value: value.clone() },
        })
    }

    pub(crate) fn change_answered(&mut self, outcome: Result<Outcome, Failure>) -> ChangeAnswered {
        let (Phase::Held(hold, usage) | Phase::Releasing(hold, Some(usage), _)) = &mut self.phase
        else {
            unreachable!("a change ends with its hold")
        };
        let change = &mut usage.changes[0];
        ChangeAnswered::Done(match outcome {
            Ok(Outcome::Granted(grant)) => {
                let former = std::mem::replace(&mut hold.grant, grant).token;
                self.options.mode = Mode::EXCLUSIVE;
                change.stage = Stage::Verifying;
                return ChangeAnswered::Upgraded { former, grant };
            }
            Ok(Outcome::Changed { .. }) => {
                if let Intent::Mode(mode) = change.intent {
                    self.options.mode = mode;
                }
                Ok(())
            }
            Ok(Outcome::Refused { code, token, .. }) => Err(Failure { token, ..Failure::of(code) }),
            Ok(_) => Err(unexpected_reply()),
            Err(failure) => Err(failure),
        })
    }

    /// Shows its holder the new token.
    pub(crate) fn upgrade_verified(&self) {
        if let Some((grant, cell)) = self.grant().zip(self.cell()) {
            cell.regrant((grant.token, grant.floor));
        }
    }

    /// Completes its first change.
    pub(crate) fn end_change(&mut self, cx: &mut Context, result: Result<(), Failure>) {
        if let Some(change) = self.phase.usage_mut().and_then(|usage| usage.changes.pop_front()) {
            self.show_mode();
            change.report(cx, result);
        }
    }

    /// Ends the change that its release waits for, if the cluster refuses it: it would be sent again and
    /// again while there is no room for it.
    pub(crate) fn end_refused_change(&mut self, cx: &mut Context) {
        let Phase::Releasing(_, Some(usage), release) = &mut self.phase else { return };
        let Some((_, exchange)) = usage.changes.front().and_then(Change::request) else { return };
        let Some(sent) = cx.exchange(Some(exchange)).filter(|sent| sent.is_refused()) else {
            return;
        };
        // An earlier attempt may have had its effect.
        release.names_acquire = sent.is_uncertain();
        let verdict = cx.transport.verdict(sent);
        cx.transport.finish_soon(exchange, Err(verdict));
    }

    /// Takes its changes away, perhaps except the one that was sent.
    pub(crate) fn take_changes(&mut self, keeps_sent: bool) -> VecDeque<Change> {
        let kept = usize::from(keeps_sent && self.is_changing());
        self.phase.usage_mut().map_or_default(|usage| usage.changes.split_off(kept))
    }

    /// Returns the error for a change whose caller has waited long enough, if it was sent. The change itself
    /// continues.
    pub(crate) fn change_verdict(&self, cx: &Context, call: CallId) -> Option<Failure> {
        let is_sent = |change: &&Change| change.call == call && change.stage != Stage::Unsent;
        let change = self.first_change().filter(is_sent)?;
        Some(cx.verdict(change.request().map(|(_, exchange)| exchange)))
    }
}

impl Failure {
    /// The error of a request about a hold that is lost or given up.
    pub(crate) fn hold_has_ended() -> Self {
        Self::new(ErrorCode::LEASE_DEAD, "the hold has ended")
    }
}
