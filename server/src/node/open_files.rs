//! Divides the process's open files between the node itself and its clients.
//!
//! Without a free file descriptor a node can neither start the next segment of its log nor reach a
//! peer, and has to stop. So clients get only what the disk and the peers do not need; further
//! clients are refused.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;
use crate::error::NodeError;
use crate::net::ConnectionLimits;

/// Reserved for the process: its files, operators, and peers during their handshake.
const RESERVE: u64 = 256;
/// Reserved for each core: its rings, log and snapshots, and peer connections in both directions.
const RESERVE_PER_CORE: u64 = 96;
/// The sockets for connections without a slot, on all cores together: one for every `SLOTS_PER_SPARE` slots,
/// because more clients then try at the same time, and at least `SPARE_MIN`.
const SLOTS_PER_SPARE: usize = 16;
const SPARE_MIN: usize = 64;
/// With fewer, an administrator and a crowd could not be told apart by their numbers.
const SPARE_PER_CORE_MIN: usize = 8;
/// How many connections to the peer port can be in their handshake at the same time, including those
/// that core 0 has not accepted yet. More are closed; a peer tries again.
const HANDSHAKES_MAX: usize = 128;

/// Raises the limit of open files as far as needed and allowed. Returns how many client connections
/// fit, at most the configured number.
pub(crate) fn client_connections_max(config: &Config) -> Result<usize, NodeError> {
    let configured = config.process.client_connections_max;
    let limit = raise_limit(files_for(config, configured));
    let Some(room) = (1..=configured).rfind(|slots| files_for(config, *slots) <= limit) else {
        return Err(NodeError::OpenFiles { limit, needed: files_for(config, 1) });
    };
    if room < configured {
        tracing::warn!(
            "client-connections-max is {configured}, but the limit of {limit} open files leaves room \
             for {room}: raise the limit (`ulimit -n`, systemd's LimitNOFILE), or lower \
             client-connections-max"
        );
    }
    Ok(room)
}

/// Has the kernel make room for all files now, so that no core waits for that while it serves.
pub(super) fn prepare_for(config: &Config, client_connections: usize) {
    leasehold_dial::reserve_descriptors(files_for(config, client_connections) as usize);
}

/// Returns how many files a node with this many slots can have open.
fn files_for(config: &Config, slots: usize) -> u64 {
    let cores = config.process.cores;
    RESERVE + RESERVE_PER_CORE * u64::from(cores) + client_sockets(slots, cores as usize) as u64
}

/// Returns how many client sockets a node with this many slots can have open.
fn client_sockets(slots: usize, cores: usize) -> usize {
    let ConnectionLimits { served, reserve, .. } = limits_of_core(slots, cores, 0);
    // A core makes room only for a socket that has reached it, so the cores must never have all of them.
    let on_their_way = reserve / 4;
    cores * (served + reserve + on_their_way)
}

/// Returns one core's share.
pub(super) fn limits_of_core(
    connections_max: usize,
    cores: usize,
    buffers: u64,
) -> ConnectionLimits {
    let spare = (connections_max / SLOTS_PER_SPARE).max(SPARE_MIN);
    ConnectionLimits {
        served: connections_max.div_ceil(cores),
        reserve: (spare / cores).max(SPARE_PER_CORE_MIN),
        buffers: buffers as usize,
    }
}

/// Raises the soft limit if possible. Returns the limit now in force.
fn raise_limit(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.unwrap_or(u64::MAX);
    let raised = maximum.map_or(wanted, |maximum| wanted.min(maximum));
    if raised <= current {
        return current;
    }
    let limit = Rlimit { current: Some(raised), maximum };
    if setrlimit(Resource::Nofile, limit).is_ok() { raised } else { current }
}

/// Limits the number of client sockets, or of connections to the
/// peer port that are not proved yet.
pub(super) struct Places {
    taken: Arc<()>,
    max: usize,
}

/// One socket's place, freed when dropped.
#[derive(Debug)]
pub(super) struct Place(#[expect(dead_code, reason = "it is counted")] Arc<()>);

impl Places {
    /// For the client sockets of a node with this many slots.
    pub(super) fn for_clients(slots: usize, cores: usize) -> Self {
        Self { taken: Arc::default(), max: client_sockets(slots, cores) }
    }

    /// For connections to the peer port until their handshake is over.
    pub(super) fn for_handshakes() -> Self {
        Self { taken: Arc::default(), max: HANDSHAKES_MAX }
    }

    /// Takes a place; `None` if all are taken. Must be called by one thread only.
    pub(super) fn take(&self) -> Option<Place> {
        // `taken` itself is one of the references.
        (Arc::strong_count(&self.taken) <= self.max).then(|| Place(Arc::clone(&self.taken)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_free_again_when_its_socket_is_closed() {
        let places = Places::for_handshakes();
        let mut taken: Vec<Place> = (0..HANDSHAKES_MAX).map(|_| places.take().unwrap()).collect();
        assert!(places.take().is_none());
        taken.pop();
        assert!(places.take().is_some());
    }
}
