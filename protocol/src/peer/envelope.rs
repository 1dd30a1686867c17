//! The frame kind that carries every new message between nodes, and the capabilities that say which
//! of those messages a peer understands.
//!
//! The body of an `ENVELOPE` is a little-endian 16-bit subkind, followed by the message. The reply
//! is the answer alone. A node answers an unknown subkind with `unknown_kind`.
//!
//! The connecting side's first request is `CAPABILITIES`. It does not wait for the answer, which
//! precedes all other answers. A peer that lacks a capability of the last release is refused.
//! Capabilities hold for one connection only, because the next one may reach a node that was rolled back.
//!
//! To add a message, give it a subkind and a capability, and send it only on connections that have
//! the capability. Neither number is ever reused.

use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

use crate::codec::{self, Body};
use crate::packed::Packed;

/// The subkind of the sender's `Capabilities`, which are answered by the receiver's.
pub const CAPABILITIES: u16 = 0;
/// The subkind of a follower's question for the remaining times of shortened leases and lock-delays.
pub const DEADLINES: u16 = 1;
/// The subkind of the question for a node's place among those that want to write a large snapshot.
pub const SNAPSHOT_PLACE: u16 = 2;
/// The subkind of the question whether certain voters could commit if the receiver led them.
pub const CANVASS: u16 = 3;
/// The subkind of the request to make a waiting client send its acquire again.
pub const ROLL_CALL: u16 = 4;
/// The subkind of the question for the receiver's `WallClock`. It carries the sender's.
pub const CLOCK: u16 = 5;

/// A node's time of day, in Unix milliseconds.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallClock(#[rkyv(with = Packed)] pub u64);

/// What a node can do, as a set of bits. A reader ignores the bits that it does not know.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities(#[rkyv(with = Packed)] pub u64);

impl Capabilities {
    /// The node can read an access policy of format 1, and the log and state that contain one.
    pub const POLICY: Self = Self(1);
    /// The node answers `DEADLINES`.
    pub const DEADLINES: Self = Self(2);
    /// The node answers `SNAPSHOT_PLACE`.
    pub const SNAPSHOT_PLACE: Self = Self(4);
    /// The node answers `CANVASS`.
    pub const CANVASS: Self = Self(8);
    /// The node can apply `MemberCommand::Forget`.
    pub const FORGET: Self = Self(16);
    /// The node can apply the rules of `Level::V2`, and answers `ROLL_CALL`.
    pub const LEVEL_2: Self = Self(32);
    // 64 is reserved.
    /// The node answers a forwarded `LoadRequest`.
    pub const LOAD: Self = Self(128);
    /// The node can apply the rules of `Level::V3`, and answers `CLOCK`.
    pub const LEVEL_3: Self = Self(256);
    /// The node has the setting `rollback-to`, so no shard may switch to `Level::V3`.
    pub const KEEPS_LEVEL_2: Self = Self(512);
    /// The capabilities of this release.
    pub const CURRENT: Self = Self::REQUIRED.with(Self::LEVEL_3);
    /// The capabilities of the last release.
    pub const REQUIRED: Self = Self(
        Self::POLICY.0
            | Self::DEADLINES.0
            | Self::SNAPSHOT_PLACE.0
            | Self::CANVASS.0
            | Self::FORGET.0
            | Self::LEVEL_2.0
            | Self::LOAD.0,
    );

    /// Returns the union with `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether this set has every bit of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// Appends the body of an `ENVELOPE` to `out`.
pub fn wrap<T: Body>(subkind: u16, message: &T, out: &mut Vec<u8>) {
    out.extend_from_slice(&subkind.to_le_bytes());
    codec::encode_into(message, out);
}

/// Splits the body of an `ENVELOPE` into its subkind and its message; `None` if it is too short.
pub fn open(body: &[u8]) -> Option<(u16, &[u8])> {
    let (subkind, message) = body.split_first_chunk()?;
    Some((u16::from_le_bytes(*subkind), message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_the_exchange_never_change() {
        let mut body = Vec::new();
        wrap(CAPABILITIES, &Capabilities::POLICY, &mut body);
        assert_eq!(body, [0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
        let (subkind, message) = open(&body).expect("it has a subkind");
        assert_eq!((subkind, codec::decode(message)), (CAPABILITIES, Ok(Capabilities::POLICY)));
        assert_eq!(open(&[1, 2, 3]), Some((0x0201, &[3][..])));
        assert_eq!(open(&[0]), None);
    }

    #[test]
    fn unknown_bits_are_ignored() {
        assert!(Capabilities(u64::MAX).contains(Capabilities::POLICY));
        assert!(!Capabilities(!1).contains(Capabilities::POLICY));
    }
}
