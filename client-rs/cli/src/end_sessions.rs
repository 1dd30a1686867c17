//! `end-sessions IDENTITY --reason TEXT [--now]`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::admin::EndedSessions;
use serde_json::json;

use super::confirm::Confirm;
use super::exit::CliError;
use super::options::Options;
use super::say;
use super::times::brief;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The identity; revoke its credentials first, or it can open new sessions
    identity: String,
    /// Reason, recorded with each hold that ends
    #[arg(long)]
    reason: String,
    /// Pass the keys on at once; their holders may still believe that they hold them, and only
    /// resources that check fencing tokens are safe
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let Args { identity, reason, now, confirm } = args;
    let client = options.connect().await?;
    let then = if now {
        "its keys are passed on at once, although it may still use them"
    } else {
        "its keys are passed on when it releases them or its leases end"
    };
    confirm.ask(&format!("This ends all sessions of {identity}: {then}."))?;
    let request = client.admin().end_sessions(identity.clone(), reason);
    let ended = if now { request.immediately() } else { request }.await;
    let EndedSessions { leases, holds, waits, longest_ms } = ended?;
    let counts = format!("{identity}: leases ended: {leases}, holds: {holds}, waits: {waits}");
    say(&if options.json {
        let object = json!({
            "ok": true,
            "identity": identity,
            "leases": leases,
            "holds": holds,
            "waits": waits,
            "longest_ms": longest_ms,
        });
        object.to_string()
    } else if leases == 0 {
        format!("{identity} has no session; `leasehold sessions` lists those of all identities")
    } else if holds == 0 || now {
        counts
    } else {
        let longest = brief(Duration::from_millis(longest_ms.into()));
        format!("{counts}; the keys are passed on within {longest}, plus any lock-delay")
    })?;
    Ok(ExitCode::SUCCESS)
}
