//! `sessions`.

use std::process::ExitCode;
use std::time::Duration;

use leasehold::ids::{LeaseId, ShardId};

use super::exit::CliError;
use super::options::Options;
use super::output::Table;
use super::times::brief;
use super::{hint, json, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Maximum number of leases
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue a listing in this shard
    #[arg(long, value_name = "N", default_value_t = 0)]
    shard: u32,
    /// Continue a listing after this lease
    #[arg(long, value_name = "LEASE", default_value_t = 0)]
    after: u64,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let (shard, after) = (ShardId(args.shard), LeaseId(args.after));
    let page = client.admin().sessions().after(shard, after).limit(args.limit as usize).await?;
    let found = page.sessions;
    if let (true, Some((shard, last))) = (page.more, found.last()) {
        hint(&format!("more follow: --shard {shard} --after {}", last.lease));
    }
    if options.json {
        let list = found.iter().map(|(shard, session)| json::session(*shard, session));
        say(&list.collect::<serde_json::Value>().to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["CLIENT", "HOLDS", "WAITS", "TTL", "LEFT", "SHARD", "LEASE"]);
    for (shard, session) in &found {
        let time = |ms: u32| brief(Duration::from_millis(ms.into()));
        table.row([
            session.label.clone(),
            session.holds.to_string(),
            session.waits.to_string(),
            time(session.ttl_ms),
            session.remaining_ms.map_or_else(|| "?".to_owned(), time),
            shard.to_string(),
            session.lease.to_string(),
        ]);
    }
    table.print()?;
    Ok(ExitCode::SUCCESS)
}
