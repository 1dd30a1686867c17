//! `Key`: the name of a lock, which its request, its line and its guard share.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use leasehold_protocol::command::Command;

/// The bytes of a key, which need not be valid yet. Clones share them, and they are hashed once.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    hash: u64,
    bytes: Arc<[u8]>,
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(&bytes);
        Self { hash: hasher.finish(), bytes: bytes.into() }
    }
}

impl Key {
    /// Returns the bytes. Compare these for byte order: keys themselves are ordered by their hashes.
    pub(super) const fn bytes(&self) -> &Arc<[u8]> {
        &self.bytes
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes.fmt(f)
    }
}

/// The buffer of the key in the last command. Each command owns a copy of its key, but lives only until
/// it is encoded.
#[derive(Debug, Default)]
pub(crate) struct SpareKey(Vec<u8>);

impl SpareKey {
    /// Returns a copy of `key`.
    pub(super) fn copy(&mut self, key: &[u8]) -> Vec<u8> {
        let mut copy = std::mem::take(&mut self.0);
        key.clone_into(&mut copy);
        copy
    }

    /// Takes the buffer back from a command that was sent.
    pub(super) fn recover(&mut self, command: &mut Command) {
        if let Command::Acquire { key, .. } | Command::Release { key, .. } = command {
            self.0 = std::mem::take(key);
        }
    }
}
