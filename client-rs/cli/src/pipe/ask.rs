//! Requests of `pipe` that do not concern the holds of its session.

use std::num::NonZeroU32;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::ids::{LeaseId, NodeId, ShardId};
use leasehold::keys::ListKeys;
use leasehold::{Client, Error, Token};
use serde_json::{Value, json};

use super::super::backup;
use super::super::exit::CliError;
use super::super::force_release::present_token;
use super::super::options::Options;
use super::super::{json, member, status, why};
use super::request::{Ask, ForceRelease, Ls, TransferLeader};

/// Maximum number of sessions in one reply, and the default for keys.
const PAGE_MAX: u32 = 1000;
/// Maximum size of the keys in one reply. A default page of exclusive locks always fits.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// What a request is answered with.
pub(super) enum Answer {
    Object(Value),
    /// The whole reply, with its `id`. As a `Value`, a listing would take ten times as long to write.
    Line(String),
}

pub(super) async fn answer(
    client: &Client,
    options: &Options,
    id: &Value,
    ask: Ask,
) -> Result<Answer, CliError> {
    let admin = client.admin();
    Ok(Answer::Object(match ask {
        Ask::Get(of) => {
            let read = client.get(of.key).holders_after(LeaseId(of.holders_after));
            let read = if of.stale { read.stale() } else { read }.await?;
            json::key_with(&read, &crate::get::details(client, &read).await?)
        }
        Ask::Why(of) => why::object(&why::ask(client, of.key).await?),
        Ask::Leader(of) => {
            let leader = client.election(of.name).leader().await?;
            json!({ "ok": true, "leader": leader.as_ref().map(json::leader) })
        }
        Ask::SetLimit(set) => {
            admin.set_limit(set.key, set.limit).await?;
            json!({ "ok": true })
        }
        Ask::RequestRelease(ask) => {
            let token = match ask.token {
                Some(token) => Token(token),
                None => present_token(&client.get(ask.key.clone()).await?, "\"token\"")?,
            };
            let within = Duration::from_millis(ask.within_ms);
            client.request_release(ask.key, token, &ask.why, within).await?;
            json!({ "ok": true, "token": token.0 })
        }
        Ask::Ls(ls) => return Ok(Answer::Line(json::keys::reply(id, listing(client, &ls)).await?)),
        Ask::Sessions(of) => {
            let (shard, after) = (ShardId(of.shard), LeaseId(of.after));
            let page = admin.sessions().after(shard, after).limit(page(of.limit)?).await?;
            let found = page.sessions.iter().map(|(shard, session)| json::session(*shard, session));
            json!({ "ok": true, "sessions": found.collect::<Value>(), "more": page.more })
        }
        Ask::Status => status::read_object(client, options).await?,
        Ask::ForceRelease(force) => force_release(client, force).await?,
        Ask::TransferLeader(order) => transfer_leader(client, &order).await?,
        Ask::SpreadLeaders => member::spread_json(&admin.spread_leaders().await?),
        Ask::Members => member::object(&admin.members().await?),
        Ask::BackupCreate(backup) => backup::create_object(client, &backup.place).await?,
        Ask::BackupVerify(backup) => backup::verify_object(&backup.place).await?,
    }))
}

/// Returns the number of items to request: `limit`, or the maximum if it is not given.
fn page(limit: Option<NonZeroU32>) -> Result<usize, CliError> {
    let limit = limit.map_or(PAGE_MAX, NonZeroU32::get);
    if limit > PAGE_MAX {
        let text = format!("\"limit\" is {limit}: it is from 1 to {PAGE_MAX}");
        return Err(CliError::Failed(Error::new(ErrorCode::MALFORMED, text)));
    }
    Ok(limit as usize)
}

fn listing(client: &Client, ls: &Ls) -> ListKeys {
    let limit = ls.limit.map_or(PAGE_MAX, NonZeroU32::get);
    let list = client.list(&*ls.prefix).after(&*ls.after).limit(limit as usize);
    let list = list.max_bytes(PAGE_BYTES_MAX);
    if ls.stale { list.stale() } else { list }
}

async fn force_release(client: &Client, force: ForceRelease) -> Result<Value, CliError> {
    let token = match force.token {
        Some(token) => Token(token),
        None => present_token(&client.get(force.key.clone()).await?, "\"token\"")?,
    };
    let release = client.admin().force_release(force.key, token, force.why);
    let forced = if force.now { release.immediately() } else { release }.await?;
    Ok(json!({ "ok": true, "token": forced.token.0, "passed_on": forced.passed_on }))
}

async fn transfer_leader(client: &Client, order: &TransferLeader) -> Result<Value, CliError> {
    if order.shard >= client.shards() {
        let last = client.shards() - 1;
        let text = format!("shard {}: the cluster has shards 0 to {last}", order.shard);
        return Err(CliError::Failed(Error::new(ErrorCode::WRONG_SHARD, text)));
    }
    let to = order.to.map(|node| NodeId(node.get()));
    client.admin().transfer_leader(ShardId(order.shard), to).await?;
    Ok(json!({ "ok": true, "shard": order.shard, "to": order.to }))
}
