//! The page's queries, all of which only read. `page/api.js` has the types of the answers.

use std::time::Duration;

use leasehold::admin::NodeStatus;
use leasehold::keys::{KeyInfo, Waiter};
use leasehold::watch::WatchTarget;
use leasehold::{Client, Error};
use serde::Deserialize;
use serde_json::{Value, json};

use super::keys::{Keys, Search};
use crate::exit::CliError;
use crate::health::{self, Verdict};
use crate::options::Options;
use crate::times::wall_ms;
use crate::{group, history, json};

/// Maximum number of past holds in a timeline, and of earlier losses.
const HOLDS_MAX: usize = 256;
/// Number of recent losses in the overview.
const LOSSES_MAX: u32 = 50;
/// Time for a linearizable read, before a stale read replaces it.
const LEADER_WAIT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(tag = "view", rename_all = "snake_case")]
pub(super) enum Query {
    Status,
    Keys(Search),
    Losses,
    Key { name: String, within_ms: u64 },
    Group { name: String },
}

pub(super) struct Api {
    client: Client,
    options: Options,
    prefix: String,
    keys: Keys,
}

impl Api {
    pub(super) fn new(client: Client, options: Options, prefix: String) -> Self {
        let keys = Keys::start(client.clone(), prefix.clone());
        Self { client, options, prefix, keys }
    }

    pub(super) async fn answer(&self, query: Query) -> Result<Value, CliError> {
        let mut answer = match query {
            Query::Status => self.status().await?,
            Query::Keys(search) => self.keys.search(&search).await?,
            Query::Losses => self.losses().await?,
            Query::Key { name, within_ms } => {
                self.key(&name, Duration::from_millis(within_ms)).await?
            }
            Query::Group { name } => group::object(&self.client.group_status(&name).await?),
        };
        if answer["now_ms"].is_null() {
            answer["now_ms"] = wall_ms().map_err(CliError::Io)?.into();
        }
        quote_large_numbers(&mut answer);
        Ok(answer)
    }

    async fn status(&self) -> Result<Value, CliError> {
        let reported = health::read(&self.client, &self.options).await?;
        let identity = self.client.who_am_i().await.map_or_default(|it| it.name);
        let (status, verdict) = (&reported.status, Verdict::of(&reported));
        let node = |node: &NodeStatus| {
            json!({
                "id": node.node.0,
                "address": node.client_addr,
                "version": json::version_and_io(node).0,
                "zone": reported.measured(node.node).map_or("", |it| &it.zone),
                "state": verdict.nodes[&node.node].name(),
                "leads": verdict.leaders.values().filter(|leader| **leader == node.node).count(),
            })
        };
        Ok(json!({
            "cluster": reported.name,
            "cluster_id": status.cluster.to_string(),
            "identity": identity,
            "prefix": self.prefix,
            "health": verdict.health.name(),
            "summary": verdict.sentence(),
            "tolerance": verdict.tolerance(),
            "problems": reported.problems().iter().map(|it| it.text.as_str()).collect::<Value>(),
            "nodes": status.nodes.iter().map(node).collect::<Value>(),
        }))
    }

    async fn losses(&self) -> Result<Value, Error> {
        let key = self.prefix.clone();
        let args = history::Args {
            key,
            prefix: true,
            since: None,
            until: None,
            losses: true,
            limit: LOSSES_MAX,
        };
        Ok(history::object(&history::ask(&self.client, &args).await?))
    }

    /// Reads the present first, so that a hold that ends in between is not missed.
    async fn key(&self, name: &str, within: Duration) -> Result<Value, Error> {
        let Ok(Ok(read)) = tokio::time::timeout(LEADER_WAIT, self.client.get(name)).await else {
            let mut answer = json::key(&self.client.get(name).stale().await?);
            answer["past_error"] = "the shard leader does not answer".into();
            return Ok(answer);
        };
        let mut answer = json::key(&read);
        match self.past(&read.info, within).await {
            Ok(past) => {
                answer["now_ms"] = past["now_ms"].clone();
                answer["past"] = past;
            }
            Err(error) => answer["past_error"] = error.message().into(),
        }
        Ok(answer)
    }

    async fn past(&self, info: &KeyInfo, within: Duration) -> Result<Value, Error> {
        let target = WatchTarget::key(info.key.as_str());
        let read = self.client.history(target).since(within).limit(HOLDS_MAX);
        let mut past = read.clone().await?;
        if past.more {
            // The ordinary holds of a busy key must not hide its losses.
            let mut losses = read.losses().await?;
            let oldest = past.holds.last().map_or(0, |hold| hold.ended_ms);
            past.complete_since_ms = past.complete_since_ms.max(oldest);
            if let Some(last) = losses.holds.last().filter(|_| losses.more) {
                past.losses_since_ms = past.losses_since_ms.max(last.ended_ms);
            }
            losses.holds.retain(|loss| loss.ended_ms <= oldest && !past.holds.contains(loss));
            past.holds.extend(losses.holds);
        }
        let wait = |waiter: &Waiter| {
            let mut waits = past.waits.iter();
            let start = waits.find(|it| (it.lease, it.number) == (waiter.lease, waiter.number));
            start.map(|it| json!({ "since_ms": it.since_ms }))
        };
        Ok(json!({
            "now_ms": past.now_ms,
            "complete_since_ms": past.complete_since_ms,
            "losses_since_ms": past.losses_since_ms,
            "holds": past.holds.iter().map(history::past_hold).collect::<Value>(),
            "waits": info.waiters.iter().map(wait).collect::<Value>(),
            "minimum_holds": past.minimum_holds.iter().map(|token| token.0).collect::<Value>(),
        }))
    }
}

/// JavaScript would round a fencing token that has more than 53 bits.
fn quote_large_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(quote_large_numbers),
        Value::Object(fields) => fields.values_mut().for_each(quote_large_numbers),
        _ if value.as_u64().is_some_and(|number| number >= 1 << 53) => {
            *value = value.to_string().into();
        }
        _ => {}
    }
}
