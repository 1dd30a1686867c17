//! Writes, checks and keeps backups, for `leasehold backup` and for the server's periodic backups.
//!
//! A backup is written completely under a temporary name, read back and checked, and only then
//! given its final name. So the final name never refers to a partial backup, and no existing backup
//! is overwritten. The format is that of `docs/contributing/FORMATS.md#a-backup`.
//!
//! Each shard is frozen at a moment of its own, while commands continue. If a shard's leader changes meanwhile,
//! the whole backup starts again.

mod file;
mod folder;
mod object;
mod place;
mod series;
mod store;

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::pin::pin;

use futures_util::future::{Either, select};
use leasehold_core::backup::Unsound;
use leasehold_protocol::backup::{BackupHeader, BackupWriter};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, ShardId};
use leasehold_protocol::reply::{BackupReply, ErrorReply};
use leasehold_protocol::shard::KEY_HASH;

pub use leasehold_core::backup::{Contents, ShardContents};

use self::file::FileDraft;
pub use self::folder::Folder;
use self::object::{Object, ObjectDraft};
pub use self::place::Place;
pub use self::series::Series;

/// Maximum number of attempts at a backup that is interrupted by a change of a shard's leader.
const TRIES_MAX: u32 = 5;

/// Why a backup was not made, or cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The place or a setting is wrong, or the place is taken.
    #[error("{0}")]
    Usage(String),
    /// The cluster refused a request.
    #[error("{}: {}", .0.code, .0.message)]
    Cluster(ErrorReply),
    /// A file cannot be read or written.
    #[error("{0}")]
    Io(io::Error),
    /// The backup is damaged, or the store failed.
    #[error("{0}")]
    Failed(String),
    /// The caller has asked to stop.
    #[error("the backup was interrupted")]
    Stopped,
}

/// The cluster that is backed up.
#[allow(async_fn_in_trait, reason = "callers that need a future to be Send have a concrete source")]
pub trait Source {
    /// Returns the cluster's id and its number of shards.
    async fn cluster(&self) -> Result<(ClusterId, u32), Error>;
    /// Returns the part of the shard's state that follows `last`; without `last`, freezes the state
    /// and returns its first part.
    async fn part(&self, shard: ShardId, last: Option<&BackupReply>) -> Result<BackupReply, Error>;
    /// Reports a problem that does not affect the backup.
    fn warn(&self, text: &str);
}

/// A backup that is being written under a temporary name.
trait Draft {
    /// Starts writing, or discards what was written and starts again.
    async fn begin(&mut self) -> Result<(), Error>;
    /// Adds bytes.
    async fn put(&mut self, bytes: &[u8]) -> Result<(), Error>;
    /// Makes the backup durable after the last `put`.
    async fn end(&mut self) -> Result<(), Error>;
    /// Reads the backup back and checks it; errors name `place`.
    async fn check(&mut self, place: &Place) -> Result<Contents, Error>;
    /// Gives the backup its final name; fails if that name exists.
    async fn publish(&mut self) -> Result<(), Error>;
    /// Removes what exists under the temporary name.
    async fn discard(&mut self) -> Result<(), Error>;
}

/// Checks every byte of a backup.
pub async fn verify(place: &Place) -> Result<Contents, Error> {
    match place {
        Place::File(path) => file::verify(path, place).await,
        Place::Object(name) => Object::open(name)?.verify().await,
    }
}

/// Writes a backup of `source` to `place`, which must not exist. `wall_ms` is the present time in
/// Unix milliseconds. If `stop` ends first, the draft is removed, and the result is `Error::Stopped`.
pub async fn create(
    source: &impl Source,
    place: &Place,
    wall_ms: u64,
    stop: impl Future<Output = ()>,
) -> Result<Contents, Error> {
    let mut stop = pin!(stop);
    match place {
        Place::File(path) => create_with(source, FileDraft::new(path)?, place, wall_ms, stop).await,
        Place::Object(name) => {
            let draft = unless(&mut stop, ObjectDraft::new(Object::open(name)?)).await?;
            create_with(source, draft, place, wall_ms, stop).await
        }
    }
}

async fn create_with(
    source: &impl Source,
    mut draft: impl Draft,
    place: &Place,
    wall_ms: u64,
    stop: impl Future<Output = ()>,
) -> Result<Contents, Error> {
    let work = async {
        write_at_last(source, &mut draft, wall_ms).await?;
        publish(&mut draft, place).await
    };
    let published = unless(stop, work).await;
    if let Err(error) = draft.discard().await {
        source.warn(&error.to_string());
    }
    published
}

/// Copies an object to a file, and checks it. See `create` for `stop`.
pub async fn fetch(
    place: &Place,
    path: &Path,
    stop: impl Future<Output = ()>,
) -> Result<Contents, Error> {
    let Place::Object(name) = place else {
        return Err(Error::Usage(format!("{place} is not of the form s3://BUCKET/NAME")));
    };
    let object = Object::open(name)?;
    let mut draft = FileDraft::new(path)?;
    let work = async {
        draft.begin().await?;
        object.copy_to(&mut draft).await?;
        publish(&mut draft, place).await
    };
    let published = unless(stop, work).await;
    let discarded = draft.discard().await;
    published.and_then(|contents| discarded.map(|()| contents))
}

async fn unless<T>(
    stop: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match select(pin!(stop), pin!(work)).await {
        Either::Left(_) => Err(Error::Stopped),
        Either::Right((result, _)) => result,
    }
}

/// Publishes a draft that was written completely, if it is sound.
async fn publish(draft: &mut impl Draft, place: &Place) -> Result<Contents, Error> {
    draft.end().await?;
    let contents = draft.check(place).await?;
    draft.publish().await?;
    Ok(contents)
}

async fn write_at_last(
    source: &impl Source,
    draft: &mut impl Draft,
    wall_ms: u64,
) -> Result<(), Error> {
    let mut tries = 1;
    loop {
        draft.begin().await?;
        match write(source, draft, wall_ms).await {
            Err(Error::Cluster(reply))
                if reply.code == ErrorCode::BACKUP_GONE && tries < TRIES_MAX =>
            {
                tries += 1;
            }
            other => return other,
        }
    }
}

async fn write(source: &impl Source, draft: &mut impl Draft, wall_ms: u64) -> Result<(), Error> {
    let (cluster, shards) = source.cluster().await?;
    let header = BackupHeader { cluster, wall_ms, shards, key_hash: KEY_HASH };
    let (mut writer, first) = BackupWriter::new(&header);
    draft.put(&first).await?;
    for shard in (0..shards).map(ShardId) {
        let mut reply = source.part(shard, None).await?;
        draft.put(&writer.shard(&reply.about)).await?;
        draft.put(&writer.piece(&reply.bytes)).await?;
        while !reply.last {
            reply = source.part(shard, Some(&reply)).await?;
            draft.put(&writer.piece(&reply.bytes)).await?;
        }
        draft.put(&writer.shard_end()).await?;
    }
    draft.put(&writer.finish()).await
}

/// Adds the backup's name to the error that it is not sound.
fn unsound(name: &impl Display) -> impl Fn(Unsound) -> Error {
    move |error| Error::Failed(format!("{name}: {error}"))
}

/// Adds the file's name to an I/O error.
fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        let text = format!("{}: {error}", path.display());
        Error::Io(io::Error::new(error.kind(), text))
    }
}
