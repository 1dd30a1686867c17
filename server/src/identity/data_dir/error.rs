//! Why a data directory cannot be used.

use std::path::PathBuf;

use leasehold_protocol::ids::NodeId;

use crate::exit::Exit;
use crate::identity::FileError;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process uses it.
    #[error("data directory {} is in use by {}", path.display(), holder(*.pid))]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process's id, if it left one.
        pid: Option<u32>,
    },
    /// Another process uses `keep-dir`.
    #[error(
        "keep-dir {} is in use by a running node; to try a restore, choose another --keep-dir too",
        path.display()
    )]
    KeepDirInUse {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to another cluster or node, or has another number of cores.
    #[error(
        "data directory {} belongs to {what} {stored}, but {what} {configured} is configured",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// What differs.
        what: &'static str,
        /// The value in the directory.
        stored: String,
        /// The configured value.
        configured: String,
    },
    /// The node was removed from its cluster.
    #[error(
        "data directory {} belongs to node {node}, which was removed from its cluster; wipe it and \
         add the node under a new id. With rejoin, wiping is enough unless an operator has removed it",
        path.display()
    )]
    Removed {
        /// The directory.
        path: PathBuf,
        /// The node.
        node: NodeId,
    },
    /// The directory's cluster has been replaced.
    #[error(
        "data directory {} belongs to an earlier cluster than keep-dir, so its fencing tokens are too \
         low; empty it. Was a volume missing at an earlier start?",
        path.display()
    )]
    Superseded {
        /// The directory.
        path: PathBuf,
    },
    /// A directory that must be empty is not.
    #[error(
        "data directory {} is not empty ({what} is in it); a cluster is restored into a new one",
        path.display()
    )]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// The first file found in it.
        what: String,
    },
    /// A directory shows no sign of use, but a used one is needed.
    #[error(
        "{} lacks the file `{lacks}`, which every member of a cluster has; name the node's data-dir, \
         which may be a subdirectory such as `data`, or a complete copy of it",
        path.display()
    )]
    NeverUsed {
        /// The directory.
        path: PathBuf,
        /// The name of the missing file.
        lacks: &'static str,
    },
    /// The log of a core is missing.
    #[error(
        "{} has no log, though this node has written one: bring the directory back as it was (is \
         its file system mounted?). If it is lost, move the whole data directory away and add the \
         node under a new id; a cluster without a quorum is restored from a backup",
        path.display()
    )]
    LogMissing {
        /// The core's directory.
        path: PathBuf,
    },
    /// A file cannot be read or written, or is damaged.
    #[error(transparent)]
    File(#[from] FileError),
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

impl DataDirError {
    /// Returns the process's exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::InUse { .. } | Self::KeepDirInUse { .. } => Exit::DataDirInUse,
            Self::Foreign { .. } | Self::Superseded { .. } | Self::NotEmpty { .. } => {
                Exit::DataDirForeign
            }
            Self::Removed { .. } => Exit::NodeRemoved,
            Self::NeverUsed { .. } | Self::LogMissing { .. } | Self::File(_) => {
                Exit::DataDirUnusable
            }
        }
    }
}
