//! Exit codes, and the one error type of all verbs.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | done; of `lock`: the command's own 0 |
//! | 1 | `status`: a node is missing or far behind, but new locks are granted; `holder`: nobody |
//! | 2 | invalid arguments or input, or a confirmation was declined; nothing was done |
//! | 120 | the lock was not acquired: held by another, or the wait was over |
//! | 121 | the lock was lost; the command was ended |
//! | 122 | the cluster is not available: no node reached, no majority, overloaded |
//! | 123 | the cluster refused the request |
//! | 124 | the request timed out, and its outcome is unknown; `holder`: the logs do not tell |
//! | 125 | `leasehold` itself failed |
//! | 126, 127 | `lock`: the command cannot be run, is not found |
//! | 128+n | `lock`: the command was ended by signal n |
//! | other | `lock`: the command's own code |

use std::fmt;
use std::io;

use leasehold::Error;
use leasehold::error::{ErrorClass, ErrorCode, Hindrance};
use serde_json::{Value, json};

/// Of `status`: the cluster works, but not all of its nodes do.
pub(super) const DEGRADED: u8 = 1;
/// Of `holder`: nobody held the key.
pub(super) const NOBODY: u8 = 1;
/// Wrong arguments or input.
pub(super) const USAGE: u8 = 2;
/// Another client holds the lock, or the wait timed out.
pub(super) const NOT_ACQUIRED: u8 = 120;
/// The lock was lost.
pub(super) const LOST: u8 = 121;
/// The cluster is not available.
pub(super) const UNAVAILABLE: u8 = 122;
/// The cluster refused the request.
pub(super) const REFUSED: u8 = 123;
/// The outcome is not known.
pub(super) const UNKNOWN: u8 = 124;
/// `leasehold` itself failed, for example because of an I/O error.
pub(super) const FAILED: u8 = 125;
/// The command cannot be run.
pub(super) const CANNOT_RUN: u8 = 126;
/// The command is not found.
pub(super) const NOT_FOUND: u8 = 127;

/// The table above as `--help` shows it.
pub(super) const HELP: &str = "`leasehold COMMAND --help` explains a command.

Exit codes:
  0      done (lock: the command's own 0)
  1      status: a node is missing or far behind, but new locks are granted; holder: nobody
  2      invalid arguments or input, or a confirmation was declined
  120    the lock was not acquired: another client holds it, or the wait timed out
  121    the lock was lost; the command was ended
  122    the cluster is not available: it is unreachable, has no quorum, or is overloaded
  123    the cluster refused the request
  124    the request timed out, and its outcome is unknown; holder: the logs do not tell
  125    leasehold itself failed
  126    lock: the command cannot be run
  127    lock: the command is not found
  128+n  lock: the command was ended by signal n
  other  lock: the command's own code

Times need a unit: 500ms, 15s, 2m, 1h, 1d, 1.5s, 1m30s.";

/// Returns what to do next about an error, if one thing helps in most cases.
fn next_step(code: ErrorCode, hindrance: Option<Hindrance>) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UNREACHABLE if hindrance == Some(Hindrance::LargePackets) => {
            "The port is open. See \"A TLS handshake gets no answer\" in docs/operate/troubleshoot.md."
        }
        ErrorCode::UNREACHABLE if hindrance == Some(Hindrance::FullNode) => {
            "The node is full. See \"When a node runs out of connections\" in docs/operate/tune.md."
        }
        _ if hindrance == Some(Hindrance::ConnectionQuota) => {
            "Close other clients of this identity, or raise its quota `connections`: docs/operate/access.md."
        }
        ErrorCode::UNREACHABLE => {
            "LEASEHOLD_ENDPOINTS or --endpoints must name client ports of nodes, by default 7400. \
             If the nodes are down, start them; if their data is lost, see docs/operate/restore.md. \
             To start a cluster on this machine: `leaseholdd dev`."
        }
        ErrorCode::WRONG_CLUSTER => {
            "If both have the same name, a node may lack its volume: docs/operate/troubleshoot.md#several-clusters."
        }
        ErrorCode::NO_QUORUM => "`leasehold status` shows which nodes are missing.",
        ErrorCode::NOT_READY => "The log and /readyz of each node say what it waits for.",
        ErrorCode::PROOF_REQUIRED => {
            "`leaseholdd dev` prints the file of its cluster as LEASEHOLD_SECRET_FILE."
        }
        ErrorCode::MEMBER_CHANGE_UNDER_WAY => {
            "`leasehold member list` shows it, and `leasehold member abort` ends it."
        }
        ErrorCode::CERTIFICATE_REFUSED => {
            "`leaseholdd cert show FILE` shows a certificate's names and dates."
        }
        ErrorCode::NOT_A_MEMBER => "`leasehold member list` shows the members.",
        _ => return None,
    })
}

/// Why a verb failed.
#[derive(Debug)]
pub(super) enum CliError {
    /// Wrong arguments.
    Usage(String),
    /// An error reported by the cluster or the client library.
    Failed(Error),
    /// An I/O error of this process.
    Io(io::Error),
    /// An error with its own exit code, for example because the command of `lock` did not start.
    Command { code: u8, text: String },
}

impl CliError {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => USAGE,
            Self::Failed(error) => code_of(error),
            Self::Io(_) => FAILED,
            Self::Command { code, .. } => *code,
        }
    }

    /// See `next_step`.
    pub(super) fn next_step(&self) -> Option<&'static str> {
        match self {
            Self::Failed(error) => next_step(error.code(), error.hindrance()),
            _ => None,
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Failed(error) => error_json(error),
            Self::Usage(text) => plain_json("usage", "not_applied", text),
            Self::Io(error) => plain_json("io", "not_applied", &error.to_string()),
            Self::Command { code: UNKNOWN, text } => plain_json("command", "unknown", text),
            Self::Command { text, .. } => plain_json("command", "not_applied", text),
        }
    }
}

fn plain_json(error: &str, class: &str, message: &str) -> Value {
    json!({ "ok": false, "error": error, "class": class, "message": message })
}

/// Returns the JSON form of an error, which all verbs and `pipe` share.
pub(super) fn error_json(error: &Error) -> Value {
    let code = error.code();
    let mut object = plain_json(code.name(), code.class().name(), error.message());
    if let Some(holder) = error.holder() {
        object["holder_token"] = holder.0.into();
    }
    if let Some(left) = error.retry_after() {
        object["rest_ms"] = (left.as_millis() as u64).into();
    }
    object
}

/// Whether the same request would be refused again.
pub(super) const fn is_refusal(error: &Error) -> bool {
    matches!(error.code().class(), ErrorClass::NotApplied)
}

/// Returns the exit code for an error.
pub(super) fn code_of(error: &Error) -> u8 {
    match error.code() {
        ErrorCode::HELD
        | ErrorCode::DELAYED
        | ErrorCode::TIMED_OUT
        | ErrorCode::CANCELLED
        | ErrorCode::ALREADY_HELD
        | ErrorCode::ALREADY_QUEUED
        | ErrorCode::QUEUE_FULL => NOT_ACQUIRED,
        ErrorCode::LEASE_LOST | ErrorCode::LEASE_DEAD => LOST,
        ErrorCode(200..=299) => USAGE,
        ErrorCode::INTERNAL => FAILED,
        code => match code.class() {
            ErrorClass::Retryable => UNAVAILABLE,
            ErrorClass::NotApplied => REFUSED,
            ErrorClass::Unknown => UNKNOWN,
        },
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(text) | Self::Command { text, .. } => f.write_str(text),
            Self::Failed(error) => error.fmt(f),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match error.code() {
            ErrorCode::INVALID_CONFIG => Self::Usage(error.message().to_owned()),
            _ => Self::Failed(error),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn every_code_of_the_wire_has_an_exit_code_that_the_help_lists() {
        for code in ErrorCode::ALL {
            let exit = code_of(&Error::from(*code));
            assert!(
                HELP.lines().any(|line| line.trim_start().starts_with(&format!("{exit} "))),
                "{code} leads to {exit}"
            );
        }
    }

    #[test]
    fn what_is_not_acquired_differs_from_what_is_lost_and_from_what_is_away() {
        let exit = |code| code_of(&Error::from(code));
        assert_eq!(exit(ErrorCode::HELD), NOT_ACQUIRED);
        assert_eq!(exit(ErrorCode::TIMED_OUT), NOT_ACQUIRED);
        assert_eq!(exit(ErrorCode::DELAYED), NOT_ACQUIRED);
        assert_eq!(exit(ErrorCode::LEASE_LOST), LOST);
        assert_eq!(exit(ErrorCode::UNREACHABLE), UNAVAILABLE);
        assert_eq!(exit(ErrorCode::NO_QUORUM), UNAVAILABLE);
        assert_eq!(exit(ErrorCode::NOT_OWNER), REFUSED);
        assert_eq!(exit(ErrorCode::DEADLINE), UNKNOWN);
        assert_eq!(exit(ErrorCode::KEY_EMPTY), USAGE);
    }

    #[test]
    fn a_node_that_refuses_the_connection_gets_no_advice_about_ports() {
        for hindrance in [Hindrance::FullNode, Hindrance::ConnectionQuota] {
            let step = next_step(ErrorCode::UNREACHABLE, Some(hindrance)).expect("a step");
            assert!(step.contains("connections") && !step.contains("ports"), "{step}");
        }
    }

    #[test]
    fn settings_are_usage_errors() {
        let error = CliError::from(leasehold::Config::new("").expect_err("no endpoint"));
        assert_eq!(error.exit_code(), USAGE);
        assert_eq!(error.to_json()["error"], "usage");
    }
}
