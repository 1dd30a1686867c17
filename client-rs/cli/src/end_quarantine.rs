//! `end-quarantine`.

use std::process::ExitCode;

use serde_json::json;

use super::confirm::Confirm;
use super::connect::connect_within;
use super::exit::CliError;
use super::options::Options;
use super::say;

#[derive(clap::Args, Debug)]
#[command(after_help = "Nodes that start on empty disks may have lost a cluster whose clients \
    still hold locks. Run this only if there was no such cluster; otherwise see `reopen`. It waits up to --timeout for the \
    nodes to start.")]
pub(super) struct Args {
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    args.confirm
        .ask("A lock that a client of an earlier cluster holds can get a second holder.")?;
    let wait = Some(options.timeout());
    let (client, _) = connect_within(options, options.config()?, wait, async |_| {}).await?;
    let was_waiting = client.admin().end_quarantine().await?;
    if options.json {
        say(&json!({ "ok": true, "ended": was_waiting }).to_string())?;
    } else if was_waiting {
        say("the cluster grants locks from now on")?;
    } else {
        say("the cluster grants locks already")?;
    }
    Ok(ExitCode::SUCCESS)
}
