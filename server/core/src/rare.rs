//! Parts that most leases and keys never use, such as a queue. Until its first change, each takes
//! only the room of a pointer.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

/// A collection that can be read without having been made.
pub(crate) trait Empty: Default + 'static {
    const EMPTY: &Self;
}

impl<T: 'static> Empty for Vec<T> {
    const EMPTY: &Self = &Self::new();
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rare<T>(Option<Box<T>>);

impl<T: Empty> Deref for Rare<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Empty> DerefMut for Rare<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: Empty + PartialEq> PartialEq for Rare<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}
