//! Which clients send how many requests.
//!
//! Each node counts the requests of its own connections. The node that is asked adds up the counts of all.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::AddAssign;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeId;
use crate::packed::Packed;

/// Tells a node what to call the client of this connection. It is not answered.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LabelRequest {
    /// At most `LABEL_LEN_MAX` bytes.
    #[rkyv(with = Packed)]
    pub label: String,
}

/// Asks for the busiest clients.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadRequest {
    /// Only the clients of this identity; empty for all. Unless the sender is an administrator, the node puts
    /// the sender's identity here.
    #[rkyv(with = Packed)]
    pub identity: String,
}

/// The busiest clients of the last seconds.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReply {
    /// At most `CLIENTS_LISTED_MAX`, the busiest first.
    #[rkyv(with = Packed)]
    pub clients: Vec<ClientLoad>,
    /// The sum of the clients that are not listed. Zero if only one identity was asked for.
    pub others: Requests,
    /// The nodes that have not answered, and whose clients are missing.
    #[rkyv(with = Packed)]
    pub unanswered: Vec<NodeId>,
    /// Always empty. It keeps the layout.
    #[rkyv(with = Packed)]
    pub too_old: Vec<NodeId>,
}

/// The connections that have the same identity and label.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ClientLoad {
    /// Empty if the nodes have no permissions.
    #[rkyv(with = Packed)]
    pub identity: String,
    /// What the client calls itself, or else its IP address. If its connection has ended, `*` replaces the
    /// process id, so that short-lived processes add up.
    #[rkyv(with = Packed)]
    pub label: String,
    /// Its requests per second, rounded up.
    pub per_second: Requests,
}

/// Numbers of requests.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// Of every kind, except pings.
    #[rkyv(with = Packed)]
    pub all: u64,
    /// Those that read keys, sessions or the history, or open a watch.
    #[rkyv(with = Packed)]
    pub reads: u64,
    /// Those that got an error or a refusal, such as `held`.
    #[rkyv(with = Packed)]
    pub refused: u64,
}

impl AddAssign for Requests {
    fn add_assign(&mut self, other: Self) {
        self.all = self.all.saturating_add(other.all);
        self.reads = self.reads.saturating_add(other.reads);
        self.refused = self.refused.saturating_add(other.refused);
    }
}
