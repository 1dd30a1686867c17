//! What a core needs from the machine that it runs on, beyond its `Env`. `linux` provides it in
//! production, and the simulator has its own.

use std::fmt::Display;
use std::rc::Rc;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::ShardId;

use super::Running;
use crate::access::Remote;
use crate::env::{Env, Net};
use crate::error::NodeError;
use crate::exit::Exit;
use crate::identity::{FileError, Heritage, Loaded, Promise, RestoredLimits};
use crate::raft::ApplySink;

/// Both halves of a stream.
pub type Stream<E> = (<<E as Env>::Net as Net>::Reader, <<E as Env>::Net as Net>::Writer);

/// A client's connection after the transport's handshake.
pub struct Accepted<E: Env> {
    /// The connection.
    pub stream: Stream<E>,
    /// Its other end.
    pub remote: Remote,
    /// Why the transport's rules refuse this client, if they do.
    pub refusal: Option<ErrorCode>,
}

/// The disks of one core. Each may have its own thread, so that the log never waits for the sync of
/// a snapshot.
pub struct Disks<E: Env> {
    /// For the log.
    pub log: E::Disk,
    /// For snapshots, in the same directory.
    pub snapshots: E::Disk,
    /// Whether a log was begun in the directory, and so must be there.
    pub has_log: bool,
}

/// The machine, as one core sees it.
#[allow(async_fn_in_trait, reason = "one thread per core: no future here is ever Send")]
pub trait Host: Sized + 'static {
    /// The core's environment.
    type Env: Env;
    /// An accepted connection that belongs to no core yet.
    type Socket: 'static;
    /// The data directory.
    type Directory: Directory;

    /// Returns the clock.
    fn clock(&self) -> <Self::Env as Env>::Clock;
    /// Returns the network.
    fn net(&self) -> <Self::Env as Env>::Net;
    /// Opens this core's part of the data directory.
    fn open_disks(&self) -> Result<Disks<Self::Env>, NodeError>;
    /// Returns the error for a log that was begun and is gone.
    fn log_missing(&self) -> NodeError;
    /// Records durably that this core's log exists.
    fn mark_log_begun(&self) -> Result<(), FileError>;
    /// Moves a connection of the client port to this core; `None` if its handshake fails.
    async fn accept_client(&self, socket: Self::Socket) -> Option<Accepted<Self::Env>>;
    /// Moves a connection of the peer port to this core.
    fn adopt_peer(&self, socket: Self::Socket) -> Stream<Self::Env>;
    /// Ends the process at once. If this returns, the caller does nothing more.
    fn exit(&self, exit: Exit, why: &dyn Display);

    /// Returns who else hears what a shard applies, before the shard itself does.
    fn observer(&self, _shard: ShardId) -> Option<Rc<dyn ApplySink>> {
        None
    }

    /// Reports that this core's shards run.
    fn started(&self, _running: &Running<Self>) {}
}

/// The part of a data directory that says to which cluster the node belongs.
#[allow(async_fn_in_trait, reason = "one thread per core: no future here is ever Send")]
pub trait Directory: 'static {
    /// Returns the promise with which the node has started.
    fn promise(&self) -> Option<Promise>;
    /// Replaces the promise durably. After an error the node must stop.
    fn save(&self, promise: &Promise) -> Result<(), FileError>;
    /// Returns the heritage with which the node has started.
    fn heritage(&self) -> Loaded;
    /// Replaces the heritage durably, without blocking the core.
    async fn keep(&self, heritage: Heritage) -> Result<(), FileError>;
    /// Returns the limits that a restore has left, if any.
    fn restored_limits(&self) -> Result<Option<RestoredLimits>, FileError> {
        Ok(None)
    }
    /// Deletes them.
    fn forget_restored_limits(&self) -> Result<(), FileError> {
        Ok(())
    }
    /// Returns whether an operator has lately run `leaseholdd bootstrap`.
    fn has_consent(&self) -> bool;
    /// Forgets that.
    fn withdraw_consent(&self) -> Result<(), FileError>;
    /// Records durably that a later cluster has replaced the one of this directory.
    fn mark_superseded(&self) -> Result<(), FileError>;
    /// Returns whether that was recorded.
    fn is_superseded(&self) -> Result<bool, FileError>;
    /// Records durably that the node was removed from its cluster.
    fn mark_removed(&self) -> Result<(), FileError>;
    /// Records durably that the directory is an old image.
    fn mark_rolled_back(&self) -> Result<(), FileError>;
}
