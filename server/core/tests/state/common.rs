//! What the scripts, the model and the searches share.

use leasehold_core::State;
use leasehold_core::snapshot::{Decoder, Encoder};
use leasehold_protocol::command::{Caller, Command};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::outcome::Outcome;

/// Returns an error with this text unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}
pub(crate) use ensure;

/// Returns the state after encoding it as a snapshot and decoding it.
pub(crate) fn through_snapshot(state: &State) -> Result<State, String> {
    let mut decoder = Decoder::new();
    for chunk in Encoder::new(state) {
        decoder.feed(&chunk).map_err(|error| format!("snapshot: {error}"))?;
    }
    let copy = decoder.finish().map_err(|error| format!("snapshot: {error}"))?;
    ensure!(copy.digest() == state.digest(), "a snapshot changed the digest");
    Ok(copy)
}

/// Returns the caller of a numbered command.
pub(crate) fn caller_of(command: &Command) -> Option<&Caller> {
    match command {
        Command::Acquire { caller, .. }
        | Command::Cancel { caller, .. }
        | Command::Release { caller, .. }
        | Command::Convert { caller, .. }
        | Command::AcquireAll { caller, .. }
        | Command::ReleaseAll { caller, .. }
        | Command::SetValue { caller, .. } => Some(caller),
        _ => None,
    }
}

/// The same, to change it.
pub(crate) fn caller_mut(command: &mut Command) -> Option<&mut Caller> {
    match command {
        Command::Acquire { caller, .. }
        | Command::Cancel { caller, .. }
        | Command::Release { caller, .. }
        | Command::Convert { caller, .. }
        | Command::AcquireAll { caller, .. }
        | Command::ReleaseAll { caller, .. }
        | Command::SetValue { caller, .. } => Some(caller),
        _ => None,
    }
}

pub(crate) fn is_refused(outcome: Outcome, wanted: ErrorCode) -> bool {
    matches!(outcome, Outcome::Refused { code, .. } if code == wanted)
}

pub(crate) fn command_name(command: &Command) -> &'static str {
    match command {
        Command::Begin { .. } => "begin",
        Command::Open { .. } => "open",
        Command::Acquire { .. } => "acquire",
        Command::Cancel { .. } => "cancel",
        Command::Release { .. } => "release",
        Command::ReleaseOwn { .. } => "release_own",
        Command::Close { .. } => "close",
        Command::Expire { .. } => "expire",
        Command::ForceRelease { .. } => "force",
        Command::EndForced { .. } => "end_forced",
        Command::TimeOut { .. } => "time_out",
        Command::Convert { .. } => "convert",
        Command::AcquireAll { .. } => "acquire_all",
        Command::ReleaseAll { .. } => "release_all",
        Command::SetLimit { .. } => "set_limit",
        Command::EndDelay { .. } => "end_delay",
        Command::Member(_) => "member",
        Command::Policy(_) => "policy",
        Command::SetValue { .. } => "set_value",
        Command::AskYield { .. } => "ask_yield",
        Command::BeginRestored { .. } => "begin_restored",
        Command::EndQuarantine => "end_quarantine",
        Command::ShortenQuarantine { .. } => "shorten_quarantine",
        Command::RecordRemaining { .. } => "record_remaining",
        Command::ForgetRemaining { .. } => "forget_remaining",
        Command::HandOver => "hand_over",
        Command::Upgrade { .. } => "upgrade",
        Command::SwitchOver { .. } => "switch_over",
        Command::RaiseTokens { .. } => "raise_tokens",
        Command::RestoreLimit(_) => "restore_limit",
        Command::OpenInstallation { .. } => "open_installation",
    }
}

/// A refusal is named by its code.
pub(crate) fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Opened { .. } => "opened",
        Outcome::Granted(_) => "granted",
        Outcome::Queued { .. } => "queued",
        Outcome::Cancelled { .. } => "cancelled",
        Outcome::TimedOut { .. } => "timed_out",
        Outcome::Released { .. } => "released",
        Outcome::Closed { .. } => "closed",
        Outcome::Forced { .. } => "forced",
        Outcome::Begun { .. } => "begun",
        Outcome::Changed { .. } => "changed",
        Outcome::Members { .. } => "members",
        Outcome::Refused { code, .. } => code.name(),
    }
}

/// The same, with "refused" before the code of a refusal.
pub(crate) fn outcome_text(outcome: &Outcome) -> String {
    let refused = if matches!(outcome, Outcome::Refused { .. }) { "refused " } else { "" };
    format!("{refused}{}", outcome_name(outcome))
}
