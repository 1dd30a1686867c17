//! `backup create PLACE`, `backup verify PLACE`, `backup fetch s3://BUCKET/NAME FILE`.

use std::ffi::OsString;
use std::future::pending;
use std::path::PathBuf;
use std::process::ExitCode;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use leasehold::Client;
use leasehold::ids::{ClusterId, ShardId};
use leasehold_backup::{Contents, Error, Place, ShardContents, Source};
use leasehold_protocol::reply::{BackupReply, ErrorReply};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::exit::{CliError, FAILED};
use super::options::Options;
use super::say;
use super::signals::{Signals, die_of, ended_by};
use super::times::{utc, wall_ms};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Write a backup of the running cluster; it holds a consistent snapshot of each shard
    Create(PlaceArg),
    /// Check every byte of a backup and show its contents
    Verify(PlaceArg),
    /// Download a backup from an object store and verify it, ready for a restore
    Fetch(FetchArgs),
}

#[derive(clap::Args, Debug)]
struct PlaceArg {
    /// Backup: a file, or an object in an S3-compatible store
    #[arg(value_name = "FILE | s3://BUCKET/NAME")]
    place: OsString,
}

#[derive(clap::Args, Debug)]
struct FetchArgs {
    /// Backup in the store
    #[arg(value_name = "s3://BUCKET/NAME")]
    object: OsString,
    /// File to create
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    match args.verb {
        Verb::Create(PlaceArg { place }) => {
            let (place, client) = (Place::parse(&place)?, options.connect().await?);
            let (source, wall_ms) = (Online(&client), wall_ms().map_err(CliError::Io)?);
            let mut stop = Stop::new()?;
            let created =
                stop.run(|stop| leasehold_backup::create(&source, &place, wall_ms, stop)).await;
            stop.or(|| tell(options, "written", &place, &created?))
        }
        Verb::Verify(PlaceArg { place }) => {
            let place = Place::parse(&place)?;
            let contents = leasehold_backup::verify(&place).await?;
            tell(options, "sound", &place, &contents)
        }
        Verb::Fetch(FetchArgs { object, file }) => {
            let (place, mut stop) = (Place::parse(&object)?, Stop::new()?);
            let fetched = stop.run(|stop| leasehold_backup::fetch(&place, &file, stop)).await;
            stop.or(|| tell(options, "fetched", &place, &fetched?))
        }
    }
}

/// Holds an ending signal back until the draft is removed.
struct Stop {
    signals: Signals,
    caught: Option<Signal>,
}

impl Stop {
    fn new() -> Result<Self, CliError> {
        Ok(Self { signals: Signals::new()?, caught: None })
    }

    /// Runs work that removes its draft when it is stopped. A second signal does not wait for that.
    async fn run<F: Future<Output = Result<Contents, Error>>>(
        &mut self,
        work: impl FnOnce(LocalBoxFuture<'static, ()>) -> F,
    ) -> Result<Contents, Error> {
        let (stop, is_stopped) = oneshot::channel::<()>();
        let signals = async {
            self.caught = Some(self.signals.next().await);
            drop(stop);
            self.signals.next().await;
        };
        tokio::select! {
            result = work(is_stopped.map(drop).boxed_local()) => result,
            () = signals => Err(Error::Stopped),
        }
    }

    /// Dies of the signal if one has come, or else goes on.
    fn or(self, go_on: impl FnOnce() -> Result<ExitCode, CliError>) -> Result<ExitCode, CliError> {
        let Some(signal) = self.caught else { return go_on() };
        leasehold_log::flush();
        die_of(signal);
        Ok(ended_by(signal))
    }
}

/// Runs `backup_create` of `pipe`.
pub(super) async fn create_object(client: &Client, place: &str) -> Result<Value, CliError> {
    let (place, wall_ms) = (Place::parse(place.as_ref())?, wall_ms().map_err(CliError::Io)?);
    Ok(object(&leasehold_backup::create(&Online(client), &place, wall_ms, pending()).await?))
}

/// Runs `backup_verify` of `pipe`.
pub(super) async fn verify_object(place: &str) -> Result<Value, CliError> {
    let place = Place::parse(place.as_ref())?;
    Ok(object(&leasehold_backup::verify(&place).await?))
}

/// A cluster that a client is connected to.
struct Online<'a>(&'a Client);

impl Source for Online<'_> {
    async fn cluster(&self) -> Result<(ClusterId, u32), Error> {
        let status = self.0.admin().status().await.map_err(refused)?;
        Ok((status.cluster, status.shards))
    }

    async fn part(&self, shard: ShardId, last: Option<&BackupReply>) -> Result<BackupReply, Error> {
        let admin = self.0.admin();
        let part = match last {
            Some(last) => admin.continue_backup(last).await,
            None => admin.begin_backup(shard).await,
        };
        part.map_err(refused)
    }

    fn warn(&self, text: &str) {
        super::hint(&format!("leasehold: {text}"));
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn refused(error: leasehold::Error) -> Error {
    Error::Cluster(ErrorReply::new(error.code(), error.message()))
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match error {
            Error::Usage(text) => Self::Usage(text),
            Error::Cluster(reply) => leasehold::Error::new(reply.code, reply.message).into(),
            Error::Io(error) => Self::Io(error),
            Error::Failed(_) | Error::Stopped => {
                Self::Command { code: FAILED, text: error.to_string() }
            }
        }
    }
}

/// Returns a backup's contents as JSON.
fn object(Contents { header, shards, policy, .. }: &Contents) -> Value {
    let shard = |shard: &ShardContents| {
        json!({
            "shard": shard.about.shard.0,
            "revision": shard.about.revision.0,
            "last_token": shard.about.last_token.0,
            "leases": shard.about.leases,
            "holds": shard.holds,
            "waiters": shard.waiters,
        })
    };
    json!({
        "ok": true,
        "cluster_id": header.cluster.to_string(),
        "wall_ms": header.wall_ms,
        "policy_edition": policy.as_ref().map(|policy| policy.edition),
        "shards": shards.iter().map(shard).collect::<Vec<_>>(),
    })
}

fn tell(
    options: &Options,
    what: &str,
    place: &Place,
    contents: &Contents,
) -> Result<ExitCode, CliError> {
    let Contents { header, shards, policy, .. } = contents;
    if options.json {
        say(&object(contents).to_string())?;
        return Ok(ExitCode::SUCCESS);
    }
    let (cluster, count, wall_ms) = (header.cluster, header.shards, header.wall_ms);
    say(&format!("{place}: {what}; cluster {cluster}, shards: {count}, started {}", utc(wall_ms)))?;
    if let Some(policy) = policy {
        say(&format!("  access policy: edition {}", policy.edition))?;
    }
    for shard in shards {
        let (about, holds, waiters) = (&shard.about, shard.holds, shard.waiters);
        say(&format!(
            "  shard {}: revision {}, last token {}, leases: {}, holds: {holds}, waiters: {waiters}",
            about.shard, about.revision, about.last_token, about.leases
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}
