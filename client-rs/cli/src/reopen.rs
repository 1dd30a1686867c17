//! `reopen`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Client;
use leasehold::admin::{Closure, Quarantine};
use leasehold_core::lease::pad_ms;
use leasehold_protocol::limits::TTL_MS_MAX;
use serde_json::json;

use super::connect::connect_within;
use super::exit::CliError;
use super::health::{self, Verdict};
use super::options::{Options, time, ttl};
use super::say;
use super::times::brief;

/// Pause between two looks at a cluster that is still electing its leaders.
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "A cluster that has lost its data grants nothing until an operator opens it. Run this \
    only if no old node or volume can come back. The cluster then waits out the old leases. If you have a \
    directory from `init`, run `leaseholdd reopen` instead, which first brings back the revocations. It \
    waits up to --timeout for the nodes to start."
)]
pub(super) struct Args {
    /// Confirm that the nodes refuse every credential that you have revoked; needed with permissions
    #[arg(long)]
    access_is_current: bool,
    /// Longest TTL that any client of the old cluster has used, such as 30s; shortens the wait to that time
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    longest_ttl: Option<Duration>,
    /// How long the old cluster has answered no client, such as 10m; shortens the wait by that time
    #[arg(long, value_name = "TIME", value_parser = time)]
    old_cluster_silent_for: Option<Duration>,
    /// Do nothing unless the cluster replaces a known one; used by `leaseholdd tenant apply`
    #[arg(long, hide = true)]
    if_restored: bool,
}

impl Args {
    /// Returns how long an old lease can still last, by what the operator states.
    fn longest_wait(&self, quarantine: Quarantine) -> Duration {
        let padded = |ttl_ms: u32| ttl_ms + pad_ms(ttl_ms);
        let whole_ms = match self.longest_ttl {
            Some(ttl) => padded(ttl.as_millis() as u32),
            None if quarantine.closure == Some(Closure::Empty) => quarantine.wait_ms,
            // Any other wait may have been shortened by the same silence already.
            None => padded(TTL_MS_MAX),
        };
        Duration::from_millis(whole_ms.into())
            .saturating_sub(self.old_cluster_silent_for.unwrap_or_default())
    }
}

pub(super) async fn run(options: &Options, args: &Args) -> Result<ExitCode, CliError> {
    let wait = Some(options.timeout());
    let (client, _) = connect_within(options, options.config()?, wait, async |_| {}).await?;
    let before = quarantine(&client, options).await?;
    let Quarantine { closure, mut wait_ms } = before;
    if args.if_restored && closure != Some(Closure::Successor) {
        return Ok(ExitCode::SUCCESS);
    }
    let is_closed = closure.is_some();
    if is_closed {
        let has_permissions = !client.who_am_i().await?.name.is_empty();
        if has_permissions && !args.access_is_current {
            let text = "revoked credentials may work in this cluster. Run `leaseholdd reopen --dir DIR`, or \
                        give the nodes your latest policy or files, and add --access-is-current";
            return Err(CliError::Usage(text.to_owned()));
        }
    }
    if wait_ms > 0 {
        client.admin().reopen_within(args.longest_wait(before)).await?;
        wait_ms = quarantine(&client, options).await?.wait_ms;
    }
    let wait = brief(Duration::from_millis(wait_ms.into()));
    say(&if options.json {
        json!({ "ok": true, "reopened": is_closed, "quarantine_ms": wait_ms }).to_string()
    } else if wait_ms > 0 {
        format!("the cluster is open, and grants locks in {wait}, when the old leases are over")
    } else {
        "the cluster grants locks already".to_owned()
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the strictest quarantine of the shards. A shard that has not begun would seem to have none.
pub(super) async fn quarantine(client: &Client, options: &Options) -> Result<Quarantine, CliError> {
    let look = async {
        loop {
            let verdict = Verdict::of(&health::read(client, options).await?);
            if verdict.has_begun {
                return Ok(verdict.quarantine);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let late = |_| CliError::Failed(leasehold::error::ErrorCode::NOT_READY.into());
    tokio::time::timeout(options.timeout(), look).await.map_err(late)?
}
