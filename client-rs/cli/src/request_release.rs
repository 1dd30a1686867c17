//! `request-release KEY --reason TEXT [--to WAITER] [--within TIME] [--wait] [--token N]`: asks the holder to
//! release a key.

mod successor;

use std::process::ExitCode;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::keys::{Holder, KeyInfo};
use leasehold::{Client, Error, Token};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::successor::Successor;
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
    /// that waiter has got the key. Otherwise name the holder, and exit with 120
    #[arg(long)]
    wait: bool,
    /// Fencing token of the hold to release; by default, the current holder's
    #[arg(long)]
    token: Option<u64>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let Args { key, reason, within, .. } = &args;
    // First, because this can take long enough for the holder to change.
    let successor = match &args.to {
        Some(name) => Some(Successor::find(&client, key, name, options.timeout()).await?),
        None => None,
    };
    let token = match args.token {
        Some(token) => Token(token),
        None => present_token(&client.get(key.clone()).await?, "--token")?,
    };
    let request = Request { client: &client, key, token, successor };
    request.send(reason, *within).await?;

    let mut object = json!({ "ok": true, "key": key, "token": token.0 });
    let line = if args.wait {
        let (info, granted) = request.await_result(*within).await?;
        let successors_hold = info.holders.iter().find(|holder| Some(holder.token) == granted);
        let holder = successors_hold.or(info.holders.first());
        object["holder_token"] = holder.map(|holder| holder.token.0).into();
        if let Some(granted) = granted {
            object["successor_token"] = granted.0.into();
        }
        let now = who_holds(key, holder);
        match args.to.as_ref().zip(granted) {
            Some((name, granted)) if successors_hold.is_none() => {
                format!("{name} got {key} under token {granted}, and that hold has ended: {now}")
            }
            Some((_, granted)) if granted == token => format!("{now}, as before the request"),
            _ => now,
        }
    } else if let Some(name) = &args.to {
        format!("the holder of {key} was asked to release it to {name}; --wait confirms the result")
    } else {
        format!("the holder of {key} was asked, under token {token}")
    };
    say(&if options.json { object.to_string() } else { line })?;
    Ok(ExitCode::SUCCESS)
}

/// A request to release a key.
struct Request<'a> {
    client: &'a Client,
    key: &'a str,
    /// Of the hold that should end.
    token: Token,
    successor: Option<Successor>,
}

impl Request<'_> {
    async fn send(&self, reason: &str, within: Duration) -> Result<(), Error> {
        let Self { client, key, token, .. } = *self;
        let Some(successor) = &self.successor else {
            return client.request_release(key, token, reason, within).await;
        };
        let answer = client.switch_over(key.into(), token, successor.lease, reason, within).await;
        // A successor that gets the key meanwhile leaves the queue, and the cluster recognises it
        // only while it holds under the lease that waited.
        let may_be_overtaken = answer.as_ref().is_err_and(|error| {
            matches!(
                error.code(),
                ErrorCode::NOT_OWNER | ErrorCode::NOT_QUEUED | ErrorCode::SUCCESSOR_SILENT
            )
        });
        if may_be_overtaken && let Ok((_, Some(_granted))) = self.read().await {
            return Ok(());
        }
        answer
    }

    /// Returns the key, and the token of the successor's grant if there has been one.
    async fn read(&self) -> Result<(KeyInfo, Option<Token>), Error> {
        let info = read_with_all_holders(self.client, self.key).await?;
        let granted = match &self.successor {
            Some(successor) => successor.granted_token(&info).await?,
            None => None,
        };
        Ok((info, granted))
    }

    /// Returns the first result of `read` in which the request is fulfilled.
    async fn await_result(&self, limit: Duration) -> Result<(KeyInfo, Option<Token>), Error> {
        let began = Instant::now();
        loop {
            let (info, granted) = self.read().await?;
            let asked = info.holders.iter().find(|holder| holder.token == self.token);
            let is_fulfilled =
                if self.successor.is_some() { granted.is_some() } else { asked.is_none() };
            if is_fulfilled {
                return Ok((info, granted));
            }
            let (code, problem) = if asked.is_none() && !info.holders.is_empty() {
                (ErrorCode::HELD, "the key has gone to another waiter")
            } else if began.elapsed() < limit {
                sleep(READ_EVERY).await;
                continue;
            } else if asked.is_some() {
                (
                    ErrorCode::TIMED_OUT,
                    "the key was not released in time. A holder must listen, as with --release-on-request, \
                     and the request still stands",
                )
            } else {
                (ErrorCode::TIMED_OUT, "the successor did not get the key in time")
            };
            let holder = who_holds(self.key, asked.or(info.holders.first()));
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
