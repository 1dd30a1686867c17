//! `member list | add | remove | replace | abort`, and `spread-leaders`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use leasehold::Error;
use leasehold::admin::{
    Admin, LeadersMoved, MemberChange, MemberOperation, MemberPhase, Members, NewMember, Standing,
};
use leasehold::error::ErrorCode;
use leasehold::ids::{NodeId, ShardId};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::confirm::Confirm;
use super::exit::{CliError, code_of, error_json, is_refusal};
use super::options::Options;
use super::output::Table;
use super::say;

/// Interval at which the operation's progress is polled.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand, Debug)]
enum Verb {
    /// Show the members and the progress of a change
    List,
    /// Add a node that was started with `join = true`
    Add {
        #[command(flatten)]
        new: New,
        #[command(flatten)]
        follow: Follow,
    },
    /// Remove a member permanently
    Remove {
        /// Id of the node
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        follow: Follow,
    },
    /// Replace a member with a new node, even if the member's disk is lost
    Replace {
        /// Id of the member to replace
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        old: u64,
        #[command(flatten)]
        new: New,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        follow: Follow,
    },
    /// Abort the change in progress and restore the previous members
    Abort {
        #[command(flatten)]
        follow: Follow,
    },
}

#[derive(clap::Args, Debug)]
struct New {
    /// Id of the new node, which must never have been used in this cluster
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Peer address of the new node
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// Client address of the new node; by default, the address that it advertises
    #[arg(long, value_name = "HOST:PORT", default_value = "")]
    client: String,
}

#[derive(clap::Args, Debug)]
struct Follow {
    /// Return as soon as the change has begun; it continues by itself
    #[arg(long)]
    no_wait: bool,
}

impl From<New> for NewMember {
    fn from(new: New) -> Self {
        Self::new(NodeId(new.node), new.peer).with_client_addr(new.client)
    }
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let admin = options.connect().await?.admin();
    let (change, follow) = match args.verb {
        Verb::List => return list(options, &admin).await,
        Verb::Add { new, follow } => (MemberChange::Add(new.into()), follow),
        Verb::Remove { node, confirm, follow } => {
            let node = NodeId(node);
            if confirm.is_needed() {
                let left = voters(&admin.members().await?).into_iter().filter(|it| *it != node);
                confirm.ask(&format!(
                    "{} Afterwards, {}.",
                    for_good(node),
                    survives(left.count())
                ))?;
            }
            (MemberChange::Remove { node }, follow)
        }
        Verb::Replace { old, new, confirm, follow } => {
            let old = NodeId(old);
            confirm.ask(&for_good(old))?;
            (MemberChange::Replace { old, new: new.into() }, follow)
        }
        Verb::Abort { follow } => {
            let members = admin.members().await?;
            let Some(present) = members.operation else {
                return Err(CliError::Usage("no change of the membership is under way".to_owned()));
            };
            (MemberChange::Abort { operation: present.operation }, follow)
        }
    };
    let wanted = Wanted::by(&change);
    let operation = begin(options, &admin, &change).await?;
    // Without a number the change is complete already.
    if follow.no_wait && operation != 0 {
        return begun(options, operation);
    }
    follow_up(options, &admin, operation, &wanted).await
}

/// Begins a change, and returns the operation's number. A new node may still be starting.
async fn begin(options: &Options, admin: &Admin, change: &MemberChange) -> Result<u64, Error> {
    let deadline = Instant::now() + options.timeout();
    loop {
        match admin.change_members(change.clone()).await {
            Err(error)
                if error.code() == ErrorCode::NODE_UNREACHABLE && Instant::now() < deadline =>
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            result => return result,
        }
    }
}

/// The nodes that a change adds and removes; none if it is aborted.
#[derive(Default)]
struct Wanted {
    add: Option<NodeId>,
    remove: Option<NodeId>,
}

impl Wanted {
    fn by(change: &MemberChange) -> Self {
        match change {
            MemberChange::Add(new) => Self { add: Some(new.node), remove: None },
            MemberChange::Remove { node } => Self { add: None, remove: Some(*node) },
            MemberChange::Replace { old, new } => Self { add: Some(new.node), remove: Some(*old) },
            MemberChange::Abort { .. } => Self::default(),
        }
    }

    /// Returns whether the members are as requested. Otherwise another operator has aborted the change,
    /// or made a later one.
    fn is_done(&self, members: &Members) -> bool {
        let voters = voters(members);
        self.add.is_none_or(|node| voters.contains(&node))
            && self.remove.is_none_or(|node| !voters.contains(&node))
    }
}

fn for_good(node: NodeId) -> String {
    format!("This removes node {node} for good: its id and its data can never be used again.")
}

/// Says how many failures a cluster with this number of voters survives.
fn survives(voters: usize) -> String {
    match voters.saturating_sub(1) / 2 {
        0 => "the cluster survives no failure of a node".to_owned(),
        1 => "the cluster survives the failure of 1 node".to_owned(),
        several => format!("the cluster survives the failure of {several} nodes"),
    }
}

fn begun(options: &Options, operation: u64) -> Result<ExitCode, CliError> {
    if options.json {
        say(&json!({ "ok": true, "operation": operation, "done": false }).to_string())?;
    } else {
        say(&format!("operation {operation} is under way"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the operation's progress whenever it changes, until the operation is over.
async fn follow_up(
    options: &Options,
    admin: &Admin,
    operation: u64,
    wanted: &Wanted,
) -> Result<ExitCode, CliError> {
    let mut last = String::new();
    loop {
        let members = match admin.members().await {
            Ok(members) => members,
            Err(error) if is_refusal(&error) => return Err(error.into()),
            // The operation continues without this client, even if its leader changes.
            Err(_) => {
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            }
        };
        let present = members.operation.filter(|present| present.operation == operation);
        let Some(present) = present else {
            if wanted.is_done(&members) {
                return over(options, &members, operation);
            }
            let text = "The change is over, but the members are not as requested: it was aborted, or \
                        another change followed. `leasehold member list` shows them.";
            return Err(Error::new(ErrorCode::MEMBER_CHANGE_OVER, text).into());
        };
        let line = progress(&present, &members);
        if line != last && !options.json {
            say(&line)?;
        }
        last = line;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn over(options: &Options, members: &Members, operation: u64) -> Result<ExitCode, CliError> {
    if options.json {
        let mut object = members_json(members);
        object["ok"] = true.into();
        object["operation"] = operation.into();
        object["done"] = true.into();
        say(&object.to_string())?;
    } else {
        let what = match operation {
            0 => "the change".to_owned(),
            operation => format!("operation {operation}"),
        };
        let voters = voters(members);
        let ids = voters.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        say(&format!("{what} is over; members: {ids}; {}", survives(voters.len())))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn voters(members: &Members) -> Vec<NodeId> {
    let voters = members.members.iter().filter(|info| info.standing == Standing::Voter);
    voters.map(|info| info.entry.node).collect()
}

fn progress(operation: &MemberOperation, members: &Members) -> String {
    let done = members.progress.iter().filter(|shard| shard.done).count();
    let of = members.progress.len();
    let phase = match operation.phase {
        MemberPhase::Learn => format!("node {} catches up", operation.add),
        MemberPhase::Vote => "the voters change".to_owned(),
        MemberPhase::Undo => "the members become what they were before".to_owned(),
    };
    // Shard 0 only waits for the others, so their reasons come first.
    let unfinished = members.progress.iter().filter(|shard| !shard.done);
    let waits = unfinished.min_by_key(|shard| shard.shard.0 == 0);
    let waits =
        waits.map_or(String::new(), |shard| format!("; shard {}: {}", shard.shard, shard.waits));
    let shards = if of == 0 { String::new() } else { format!(" ({done} of {of} shards)") };
    format!("operation {}: {phase}{shards}{waits}", operation.operation)
}

const fn standing(standing: Standing) -> &'static str {
    match standing {
        Standing::Voter => "voter",
        Standing::Joining => "joining",
        Standing::Removed => "removed",
    }
}

const fn phase(phase: MemberPhase) -> &'static str {
    match phase {
        MemberPhase::Learn => "learn",
        MemberPhase::Vote => "vote",
        MemberPhase::Undo => "undo",
    }
}

pub(super) fn members_json(members: &Members) -> Value {
    let node = |info: &leasehold::admin::MemberInfo| {
        json!({
            "node": info.entry.node.0,
            "standing": standing(info.standing),
            "disk": info.entry.disk.to_string(),
            "peer_addr": info.entry.peer_addr,
            "client_addr": info.entry.client_addr,
        })
    };
    json!({
        "version": members.version,
        "members": members.members.iter().map(node).collect::<Vec<_>>(),
    })
}

pub(super) fn operation_json(operation: &MemberOperation, members: &Members) -> Value {
    let shard = |shard: &leasehold::admin::ShardProgress| {
        json!({
            "shard": shard.shard.0,
            "done": shard.done,
            "behind": shard.behind,
            "waits": shard.waits,
        })
    };
    let node = |node: NodeId| (node.0 != 0).then_some(node.0);
    json!({
        "operation": operation.operation,
        "phase": phase(operation.phase),
        "add": node(operation.add),
        "remove": node(operation.remove),
        "shards": members.progress.iter().map(shard).collect::<Vec<_>>(),
    })
}

/// Returns the member table and the operation under way as JSON.
pub(super) fn object(members: &Members) -> Value {
    let mut object = members_json(members);
    object["operation"] = members.operation.map_or(Value::Null, |it| operation_json(&it, members));
    object
}

/// Returns the leaders that were moved, and those that could not be, as JSON.
pub(super) fn spread_json(spread: &LeadersMoved) -> Value {
    let moved = |(shard, node): &(ShardId, NodeId)| json!({ "shard": shard.0, "to": node.0 });
    let failed = |(shard, node, error): &(ShardId, NodeId, Error)| {
        let mut object = error_json(error);
        (object["shard"], object["to"]) = (shard.0.into(), node.0.into());
        object
    };
    json!({
        "ok": spread.failed.is_empty(),
        "moved": spread.moved.iter().map(moved).collect::<Vec<_>>(),
        "failed": spread.failed.iter().map(failed).collect::<Vec<_>>(),
    })
}

async fn list(options: &Options, admin: &Admin) -> Result<ExitCode, CliError> {
    let members = admin.members().await?;
    if options.json {
        say(&object(&members).to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["NODE", "STANDING", "CLIENTS", "PEERS", "DISK"]);
    for info in &members.members {
        let entry = &info.entry;
        let address = |address: &str| match info.standing {
            Standing::Removed => "-".to_owned(),
            _ => address.to_owned(),
        };
        table.row([
            entry.node.to_string(),
            standing(info.standing).to_owned(),
            address(&entry.client_addr),
            address(&entry.peer_addr),
            entry.disk.to_string(),
        ]);
    }
    table.print()?;
    if let Some(operation) = &members.operation {
        say(&progress(operation, &members))?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn spread_leaders(options: &Options) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let spread = client.admin().spread_leaders().await?;
    let code = spread.failed.first().map_or(0, |(.., error)| code_of(error));
    if options.json {
        say(&spread_json(&spread).to_string())?;
        return Ok(ExitCode::from(code));
    }
    for (shard, node) in &spread.moved {
        say(&format!("shard {shard} is led by node {node} now"))?;
    }
    for (shard, node, error) in &spread.failed {
        say(&format!("shard {shard} was not moved to node {node}: {}", error.message()))?;
    }
    say(&format!("leaders moved: {}", spread.moved.len()))?;
    Ok(ExitCode::from(code))
}

#[cfg(test)]
mod tests {
    use leasehold::Error;
    use leasehold::error::ErrorCode;

    use super::*;

    #[test]
    fn leaders_that_did_not_move_are_told_with_those_that_did() {
        let away = Error::from(ErrorCode::UNREACHABLE);
        let mut spread = LeadersMoved::default();
        spread.moved.push((ShardId(1), NodeId(3)));
        spread.failed.push((ShardId(2), NodeId(4), away));
        let told = spread_json(&spread);
        assert_eq!((&told["ok"], &told["moved"]), (&json!(false), &json!([{"shard": 1, "to": 3}])));
        let failed = &told["failed"][0];
        assert_eq!((&failed["shard"], &failed["to"]), (&json!(2), &json!(4)));
        assert_eq!(failed["error"], "unreachable");
        assert_eq!(spread_json(&LeadersMoved::default())["ok"], true);
    }
}
