//! `leasehold-grpc`: serves `leasehold.proto` through the client library
//! (docs/operate/install.md#run-the-grpc-gateway).
//!
//! Invariant: a granted lock belongs to its caller. Nothing here renews or releases it unasked, so
//! the end of this process changes no lock.
//!
//! Each grant has its own lease, and its handle contains that lease's secret (`Detached` in the library). So a
//! lock outlives the gateway and expires with its caller, and nodes need no change. Whoever has a handle and
//! any identity can renew and release its lock. A lock that lived as long as a stream would end with its
//! gateway. With gRPC inside the nodes, HTTP/2 would compete with Raft for their cores.
//!
//! One thread serves all calls. Under load it takes less than a third of the processor time, and the caller's
//! gRPC library and the nodes take the rest. Two threads, another allocator and larger batches gained nothing,
//! and smaller batches lost up to 7 %.
#![forbid(unsafe_code)]

mod admission;
mod caller;
mod framing;
mod messages;
mod options;
mod pool;
mod repeats;
mod server;
mod service;
mod status;
mod streams;
mod tls;
mod transport;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{Arg, CommandFactory as _, FromArgMatches as _};
use leasehold_input::show::printable;
use tokio::net::TcpListener;

use crate::options::Options;
use crate::pool::Pool;
use crate::server::Server;
use crate::tls::Tls;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for settings that cannot be used, as for a node.
const WRONG_SETTINGS: u8 = 2;

/// One thread sends the replies that are ready together. With several, most take a system call each.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let matches = Options::command().mut_args(without_empty_variable).get_matches();
    let options = Options::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    leasehold_log::install();
    tracing_subscriber::fmt().with_writer(|| &*leasehold_log::STDERR).with_target(false).init();
    let Err((code, why)) = run(options).await else { return ExitCode::SUCCESS };
    leasehold_log::line(format_args!("leasehold-grpc: {}", printable(&why)));
    code.into()
}

/// Lets an empty variable count as unset, as the libraries do.
fn without_empty_variable(arg: Arg) -> Arg {
    let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { arg.env(None) } else { arg }
}

async fn run(options: Options) -> Result<(), (u8, String)> {
    let wrong = |why| (WRONG_SETTINGS, why);
    let cannot_listen = |error| format!("cannot listen on {}: {error}", options.listen);
    let address =
        options.address().map_err(|error| wrong(cannot_listen(error) + "; expected HOST:PORT"))?;
    let anonymous = options.anonymous(address).map_err(wrong)?;
    let tls = options.tls_cert.clone().zip(options.tls_key.clone());
    let tls = tls.map(|(cert, key)| Tls::open(cert, key)).transpose().map_err(wrong)?;
    let config = options.config().map_err(|error| wrong(error.message().to_owned()))?;
    let listener = TcpListener::bind(address).await.map_err(|error| (1, cannot_listen(error)))?;
    let pool = Arc::new(Pool::new(config, options.limits, anonymous));
    let server = Server::new(listener, tls, pool).await;
    server.run().await.map_err(|error| (1, error.to_string()))
}
