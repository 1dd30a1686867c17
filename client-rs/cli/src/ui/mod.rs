//! `ui [PREFIX]`: a read-only web page, served on loopback with the caller's credentials.
//!
//! The files in `page` poll `api` through `http`. The cluster is read only while a page asks.

mod api;
mod http;
mod keys;

use std::io;
use std::net::Ipv4Addr;
use std::process::ExitCode;

use leasehold_input::show::hex;
use leasehold_protocol::shard::check_key_bound;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use self::api::Api;
use super::exit::CliError;
use super::options::Options;
use super::output::{announce, hint};
use super::signals::Signals;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// List only keys with this prefix; by default, all keys that this client may read
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Port on 127.0.0.1; by default, any free port
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let (mut signals, tasks) = (Signals::new()?, LocalSet::new());
    tokio::select! {
        ended = tasks.run_until(serve(options, args)) => ended?,
        _ = signals.next() => {}
    }
    Ok(ExitCode::SUCCESS)
}

async fn serve(options: &Options, Args { prefix, port }: Args) -> Result<(), CliError> {
    check_key_bound(prefix.as_bytes()).map_err(leasehold::Error::from)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(|error| CliError::Usage(format!("--port {port}: {error}")))?;
    let mut random = [0; 16];
    getrandom::fill(&mut random)
        .map_err(|error| CliError::Io(io::Error::other(error.to_string())))?;
    let secret = hex(&random);
    let url = format!("http://{}/{secret}/", listener.local_addr().map_err(CliError::Io)?);
    let api = Api::new(options.connect().await?, options.clone(), prefix);
    if options.json {
        announce(&json!({ "url": url }).to_string());
    } else {
        announce(&url);
        hint("Open the URL in a browser, and keep it private. Ctrl-C stops the page.");
    }
    http::serve(listener, secret, api).await;
    Ok(())
}
