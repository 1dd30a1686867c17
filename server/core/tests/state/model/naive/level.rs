//! The switch from `Level::V1` to `Level::V2`, and the range of TTLs at each level.

use leasehold_protocol::command::{Command, Level};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::Token;
use leasehold_protocol::outcome::Outcome;

use super::{Applied, Model, Run, refuse};

/// The drawn keys in the order of their hashes, in which an upgrade serves their queues. The order
/// decides who gets which token, so replicas with another order would diverge.
const KEYS_BY_HASH: [&[u8]; 4] = [b"b", b"a", b"b-pool", b"b/1"];

impl Model {
    pub(crate) fn level(&self) -> Level {
        if self.is_upgraded { Level::V2 } else { Level::V1 }
    }

    pub(super) fn raise_level(&mut self, run: &mut Run, to: Level) -> Applied {
        if to <= self.level() {
            return refuse(ErrorCode::ALREADY_BEGUN);
        }
        self.is_upgraded = true;
        // The present waiters for several keys may be dormant now, which lets others pass.
        let mut keys = Vec::new();
        for (key, entry) in &self.keys {
            if entry.queue.iter().any(|waiter| waiter.all.len() > 1) {
                keys.push(key.clone());
            }
        }
        keys.sort_by_key(|key| {
            KEYS_BY_HASH.iter().position(|known| known == key).expect("a key of `KEYS_BY_HASH`")
        });
        self.serve(run, keys);
        Ok(Outcome::Changed { token: Token(0), revision: run.revision })
    }

    /// Refuses a command that asks for a lease with a TTL outside this level's range.
    pub(super) fn check_ttl(&self, command: &Command) -> Result<(), (ErrorCode, Token)> {
        let ttl_ms = match command {
            Command::Open { ttl_ms, .. } => *ttl_ms,
            Command::Acquire { own: Some(own), .. }
            | Command::AcquireAll { own: Some(own), .. } => own.ttl_ms,
            _ => return Ok(()),
        };
        let ttl_ms_min = if self.is_upgraded { 250 } else { 1_000 };
        let is_in_range = (ttl_ms_min..=600_000).contains(&ttl_ms);
        if is_in_range { Ok(()) } else { refuse(ErrorCode::TTL_OUT_OF_RANGE) }
    }
}
