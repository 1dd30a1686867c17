//! Shared immutable bytes: keys, values, labels. Cheap to clone, so that copying a tree node does
//! not copy the bytes of its entries.

use alloc::rc::Rc;
use alloc::string::String;
use core::cmp::Ordering;
use core::ops::Deref;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::limits::KEY_LEN_MAX;
use leasehold_protocol::shard;

use crate::cow::Probe;
use crate::hash::Mix;

/// A key's bytes, sorted as such, while `Key` sorts by hash.
pub(crate) type Name = Rc<[u8]>;

impl Probe<Name> for [u8] {
    fn cmp_with(&self, name: &Name) -> Ordering {
        self.cmp(name)
    }
}

/// A key, shared by every table that contains it. Sorted by hash first, so that a look-up compares
/// integers in the tree node instead of bytes behind pointers. Listings use a separate table that
/// is sorted by name.
#[derive(Clone, Debug, Eq)]
pub(crate) struct Key {
    hash: u64,
    name: Name,
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        KeyRef::from(self).cmp_with(other)
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A borrowed key, for look-ups.
#[derive(Clone, Copy)]
pub(crate) struct KeyRef<'a> {
    hash: u64,
    name: &'a [u8],
}

impl<'a> KeyRef<'a> {
    pub(crate) fn new(name: &'a [u8]) -> Self {
        Self { hash: Mix::new(0).bytes(name).done(), name }
    }

    pub(crate) fn hash(self) -> u64 {
        self.hash
    }

    pub(crate) fn to_key(self) -> Key {
        Key { hash: self.hash, name: self.name.into() }
    }
}

impl<'a> From<&'a Key> for KeyRef<'a> {
    fn from(key: &'a Key) -> Self {
        Self { hash: key.hash, name: &key.name }
    }
}

impl Probe<Key> for KeyRef<'_> {
    #[inline]
    fn cmp_with(&self, key: &Key) -> Ordering {
        if self.hash != key.hash || core::ptr::eq(self.name, &raw const *key.name) {
            return self.hash.cmp(&key.hash);
        }
        self.name.cmp(&key.name)
    }
}

impl Key {
    /// Returns one of many keys with the same hash.
    #[cfg(test)]
    pub(crate) fn colliding(number: usize) -> Self {
        KeyRef { hash: 0, name: &number.to_be_bytes() }.to_key()
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn name(&self) -> &Name {
        &self.name
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.name
    }
}

/// Checks a key as the protocol does. Most are ASCII, which is quicker to recognise than UTF-8.
pub(crate) fn check_key(key: &[u8]) -> Result<(), ErrorCode> {
    let is_plain = (1..=KEY_LEN_MAX).contains(&key.len()) && key.is_ascii();
    if is_plain { Ok(()) } else { shard::check_key(key).map(drop) }
}

/// Bytes that may be empty. Empty ones need no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blob(Option<Rc<[u8]>>);

impl Blob {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self(if bytes.is_empty() { None } else { Some(bytes.into()) })
    }

    /// Returns the shared bytes; `None` if there are none.
    pub(crate) fn share(&self) -> Option<Rc<[u8]>> {
        self.0.clone()
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns the bytes as text. All of them were checked to be UTF-8, except values.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.as_slice()).into_owned()
    }
}
