//! `request-release KEY --reason TEXT [--to WAITER] [--within TIME] [--wait] [--token N]`: asks the holder to
//! release a key.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::ids::LeaseId;
use leasehold::keys::{Holder, KeyInfo};
use leasehold::{Client, Error, Token};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::exit::CliError;
use super::force_release::present_token;
use super::options::{Options, time};
use super::say;

/// The pause between two reads of the key. Unlike a watch, a read is never out of date.
const READ_EVERY: Duration = Duration::from_millis(20);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key
    key: String,
    /// Reason, shown to the holder
    #[arg(long)]
    reason: String,
    /// Make this waiter the next holder: its label, or the id of its lease. Fails, and changes nothing,
    /// unless the waiter shows that it is alive
    #[arg(long, value_name = "WAITER")]
    to: Option<String>,
    /// Time in which the holder should release the key; this is a request and is not enforced
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time)]
    within: Duration,
    /// Wait up to --within for the result. Exit with 0 only once the hold has ended or, with --to, once
    /// that waiter holds the key. Otherwise name the holder, and exit with 120
    #[arg(long)]
    wait: bool,
    /// Fencing token of the hold to release; by default, the current holder's
    #[arg(long)]
    token: Option<u64>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    // First, because this can take long enough for the holder to change.
    let successor = match &args.to {
        Some(name) => Some(client.find_successor(&*args.key, name).await?),
        None => None,
    };
    let token = match args.token {
        Some(token) => Token(token),
        None => present_token(&client.get(args.key.clone()).await?, "--token")?,
    };
    let Args { key, reason, within, .. } = &args;
    if let Some(lease) = successor {
        client.switch_over(key.clone().into(), token, lease, reason, *within).await?;
    } else {
        client.request_release(&**key, token, reason, *within).await?;
    }

    let mut object = json!({ "ok": true, "key": key, "token": token.0 });
    let line = if args.wait {
        let info = Request { token, successor }.await_result(&client, key, *within).await?;
        object["holder_token"] = info.holders.first().map(|holder| holder.token.0).into();
        who_holds(key, info.holders.first())
    } else if let Some(name) = &args.to {
        format!("the holder of {key} was asked to release it to {name}; --wait confirms the result")
    } else {
        format!("the holder of {key} was asked, under token {token}")
    };
    say(&if options.json { object.to_string() } else { line })?;
    Ok(ExitCode::SUCCESS)
}

/// A request that the cluster has accepted.
struct Request {
    /// Of the hold that should end.
    token: Token,
    successor: Option<LeaseId>,
}

impl Request {
    /// Returns the key once the request is fulfilled.
    async fn await_result(
        &self,
        client: &Client,
        key: &str,
        limit: Duration,
    ) -> Result<KeyInfo, Error> {
        let began = Instant::now();
        loop {
            let info = read_with_all_holders(client, key).await?;
            let asked = info.holders.iter().find(|holder| holder.token == self.token);
            let is_fulfilled = match self.successor {
                Some(lease) => info.holders.iter().any(|holder| holder.lease == lease),
                None => asked.is_none(),
            };
            if is_fulfilled {
                return Ok(info);
            }
            let (code, problem) = if asked.is_none() && !info.holders.is_empty() {
                (ErrorCode::HELD, "the key has gone to another waiter")
            } else if began.elapsed() < limit {
                sleep(READ_EVERY).await;
                continue;
            } else if asked.is_some() {
                (
                    ErrorCode::TIMED_OUT,
                    "the key was not released in time, and the request still stands",
                )
            } else {
                (ErrorCode::TIMED_OUT, "the successor did not get the key in time")
            };
            let holder = who_holds(key, asked.or(info.holders.first()));
            return Err(Error::new(code, format!("{problem}: {holder}")));
        }
    }
}

/// A shared key can have more holders than fit on a page.
async fn read_with_all_holders(client: &Client, key: &str) -> Result<KeyInfo, Error> {
    let mut info = client.get(key).await?.info;
    while info.holders.len() < info.holders_total as usize
        && let Some(last) = info.holders.last()
    {
        let page = client.get(key).holders_after(last.lease).await?.info.holders;
        if page.is_empty() {
            break;
        }
        info.holders.extend(page);
    }
    Ok(info)
}

fn who_holds(key: &str, holder: Option<&Holder>) -> String {
    match holder {
        Some(Holder { label, lease, token, .. }) => {
            format!("{label} (lease {lease}) holds {key} under token {token}")
        }
        None => format!("nobody holds {key}"),
    }
}
