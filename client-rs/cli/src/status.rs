//! `status [--shards] [--links] [--wait-healthy]`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::admin::{ClusterStatus, NodeStatus, Problem, Role, ShardStatus};
use leasehold::error::ErrorCode;
use leasehold::ids::NodeId;
use leasehold::{Client, Config};
use serde_json::{Value, json};

use super::exit::{CliError, DEGRADED, UNAVAILABLE};
use super::health::{self, Health, Reported, Verdict};
use super::options::Options;
use super::output::{Style, Table, hint, say_styled};
use super::{json, links, next_step, say};

/// The oldest release that can read the data before the shards switch to the rules of this one, and afterwards.
const KNOWS_OLD_RULES: &str = "0.7.0";
const KNOWS_NEW_RULES: &str = "0.12.0";

/// Pause between two queries of `--wait-healthy`.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long each node may take to say what it waits for.
const REASON_WAIT: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "The exit code is 0 if the cluster is healthy, 1 if a node or a link is missing or sick \
    but new locks are granted, and 122 if new locks are not granted: the cluster is unreachable, has \
    no quorum, is full, is closed, or is in quarantine, as after a restore.\n\n\
    Without --wait-healthy, the exit code is also 1 if the nodes admit different clients."
)]
pub(super) struct Args {
    /// Also show each node's view of each shard
    #[arg(long)]
    shards: bool,
    /// Also show the round trip and the packet loss of each link between nodes
    #[arg(long)]
    links: bool,
    /// Wait up to --timeout until all nodes are healthy, reach each other, and grant locks
    #[arg(long)]
    wait_healthy: bool,
}

pub(super) async fn run(options: &Options, args: &Args) -> Result<ExitCode, CliError> {
    let seen = if args.wait_healthy { wait_healthy(options).await } else { look(options).await };
    if matches!(&seen, Err(CliError::Failed(error)) if error.code() == ErrorCode::NOT_READY) {
        show_every_reason(options).await?;
    }
    let reported = seen?;
    let verdict = Verdict::of(&reported);
    if options.json {
        say(&object(&reported).to_string())?;
    } else {
        show(&reported, &verdict)?;
        if args.shards {
            show_shards(&reported.status)?;
        }
        if args.links {
            links::show(reported.health.as_ref())?;
        }
    }
    Ok(match verdict.health {
        Health::Healthy if args.wait_healthy && !reported.is_confirmed() => {
            let unknown = "a node is not ready, or an answer or a sync is overdue";
            hint(&format!("not confirmed: {}", reported.doubts.as_deref().unwrap_or(unknown)));
            ExitCode::from(DEGRADED)
        }
        Health::Healthy => ExitCode::SUCCESS,
        Health::Degraded => ExitCode::from(DEGRADED),
        Health::Full | Health::Quarantined | Health::NoMajority => ExitCode::from(UNAVAILABLE),
    })
}

async fn look(options: &Options) -> Result<Reported, CliError> {
    health::read(&options.connect().await?, options).await
}

/// Prints what each node waits for. The error has the reason of only one, and a node that cannot reach the
/// others may give wrong advice.
async fn show_every_reason(options: &Options) -> Result<(), CliError> {
    let config = Config::new(&options.endpoints)?;
    if config.endpoints().len() == 1 {
        return Ok(());
    }
    let ask = |endpoint: &String| {
        let options = Options { timeout: Some(REASON_WAIT), ..options.for_node(endpoint) };
        tokio::spawn(async move { look(&options).await })
    };
    let asked: Vec<_> = config.endpoints().iter().map(ask).collect();
    for (endpoint, answer) in config.endpoints().iter().zip(asked) {
        if let Ok(Err(CliError::Failed(error))) = answer.await {
            hint(&format!("{endpoint}: {}", error.message()));
        }
    }
    Ok(())
}

/// Looks until the cluster is healthy. When the time is over, returns what was seen last.
async fn wait_healthy(options: &Options) -> Result<Reported, CliError> {
    // This is the gate of a rolling restart, in which the nodes differ until the last one has restarted.
    let look = async || look(options).await.map(Reported::tolerate_differences);
    let mut last = None;
    let looks = async {
        loop {
            let seen = look().await;
            let is_healthy = |seen: &Reported| Verdict::of(seen).health == Health::Healthy;
            if seen.as_ref().is_ok_and(|seen| is_healthy(seen) && seen.is_confirmed()) {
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
            None => look().await,
        },
    }
}

fn show(reported: &Reported, verdict: &Verdict) -> Result<(), CliError> {
    let status = &reported.status;
    let style = match verdict.health {
        Health::Healthy => Style::Green,
        Health::Degraded | Health::Full | Health::Quarantined => Style::Yellow,
        Health::NoMajority => Style::Red,
    };
    say_styled(style, &verdict.sentence())?;
    for problem in reported.problems() {
        say(&format!(
            "{}: {}",
            if problem.degrades { "problem" } else { "warning" },
            problem.text
        ))?;
    }
    if let Some(step) = next_step::of(verdict, reported) {
        say(&format!("next: {step}"))?;
    }
    say(&verdict.tolerance())?;
    say(&format!("cluster {} ({}), shards: {}", reported.name, status.cluster, status.shards))?;
    if reported.can_roll_back() {
        say(&format!("can roll back to {KNOWS_OLD_RULES}"))?;
    }
    let mut reports = reported.health.iter().flat_map(|health| &health.nodes);
    let has_zones = reports.any(|report| !report.zone.is_empty() || report.leader_priority > 0);
    let head = ["NODE", "CLIENTS", "STATE", "LEADS", "VERSION", "IO", "ZONE", "PRIORITY"];
    let columns = if has_zones { head.len() } else { head.len() - 2 };
    let mut table = Table::new(&head[..columns]);
    for part @ NodeStatus { node, client_addr, .. } in &status.nodes {
        let state = verdict.nodes[node].name();
        let (version, io) = json::version_and_io(part);
        let measured = reported.measured(*node);
        let row = [
            node.to_string(),
            client_addr.clone(),
            state.to_owned(),
            led(verdict, *node),
            version.to_owned(),
            io.unwrap_or_default().to_owned(),
            measured.map(|it| it.zone.clone()).unwrap_or_default(),
            measured.map(|it| it.leader_priority.to_string()).unwrap_or_default(),
        ];
        table.row(row.into_iter().take(columns));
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

fn object(reported: &Reported) -> Value {
    let (status, verdict) = (&reported.status, Verdict::of(reported));
    let node = |node: &NodeStatus| {
        let mut object = json::node(node);
        links::add_to(&mut object, reported.measured(node.node));
        object
    };
    json!({
        "cluster_id": status.cluster.to_string(),
        "cluster_name": reported.name,
        "health": verdict.health.name(),
        "is_closed": verdict.quarantine.closure.is_some(),
        "may_fail": verdict.may_fail,
        "next_step": next_step::of(&verdict, reported),
        "rollback_release": if reported.can_roll_back() { KNOWS_OLD_RULES } else { KNOWS_NEW_RULES },
        "problems": reported.problems().iter().map(problem).collect::<Value>(),
        "shards": status.shards,
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}

pub(super) fn problem(Problem { kind, nodes, degrades, text }: &Problem) -> Value {
    let nodes: Vec<_> = nodes.iter().map(|node| node.0).collect();
    json!({ "kind": kind, "nodes": nodes, "degrades": degrades, "text": text })
}
