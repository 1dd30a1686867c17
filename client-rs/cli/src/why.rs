//! `why KEY`: explains in plain sentences who holds a key, since when and for how long at least,
//! and who waits.

use std::process::ExitCode;

use leasehold::keys::{Holder, KeyState, LastEnd};
use leasehold::lock::Mode;
use leasehold::watch::EndReason;
use leasehold::{Client, Error};
use serde_json::Value;

use super::exit::CliError;
use super::options::Options;
use super::times::utc;
use super::{json, say};

/// Number of waiters listed individually.
const WAITERS_SHOWN: usize = 5;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key
    key: String,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let (read, crash) = ask(&client, args.key).await?;
    if options.json {
        say(&object(&read, crash.as_deref()).to_string())?;
    } else {
        sentences(&read, crash.as_deref()).iter().try_for_each(|line| say(line))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a key, and how the process of its last hold ended if a guard has reported that.
pub(super) async fn ask(
    client: &Client,
    key: impl Into<Vec<u8>>,
) -> Result<(KeyState, Option<String>), Error> {
    let read = client.get(key).await?;
    let expired = read.info.last_end.as_ref().filter(|end| end.reason == EndReason::LeaseExpired);
    let crash = match expired {
        Some(end) => client.crash_of(&read.info.key, end.token).await.ok().flatten(),
        None => None,
    };
    Ok((read, crash))
}

/// Returns the JSON of `get`, with the explanation added as `text`.
pub(super) fn object(read: &KeyState, crash: Option<&str>) -> Value {
    let mut object = json::key(read);
    object["text"] = sentences(read, crash).join(" ").into();
    if let Some(crash) = crash {
        object["last_end"]["crash"] = crash.into();
    }
    object
}

fn sentences(read: &KeyState, crash: Option<&str>) -> Vec<String> {
    let info = &read.info;
    let mut said = Vec::new();
    if info.limit > 0 {
        said.push(format!(
            "{} is a semaphore; {} of {} permits are taken.",
            info.key, info.taken, info.limit
        ));
    }
    if info.holders.is_empty() {
        said.push(format!("Nobody holds {}.", info.key));
    }
    said.extend(info.holders.iter().map(|holder| about(&info.key, holder)));
    let more = info.holders_total as usize - info.holders.len();
    if more > 0 {
        said.push(format!("{more} more hold it."));
    }
    for delay in &info.delays {
        let rest = delay.remaining_ms.unwrap_or(delay.delay_ms);
        said.push(format!(
            "The hold under token {} was lost and asked for a lock-delay: its place stays taken for another {}.",
            delay.token,
            seconds(rest)
        ));
    }
    said.extend(info.last_end.as_ref().map(|end| ending(end, crash)));
    said.push(match info.waiters.as_slice() {
        [] => "Nobody waits.".to_owned(),
        waiters => {
            let named = waiters.iter().take(WAITERS_SHOWN);
            let named: Vec<_> = named
                .map(|waiter| {
                    format!("{} (lease {}{})", waiter.label, waiter.lease, wish(waiter.mode))
                })
                .collect();
            let more = info.waiters_total as usize - named.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("Waiting, the next first: {}{more}.", named.join(", "))
        }
    });
    said
}

fn about(key: &str, holder: &Holder) -> String {
    let how = match holder.mode.permit_count() {
        Some(1) => "1 permit".to_owned(),
        Some(count) => format!("{count} permits"),
        None if holder.mode == Mode::SHARED => "it shared".to_owned(),
        None => "it exclusively".to_owned(),
    };
    let entries = match holder.entries {
        0 | 1 => String::new(),
        several => format!(", entered {several} times"),
    };
    let Holder { label, lease, token, .. } = holder;
    let since = utc(holder.since_ms);
    let mut said = vec![format!(
        "{label} (lease {lease}) holds {how}, under token {token}, since {since}{entries}."
    )];
    said.extend(holder.remaining_ms.map(|rest| until(key, holder, rest)));
    if holder.own_lease {
        said.push("It has a lease of its own, which is renewed only when asked.".to_owned());
    }
    if let Some(asked) = &holder.asked {
        let within = seconds(asked.within_ms);
        said.push(format!("{} asked it to give up within {within}: {}.", asked.who, asked.why));
    }
    said.join(" ")
}

fn until(key: &str, holder: &Holder, rest_ms: u32) -> String {
    let rest = seconds(rest_ms);
    if holder.forced {
        return format!(
            "An operator forced its end: {key} is passed on when the holder gives it back, or in \
             {rest}."
        );
    }
    let delay = match holder.delay_ms {
        0 => String::new(),
        delay => format!(", and a lock-delay of {} follows", seconds(delay)),
    };
    format!("If it is not renewed, its lease ends in {rest} at the earliest{delay}.")
}

fn ending(end: &LastEnd, crash: Option<&str>) -> String {
    let LastEnd { label, lease, token, .. } = end;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let how = match (&end.reason, crash) {
        (EndReason::Forced { who, why }, _) => {
            format!("was forced by {}: {}", text(who), text(why))
        }
        (_, Some(crash)) => format!("was lost when its guarded process ended with {crash}"),
        (reason, None) => json::reason(reason).1.to_owned(),
    };
    let at = utc(end.at_ms);
    format!(
        "The last hold that ended, of {label} (lease {lease}) under token {token}, {how}, at {at}."
    )
}

fn wish(mode: Mode) -> String {
    match mode.permit_count() {
        Some(count) => format!(", {count} permits"),
        None if mode == Mode::SHARED => ", shared".to_owned(),
        None => String::new(),
    }
}

fn seconds(ms: u32) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_have_one_decimal() {
        assert_eq!(seconds(61_250), "61.2 s");
    }
}
