//! Keys and their holders as JSON. A listing has very many, so they are written without a `Value` in between.
//!
//! The fields are in alphabetical order, as those of a `Value` are.

use std::ops::ControlFlow;

use leasehold::Error;
use leasehold::ids::{Revision, ShardId};
use leasehold::keys::{Holder, KeyInfo, KeyState, ListKeys, slots_of};
use leasehold_input::show::hex;
use serde::Serialize;
use serde_json::{Value, json};

/// A key as `get` shows it.
#[derive(Serialize)]
pub(crate) struct Key<'a> {
    /// Only of a stale read, and null if its node cannot tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<Value>,
    delays: Vec<Value>,
    delays_total: u32,
    holders: Vec<Held<'a>>,
    holders_total: u32,
    #[serde(rename = "key")]
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_end: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u32>,
    revision: u64,
    shard: u32,
    stale: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    taken: Option<u32>,
    waiters: Vec<Value>,
    waiters_total: u32,
}

impl<'a> Key<'a> {
    pub(crate) fn of(read: &'a KeyState) -> Self {
        let age_ms = read.stale.then(|| read.age.map(|age| age.as_millis() as u64).into());
        Self { age_ms, stale: read.stale, ..Self::at(read.shard, read.revision, &read.info) }
    }

    pub(super) fn at(shard: ShardId, revision: Revision, info: &'a KeyInfo) -> Self {
        let is_semaphore = info.limit > 0;
        Self {
            age_ms: None,
            delays: info.delays.iter().map(super::delay).collect(),
            delays_total: info.delays_total,
            holders: info.holders.iter().map(Held::of).collect(),
            holders_total: info.holders_total,
            name: &info.key,
            last_end: info.last_end.as_ref().map(super::last_end),
            limit: is_semaphore.then_some(info.limit),
            revision: revision.0,
            shard: shard.0,
            stale: false,
            taken: is_semaphore.then_some(info.taken),
            waiters: info.waiters.iter().map(super::waiter).collect(),
            waiters_total: info.waiters_total,
        }
    }

    /// Returns it on one line.
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).expect("its maps have texts as keys")
    }
}

/// One holder of a key.
#[derive(Serialize)]
pub(super) struct Held<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    asked: Option<Value>,
    entries: u32,
    floor: u64,
    forced: bool,
    label: &'a str,
    lease: u64,
    lock_delay_ms: u32,
    mode: &'static str,
    own_lease: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<u32>,
    remaining_ms: Option<u32>,
    since_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<Vec<u32>>,
    token: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    /// Instead of `value`, if that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl<'a> Held<'a> {
    pub(super) fn of(holder: &'a Holder) -> Self {
        let (permits, value) = (holder.mode.permit_count(), str::from_utf8(&holder.value).ok());
        let asked = holder.asked.as_ref();
        Self {
            asked: asked
                .map(|it| json!({ "who": it.who, "why": it.why, "within_ms": it.within_ms })),
            entries: holder.entries,
            floor: holder.floor.0,
            forced: holder.forced,
            label: &holder.label,
            lease: holder.lease.0,
            lock_delay_ms: holder.delay_ms,
            mode: super::mode(holder.mode),
            own_lease: holder.own_lease,
            permits,
            remaining_ms: holder.remaining_ms,
            since_ms: holder.since_ms,
            slots: permits.map(|_| slots_of(&holder.slots)),
            token: holder.token.0,
            value,
            value_hex: value.is_none().then(|| hex(&holder.value)),
        }
    }
}

/// Returns a pipe's reply to `ls`. Each key is written while later ones are on their way.
pub(crate) async fn reply(id: &Value, listing: ListKeys) -> Result<String, Error> {
    let mut line = format!(r#"{{"id":{id},"keys":["#).into_bytes();
    let mut separator: &[u8] = b"";
    let write = |read| {
        line.extend_from_slice(std::mem::replace(&mut separator, b","));
        serde_json::to_writer(&mut line, &Key::of(&read)).expect("its maps have texts as keys");
        ControlFlow::Continue(())
    };
    let more = listing.for_each(write).await?;
    line.extend_from_slice(format!(r#"],"more":{more},"ok":true}}"#).as_bytes());
    Ok(String::from_utf8(line).expect("JSON is UTF-8"))
}
