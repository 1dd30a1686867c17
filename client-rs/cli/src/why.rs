//! `why KEY`: explains in plain sentences who holds a key, since when and for how long at least,
//! and who waits for what.

mod graph;
mod programs;
mod waits;

use std::process::ExitCode;

use leasehold::history::{History, PastHold};
use leasehold::keys::{Holder, KeyState, LastEnd, Waiter, WaiterDetails};
use leasehold::lock::Mode;
use leasehold::watch::{EndReason, WatchTarget};
use leasehold::{Client, Error};
use leasehold_protocol::request::{CAUSE_INTERRUPTED, CAUSE_RAN_OUT};
use serde_json::Value;

use self::waits::Explanation;
use super::exit::CliError;
use super::history::{self, between};
use super::options::Options;
use super::times::utc;
use super::{health, json, say};

/// Number of waiters listed individually.
const WAITERS_SHOWN: usize = 5;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The key
    key: String,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let facts = ask(&client, args.key).await?;
    if options.json {
        say(&object(&facts).to_string())?;
    } else {
        sentences(&facts).iter().try_for_each(|line| say(line))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// What the cluster knows about a key.
pub(super) struct Facts {
    read: KeyState,
    /// How the process of the last hold ended, if a process guard has reported that.
    crash: Option<String>,
    /// Whether the last hold ended with its minimum hold.
    was_minimum_hold: bool,
    /// Whether the history cannot tell why the lease of the last hold ended.
    is_unexplained: bool,
    /// Has the last loss.
    past: History,
    /// Why a free key is not granted.
    quarantine: Option<String>,
    /// What `set-limit` has done to a semaphore.
    resizing: Option<String>,
    details: Vec<Option<WaiterDetails>>,
    waits: Explanation,
}

impl Facts {
    fn waiting_since_ms(&self, waiter: &Waiter) -> Option<u64> {
        let mut waits = self.past.waits.iter();
        Some(waits.find(|it| (it.lease, it.number) == (waiter.lease, waiter.number))?.since_ms)
    }
}

pub(super) async fn ask(client: &Client, key: impl Into<Vec<u8>>) -> Result<Facts, Error> {
    let read = client.get(key).await?;
    let latest = client.history(WatchTarget::key(read.info.key.as_str())).limit(1);
    let past = latest.clone().losses().await?;
    let (mut crash, mut was_minimum_hold, mut is_unexplained) = (None, false, false);
    if let Some(end) = &read.info.last_end
        && matches!(end.reason, EndReason::LeaseExpired | EndReason::SessionClosed)
    {
        let latest = latest.await.unwrap_or_default();
        if let Some(hold) = latest.holds.iter().chain(&past.holds).find(|it| it.token == end.token)
        {
            (crash, was_minimum_hold) = (hold.cause.clone(), hold.minimum_hold);
            is_unexplained = history::is_unexplained(hold);
        } else {
            crash = client.crash_of(&read.info.key, end.token).await.ok().flatten();
            is_unexplained = past.now_ms > 0 && end.reason == EndReason::LeaseExpired;
            // Any other expiry would still be among the losses.
            was_minimum_hold = is_unexplained
                && past.losses_since_ms < end.at_ms
                && past.holds.iter().all(|loss| loss.ended_ms < end.at_ms);
        }
    }
    if let Some(end) = read.info.last_end.as_ref().filter(|end| end.reason == EndReason::Released) {
        crash = past.holds.iter().find(|it| it.token == end.token).and_then(|it| it.cause.clone());
    }
    let quarantine =
        if read.info.holders.is_empty() { health::quarantine(client).await } else { None };
    let details = client.waiter_details(&read.info).await?;
    let resizing = client.resizing_of(&read.info.key).await?;
    let waits = waits::explain(client, &read).await;
    Ok(Facts {
        read,
        crash,
        was_minimum_hold,
        is_unexplained,
        past,
        quarantine,
        resizing,
        details,
        waits,
    })
}

/// Returns the JSON of `get`, with the explanation added as `text`.
pub(super) fn object(facts: &Facts) -> Value {
    let Facts { read, past, .. } = facts;
    let mut object = json::key_with(read, &facts.details);
    if let Some(lacked) = &facts.waits.lacked {
        object["waiters"][0]["lacks"] = lacked.key.as_str().into();
    }
    if !facts.waits.cycle.is_empty() {
        let waits = facts.waits.cycle.iter();
        let waits = waits
            .map(|it| serde_json::json!({ "key": it.key, "lease": it.lease.0, "label": it.label }));
        object["deadlock"] = waits.collect();
    }
    object["text"] = sentences(facts).join(" ").into();
    if let Some(crash) = &facts.crash {
        object["last_end"]["crash"] = crash.as_str().into();
    }
    if let Some(loss) = past.holds.first() {
        object["last_loss"] = history::past_hold(loss);
    }
    for (index, waiter) in read.info.waiters.iter().enumerate() {
        object["waiters"][index]["since_ms"] = facts.waiting_since_ms(waiter).into();
    }
    for (index, holder) in read.info.holders.iter().enumerate() {
        if past.minimum_holds.contains(&holder.token) {
            object["holders"][index]["minimum_hold"] = true.into();
        }
    }
    object
}

fn sentences(facts: &Facts) -> Vec<String> {
    let (info, past) = (&facts.read.info, &facts.past);
    let mut said = Vec::new();
    if info.limit > 0 {
        said.push(format!(
            "{} is a semaphore; {} of {} permits are taken.",
            info.key, info.taken, info.limit
        ));
    }
    said.extend(facts.resizing.iter().map(|resizing| format!("{resizing}.")));
    if info.holders.is_empty() {
        said.push(format!("Nobody holds {}.", info.key));
    }
    said.extend(facts.quarantine.iter().map(|why| format!("But {why}.")));
    said.extend(info.holders.iter().map(|holder| about(&info.key, holder, past)));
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
    said.extend(info.last_end.as_ref().map(|end| ending(end, facts)));
    said.extend(last_loss(facts));
    said.push(match info.waiters.as_slice() {
        [] => "Nobody waits.".to_owned(),
        waiters => {
            let named = waiters.iter().take(WAITERS_SHOWN);
            let named: Vec<_> = named
                .map(|waiter| {
                    let waited = |since_ms| format!(" for {}", between(since_ms, past.now_ms));
                    let waited = facts.waiting_since_ms(waiter).map(waited).unwrap_or_default();
                    let Waiter { label, lease, mode, .. } = waiter;
                    format!("{label} (lease {lease}{}){waited}", wish(*mode))
                })
                .collect();
            let more = info.waiters_total as usize - named.len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("Waiting, the next first: {}{more}.", named.join(", "))
        }
    });
    said.extend(lack(facts));
    let details = info.waiters.iter().zip(&facts.details);
    said.extend(
        details.filter_map(|(it, details)| silence(it, details.as_ref()?)).take(WAITERS_SHOWN),
    );
    said.extend(facts.waits.verdict());
    said
}

/// Says what else the first waiter waits for.
fn lack(facts: &Facts) -> Option<String> {
    let Waiter { label, lease, .. } = facts.read.info.waiters.first()?;
    let keys = facts.details.first()?.as_ref().map_or(1, |details| details.keys);
    let what = match &facts.waits.lacked {
        Some(lacked) => match lacked.holders.first() {
            Some(holder) => format!(", and lacks {}, which {} holds", lacked.key, holder.label),
            None => format!(", and lacks {}", lacked.key),
        },
        None if keys > 1 => String::new(),
        None => return None,
    };
    Some(format!("{label} (lease {lease}) needs several keys at once{what}."))
}

/// Clients renew after a third of the TTL, so half of it without a renewal is silence.
fn silence(waiter: &Waiter, details: &WaiterDetails) -> Option<String> {
    let (Waiter { label, lease, .. }, &WaiterDetails { ttl_ms, remaining_ms, .. }) =
        (waiter, details);
    (remaining_ms < ttl_ms / 2).then(|| {
        let (silent, rest) = (seconds(ttl_ms - remaining_ms), seconds(remaining_ms));
        format!("{label} (lease {lease}) has been silent for {silent}, and keeps its place for another {rest}.")
    })
}

fn about(key: &str, holder: &Holder, past: &History) -> String {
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
    if past.minimum_holds.contains(token) && !holder.forced {
        let rest = seconds(holder.remaining_ms.unwrap_or(0));
        said.push(format!("Its work has ended, but its minimum hold lasts another {rest}."));
        return said.join(" ");
    }
    said.extend(holder.remaining_ms.map(|rest| until(key, holder, rest)));
    if holder.own_lease {
        said.push("It has a lease of its own, so it can outlast its program.".to_owned());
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
        delay @ 1..1000 => format!(", and a lock-delay of {delay} ms follows"),
        delay => format!(", and a lock-delay of {} follows", seconds(delay)),
    };
    format!("If it is not renewed, its lease ends in {rest} at the earliest{delay}.")
}

/// Names the last loss, unless the sentence about the last hold has done that.
fn last_loss(facts: &Facts) -> Option<String> {
    let (loss, now_ms) = (facts.past.holds.first()?, facts.past.now_ms);
    let PastHold { label, lease, token, reason, .. } = loss;
    let last = facts.read.info.last_end.as_ref();
    last.is_none_or(|end| end.token != *token || end.reason != *reason).then(|| {
        let (ago, at) = (between(loss.ended_ms, now_ms), utc(loss.ended_ms));
        let (lasted, how) = (between(loss.since_ms, loss.ended_ms), history::ending(loss));
        let what = if loss.lost { "loss" } else { "possible loss" };
        format!(
            "The last {what} was {ago} ago, at {at}, when {label} (lease {lease}) had held it for \
             {lasted} under token {token}: {how}."
        )
    })
}

fn ending(end: &LastEnd, facts: &Facts) -> String {
    let LastEnd { label, lease, token, .. } = end;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let how = match (&end.reason, &facts.crash) {
        _ if facts.was_minimum_hold => "ended with its minimum hold".to_owned(),
        (EndReason::Forced { who, why }, _) => {
            format!("was forced by {}: {}", text(who), text(why))
        }
        (_, Some(cause)) if [CAUSE_INTERRUPTED, CAUSE_RAN_OUT].contains(&cause.as_str()) => {
            format!("was abandoned after {cause}")
        }
        (_, Some(crash)) => format!("was lost when its guarded process ended with {crash}"),
        _ if facts.is_unexplained => "ended with its lease, for an unknown reason".to_owned(),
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
