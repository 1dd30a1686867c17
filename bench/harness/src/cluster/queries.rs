//! Queries to running nodes: pages, metrics, status, leaders and terms.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::seat_of;
use leasehold_protocol::reply::{Reply, Role, StatusReply};
use leasehold_protocol::request::{Request, StatusRequest};

use super::Cluster;
use crate::clock::Deadline;
use crate::http;
use crate::process::POLL;
use crate::wire::{Wire, error_of};

impl Cluster {
    pub(super) fn is_ready(&self, id: u64) -> bool {
        matches!(self.page(id, "/readyz", Duration::from_secs(1)), Ok((200, _)))
    }

    /// Returns a page of a node's admin port: status code and body.
    pub fn admin(&self, id: u64, path: &str) -> io::Result<(u16, String)> {
        self.page(id, path, Duration::from_secs(5))
    }

    fn page(&self, id: u64, path: &str, limit: Duration) -> io::Result<(u16, String)> {
        let _inside = self.enter(id)?;
        http::get(self.addresses(id).admin, path, limit)
    }

    /// Returns the sum of a metric's samples whose labels contain this text.
    pub fn metric(&self, id: u64, name: &str, label: &str) -> io::Result<f64> {
        let (_, page) = self.admin(id, "/metrics")?;
        let samples = page.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let labels = series.strip_prefix(name).filter(|rest| !rest.starts_with('_'))?;
            labels.contains(label).then(|| value.parse::<f64>().ok())?
        });
        Ok(samples.sum())
    }

    /// Returns the status of the cluster as one node reports it.
    pub fn status_of(&self, id: u64) -> io::Result<StatusReply> {
        let limit = Duration::from_secs(2);
        let _inside = self.enter(id)?;
        let mut wire = Wire::connect(self.addresses(id).client, limit)?;
        let reply = wire.call(&Request::Status(StatusRequest { timeout_ms: 1_000 }), limit)?;
        match reply {
            Reply::Status(status) => Ok(status),
            reply => Err(io::Error::other(match error_of(&reply) {
                Some(error) => format!("node {id}: {}: {}", error.code, error.message),
                None => format!("node {id} answered a status with {reply:?}"),
            })),
        }
    }

    /// Returns the status that each running node reports of itself, by id; nodes that do not answer
    /// are left out.
    pub fn statuses(&self) -> BTreeMap<u64, StatusReply> {
        let running = self.nodes.iter().filter(|(_, node)| node.process.is_some());
        running.filter_map(|(id, _)| Some((*id, self.status_of(*id).ok()?))).collect()
    }

    /// Returns the leader of a shard: of the nodes that report that they lead it, the one with the
    /// highest term.
    pub fn leader(&self, shard: u32) -> Option<u64> {
        if self.spec.keys.is_some() {
            return self.leader_by_metrics(shard);
        }
        let statuses = self.statuses();
        let own = |(id, status): (&u64, &StatusReply)| {
            let node =
                status.nodes.iter().find(|node| seat_of(node.node) == seat_of(NodeId(*id)))?;
            let part = node.shards.iter().find(|part| part.shard.0 == shard)?;
            (part.role == Role::Leader).then_some((part.term, *id))
        };
        statuses.iter().filter_map(own).max().map(|(_, id)| id)
    }

    /// The same from metrics, which are up to 250 ms old, because `status_of` cannot encrypt.
    fn leader_by_metrics(&self, shard: u32) -> Option<u64> {
        let label = format!("shard=\"{shard}\"");
        let term = |id: &u64| {
            let leads = self.metric(*id, "leasehold_shard_leads", &label).ok()? > 0.0;
            leads.then(|| self.term(*id, shard).ok())?
        };
        let running = self.nodes.iter().filter(|(_, node)| node.process.is_some());
        running.filter_map(|(id, _)| Some((term(id)?, *id))).max().map(|(_, id)| id)
    }

    /// Returns a shard's term as one node reports it in its metrics.
    pub fn term(&self, id: u64, shard: u32) -> io::Result<u64> {
        let term = self.metric(id, "leasehold_shard_term", &format!("shard=\"{shard}\""))?;
        Ok(term as u64)
    }

    /// Returns the highest term of shard 0 that a node reports. It rises with each election.
    pub fn newest_term(&self) -> u64 {
        if self.spec.keys.is_some() {
            return self.ids().filter_map(|id| self.term(id, 0).ok()).max().unwrap_or(0);
        }
        let own = |(id, status): (u64, StatusReply)| {
            let node =
                status.nodes.into_iter().find(|node| seat_of(node.node) == seat_of(NodeId(id)))?;
            Some(node.shards.first()?.term)
        };
        self.statuses().into_iter().filter_map(own).max().unwrap_or(0)
    }

    /// Waits until a shard has a leader, and returns it.
    pub fn wait_leader(&self, shard: u32, limit: Duration) -> io::Result<u64> {
        let deadline = Deadline::after(limit);
        loop {
            if let Some(leader) = self.leader(shard) {
                return Ok(leader);
            }
            if deadline.passed() {
                let text = format!("shard {shard} had no leader within {limit:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            std::thread::sleep(POLL);
        }
    }
}
