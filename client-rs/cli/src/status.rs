//! `status [--shards] [--wait-healthy]`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::Client;
use leasehold::admin::{ClusterStatus, NodeStatus, Role, ShardStatus};
use leasehold::ids::NodeId;
use serde_json::{Value, json};

use super::exit::{CliError, DEGRADED, UNAVAILABLE};
use super::health::{self, Health, Verdict};
use super::options::Options;
use super::output::{Style, Table, say_styled};
use super::{json, say};

/// Pause between two queries of `--wait-healthy`.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "The exit code is 0 if the cluster is healthy, 1 if a node is missing, stuck or far behind \
but new locks are granted, and 122 if new locks are not granted: the cluster is unreachable, has \
    no quorum, is full, or is waiting after a restore."
)]
pub(super) struct Args {
    /// Also show each node's view of each shard
    #[arg(long)]
    shards: bool,
    /// Wait up to --timeout for the cluster to become healthy
    #[arg(long)]
    wait_healthy: bool,
}

pub(super) async fn run(options: &Options, args: &Args) -> Result<ExitCode, CliError> {
    let status =
        if args.wait_healthy { wait_healthy(options).await? } else { look(options).await? };
    let verdict = Verdict::of(&status);
    if options.json {
        say(&object(&status).to_string())?;
    } else {
        show(&status, &verdict)?;
        if args.shards {
            show_shards(&status)?;
        }
    }
    Ok(match verdict.health {
        Health::Healthy => ExitCode::SUCCESS,
        Health::Degraded => ExitCode::from(DEGRADED),
        Health::Full | Health::Quarantined | Health::NoMajority => ExitCode::from(UNAVAILABLE),
    })
}

async fn look(options: &Options) -> Result<ClusterStatus, CliError> {
    health::read(&options.connect().await?, options).await
}

/// Looks until the cluster is healthy. When the time is over, returns what was seen last.
async fn wait_healthy(options: &Options) -> Result<ClusterStatus, CliError> {
    let mut last = None;
    let looks = async {
        loop {
            let seen = look(options).await;
            if seen.as_ref().is_ok_and(|seen| Verdict::of(seen).health == Health::Healthy) {
                return seen;
            }
            last = Some(seen);
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    match tokio::time::timeout(options.timeout(), looks).await {
        Ok(healthy) => healthy,
        // Nothing was seen yet: this look has the same deadline and says why.
        Err(_) => match last {
            Some(seen) => seen,
            None => look(options).await,
        },
    }
}

fn show(status: &ClusterStatus, verdict: &Verdict) -> Result<(), CliError> {
    let style = match verdict.health {
        Health::Healthy => Style::Green,
        Health::Degraded | Health::Full | Health::Quarantined => Style::Yellow,
        Health::NoMajority => Style::Red,
    };
    say_styled(style, &verdict.sentence())?;
    say(&format!("cluster {}, shards: {}", status.cluster, status.shards))?;
    let mut table = Table::new(&["NODE", "CLIENTS", "STATE", "LEADS", "VERSION", "IO"]);
    for part @ NodeStatus { node, client_addr, .. } in &status.nodes {
        let state = verdict.nodes[node].name();
        let (version, io) = json::version_and_io(part);
        table.row([
            node.to_string(),
            client_addr.clone(),
            state.to_owned(),
            led(verdict, *node),
            version.to_owned(),
            io.unwrap_or_default().to_owned(),
        ]);
    }
    table.print()
}

/// The shards that a node leads.
fn led(verdict: &Verdict, node: NodeId) -> String {
    let shards = verdict.leaders.iter().filter(|(_, leader)| **leader == node);
    let shards: Vec<_> = shards.map(|(shard, _)| shard.to_string()).collect();
    if shards.is_empty() { "-".to_owned() } else { format!("shard {}", shards.join(", ")) }
}

fn show_shards(status: &ClusterStatus) -> Result<(), CliError> {
    let mut table = Table::new(&["SHARD", "NODE", "ROLE", "TERM", "REVISION", "DIGEST"]);
    let mut parts: Vec<_> = status
        .nodes
        .iter()
        .flat_map(|node| node.shards.iter().map(|part| (part.shard, node.node, part)))
        .collect();
    parts.sort_by_key(|(shard, node, _)| (*shard, *node));
    for (shard, node, part) in parts {
        table.row([
            shard.to_string(),
            node.to_string(),
            role(part),
            part.term.to_string(),
            part.applied_revision.to_string(),
            format!("{:016x}", part.digest),
        ]);
    }
    say("")?;
    table.print()
}

/// A leader that names none, not even itself, has lost its majority.
fn role(part: &ShardStatus) -> String {
    let is_alone = part.role == Role::Leader && part.leader == NodeId(0);
    if is_alone { "no majority".to_owned() } else { json::role(part.role).to_owned() }
}

/// Returns `status` of `pipe`.
pub(super) async fn read_object(client: &Client, options: &Options) -> Result<Value, CliError> {
    Ok(object(&health::read(client, options).await?))
}

fn object(status: &ClusterStatus) -> Value {
    json!({
        "cluster_id": status.cluster.to_string(),
        "health": Verdict::of(status).health.name(),
        "shards": status.shards,
        "nodes": status.nodes.iter().map(json::node).collect::<Vec<_>>(),
    })
}
