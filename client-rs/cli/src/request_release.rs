//! `request-release KEY --reason TEXT [--to WAITER] [--within TIME] [--token N]`: asks the holder to release a key.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Token;
use serde_json::json;

use super::exit::CliError;
use super::force_release::present_token;
use super::options::{Options, time};
use super::say;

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
    /// Fencing token of the hold to release; by default, the current holder's
    #[arg(long)]
    token: Option<u64>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let token = match args.token {
        Some(token) => Token(token),
        None => present_token(&client.get(args.key.clone()).await?, "--token")?,
    };
    let (key, reason) = (args.key.clone(), &args.reason);
    match &args.to {
        Some(to) => client.request_release_to(key, token, to, reason, args.within).await?,
        None => client.request_release(key, token, reason, args.within).await?,
    }
    if options.json {
        say(&json!({ "ok": true, "key": args.key, "token": token.0 }).to_string())?;
    } else if let Some(to) = &args.to {
        say(&format!("{} goes to {to} as soon as no other client holds it", args.key))?;
    } else {
        say(&format!("the holder of {} was asked, under token {token}", args.key))?;
    }
    Ok(ExitCode::SUCCESS)
}
