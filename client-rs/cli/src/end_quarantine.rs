//! `end-quarantine`.

use std::process::ExitCode;

use leasehold::Error;
use leasehold::admin::Closure;
use leasehold::error::ErrorCode;
use leasehold_input::unopened::Note;
use leasehold_protocol::ids::ClusterId;
use serde_json::json;

use super::confirm::Confirm;
use super::connect::connect_within;
use super::exit::{CliError, REFUSED};
use super::options::Options;
use super::reopen::quarantine;
use super::say;

#[derive(clap::Args, Debug)]
#[command(after_help = "Nodes that start on empty disks may have lost a cluster whose clients \
    still hold locks. Run this by hand, and only if there was no such cluster; otherwise see `reopen`. A script \
    runs `leaseholdd open` instead. It waits up to --timeout for the nodes to start.")]
pub(super) struct Args {
    /// The id of the closed cluster, which `status` shows; without it, nothing is opened
    #[arg(value_name = "CLUSTER_ID")]
    id: Option<String>,
    /// Only print the cluster's state as JSON; used by `leaseholdd open`
    #[arg(long, hide = true)]
    look: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let wait = Some(options.timeout());
    let (client, _) = connect_within(options, options.config()?, wait, async |_| {}).await?;
    let (cluster, quarantine) = (client.cluster_id(), quarantine(&client, options).await?);
    let id = cluster.to_string();
    let may_be_new = quarantine.closure == Some(Closure::Empty);
    if args.look {
        say(&json!({ "cluster_id": id, "quarantine_ms": quarantine.wait_ms, "may_be_new": may_be_new }).to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    // The nodes refuse without the id, and say what to do.
    let is_named = args.id.is_some_and(|named| named.eq_ignore_ascii_case(&id));
    if is_named && may_be_new {
        args.confirm
            .ask("A lock that a client of an earlier cluster holds can get a second holder.")?;
    }
    // Or a later `leaseholdd open` would take the cluster after a loss for the first one. It opens nothing with a
    // note that cannot be written, so a failure here needs no report.
    let note = options.tls.directory().map(Note::in_directory);
    let _ = note.as_ref().map(|note| note.bind(&id));
    let named = if is_named { cluster } else { ClusterId::UNKNOWN };
    let is_waiting = quarantine.wait_ms > 0;
    let was_waiting = is_waiting && client.admin().end_quarantine(named).await.map_err(explain)?;
    let _ = note.as_ref().map(Note::spend);
    if options.json {
        say(&json!({ "ok": true, "ended": was_waiting }).to_string())?;
    } else if was_waiting {
        say("the cluster grants locks from now on")?;
    } else {
        say("the cluster grants locks already")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn explain(error: Error) -> CliError {
    if error.code() != ErrorCode::MALFORMED {
        return error.into();
    }
    let text = "a node runs a release before 0.12.0: upgrade it. After a loss of data, run `reopen` instead";
    CliError::Command { code: REFUSED, text: text.to_owned() }
}
