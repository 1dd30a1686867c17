//! The errors of a node's start and run, each of which knows its exit code.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use leasehold_protocol::ids::NodeId;

use crate::config::ConfigError;
use crate::exit::Exit;
use crate::identity::{BirthError, DataDirError};

/// Why a node did not start, or stopped without being asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is in use, foreign or unusable.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The cluster could not be born, or is not the one that is configured.
    #[error(transparent)]
    Birth(#[from] BirthError),
    /// The node must start again under this id, with an empty data directory. Nothing is wrong.
    #[error("this node has no data of its cluster, and starts again as node {0}")]
    NewId(NodeId),
    /// The node must start again as it is. Nothing is wrong.
    #[error("this node starts again, to be rid of the access policy of another cluster")]
    NewPolicy,
    /// The node must start again without its shards.
    #[error("a later cluster has replaced this node's, so it no longer votes or serves")]
    Superseded,
    /// An address cannot be bound.
    #[error("{key} {address}: {source}{}", hint(source))]
    Listen {
        /// The configuration key of the address.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The limit of open files is too low.
    #[error(
        "the limit of open files is {limit}, and this node needs at least {needed}: raise it \
         (`ulimit -n`, systemd's LimitNOFILE)"
    )]
    OpenFiles {
        /// The current limit.
        limit: u64,
        /// The minimum, for the disk, peers and one client.
        needed: u64,
    },
    /// `io_uring` cannot be used; the text says why and how to enable it.
    #[error("io_uring is not available: {0}")]
    IoUring(String),
    /// The log or a snapshot cannot be read back; the text names file, offset and remedy.
    #[error("{0}")]
    Damaged(String),
    /// A write or a sync failed.
    #[error("storage failed: {0}")]
    Storage(String),
    /// A fault of the server.
    #[error("internal fault: {0}")]
    Internal(String),
}

fn hint(source: &io::Error) -> &'static str {
    if source.kind() == io::ErrorKind::AddrInUse { "; another process listens there" } else { "" }
}

impl NodeError {
    /// Returns whether the process should stop in order, and start again in place.
    pub const fn needs_restart(&self) -> bool {
        matches!(self, Self::NewId(_) | Self::NewPolicy | Self::Superseded)
    }

    /// Creates the error for a fault of the server.
    pub fn internal(what: impl Display) -> Self {
        Self::Internal(what.to_string())
    }

    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Config(_) | Self::OpenFiles { .. } => Exit::Usage,
            Self::DataDir(error) => error.exit(),
            Self::Birth(error) => error.exit(),
            Self::Listen { .. } => Exit::PortInUse,
            Self::IoUring(_) => Exit::IoUring,
            Self::Damaged(_) => Exit::DataDirUnusable,
            Self::Storage(_) => Exit::StorageFailed,
            Self::NewId(_) | Self::NewPolicy | Self::Superseded | Self::Internal(_) => {
                Exit::Internal
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_port_says_so() {
        let error = NodeError::Listen {
            key: "client-listen",
            address: "127.0.0.1:7400".parse().unwrap(),
            source: io::Error::from(io::ErrorKind::AddrInUse),
        };
        assert_eq!(error.exit(), Exit::PortInUse);
        let text = error.to_string();
        assert!(text.contains("client-listen 127.0.0.1:7400"), "{text}");
        assert!(text.contains("another process listens there"), "{text}");
    }
}
