//! `force-release KEY --reason TEXT [--token N] [--now]`.

use std::process::ExitCode;

use leasehold::error::ErrorCode;
use leasehold::keys::KeyState;
use leasehold::watch::WatchTarget;
use leasehold::{Client, Error, Token};
use serde_json::json;

use super::confirm::Confirm;
use super::exit::CliError;
use super::get::show;
use super::options::Options;
use super::{json, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key
    key: String,
    /// Reason, recorded with the release
    #[arg(long)]
    reason: String,
    /// Fencing token of the hold to end; by default, the current holder's
    #[arg(long)]
    token: Option<u64>,
    /// Pass the key on at once; the holder may still believe that it holds the key, and only
    /// resources that check fencing tokens are safe
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let mut shown = None;
    let token = if let Some(token) = args.token {
        Token(token)
    } else {
        let read = client.get(args.key.clone()).await?;
        let token = present_token(&read, "--token")?;
        if !options.json {
            show(&read, &[])?;
        }
        shown = Some(read);
        token
    };
    args.confirm.ask(&consequence(&args, token))?;
    let release = client.admin().force_release(args.key.clone(), token, args.reason);
    let forced = if args.now { release.immediately() } else { release }.await?;
    if options.json {
        let object = json!({
            "ok": true,
            "key": args.key,
            "token": forced.token.0,
            "passed_on": forced.passed_on,
            "before": shown.as_ref().map(json::key),
        });
        say(&object.to_string())?;
    } else if forced.passed_on {
        say(&format!("token {}: the hold was ended and the key passed on", forced.token))?;
    } else if has_only_its_minimum_hold_left(&client, &args.key, token).await {
        say(&format!(
            "token {token}: the work has ended, but the key stays taken until its minimum hold is over; \
             add --now to free it at once"
        ))?;
    } else {
        say(&format!(
            "token {}: the hold is not renewed any more; the key is passed on when the holder \
             gives it back or its validity ends",
            forced.token
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn has_only_its_minimum_hold_left(client: &Client, key: &str, token: Token) -> bool {
    let past = client.history(WatchTarget::key(key)).limit(1).await;
    past.is_ok_and(|past| past.minimum_holds.contains(&token))
}

fn consequence(args: &Args, token: Token) -> String {
    let then = if args.now {
        "the key is passed on at once, although its holder may still use it"
    } else {
        "the key is passed on when its holder releases it or its lease ends"
    };
    format!("This ends the hold of {} under token {token}: {then}.", args.key)
}

/// Number of tokens listed if a key has several holders.
const TOKENS_SHOWN: usize = 8;

/// Returns the token of the only holder. If there are several, the error suggests `option` to
/// choose one.
pub(super) fn present_token(read: &KeyState, option: &str) -> Result<Token, CliError> {
    match read.info.holders.as_slice() {
        [] => {
            let text = format!("nobody holds {}", read.info.key);
            Err(CliError::Failed(Error::new(ErrorCode::NOT_OWNER, text)))
        }
        [holder] => Ok(holder.token),
        several => {
            let shown = several.iter().take(TOKENS_SHOWN);
            let tokens: Vec<_> = shown.map(|holder| holder.token.to_string()).collect();
            let more = read.info.holders_total as usize - tokens.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let (key, tokens) = (&read.info.key, tokens.join(", "));
            Err(CliError::Usage(format!(
                "several hold {key}; choose with {option}: {tokens}{more}"
            )))
        }
    }
}
