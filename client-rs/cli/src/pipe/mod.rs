//! `pipe`: one session over standard input and output, for scripts and for languages without a
//! binding. A JSON object a line in each direction.
//!
//! The pipe's requests, replies, news and limits are described in `docs/reference/pipe.md`. Each
//! request has an `id` and gets one reply with that `id` as soon as the result is known; a waiting
//! acquire delays no other reply. A line without an `id` is news. At the end of input, waiting
//! acquires are cancelled, all other requests are answered, and all holds are abandoned. The exit
//! code is then 0. No other end frees a lock, because the caller may still be working.
//!
//! Invariants: an operation's fields are read strictly; a hold's loss is told once; what is open or
//! kept is bounded, and what goes beyond is answered and changes nothing.

mod ask;
mod lines;
mod members;
mod news;
mod request;
mod serve;

use std::process::ExitCode;
use std::time::Duration;

use super::exit::CliError;
use super::options::{Options, ttl};
use super::signals::{Signals, ended_by};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// TTL of the session, 1s to 10m; from 250ms with fast failover
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = ttl)]
    ttl: Duration,
    /// Label that identifies the session in listings
    #[arg(long)]
    label: Option<String>,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let mut signals = Signals::new()?;
    let client = tokio::select! {
        connected = options.connect() => connected?,
        signal = signals.next() => return Ok(ended_by(signal)),
    };
    let mut session = client.session_builder().ttl(args.ttl);
    if let Some(label) = args.label {
        session = session.label(label);
    }
    let session = session.open()?;
    let ended = serve::run(client, session, args.ttl, options, &mut signals).await?;
    Ok(ended.map_or(ExitCode::SUCCESS, ended_by))
}
