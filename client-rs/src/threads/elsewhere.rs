//! Outside Linux, threads stay as the system starts them.

use std::thread::JoinHandle;

use super::Refused;
use super::placement::{Layout, Place, Plan};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ThreadId;

impl ThreadId {
    pub(crate) const fn current() -> Self {
        Self
    }
}

pub(super) fn layout() -> Layout {
    Layout::default()
}

pub(super) fn place_of(_: ThreadId) -> Place {
    Place::default()
}

pub(super) fn reach_of(_: ThreadId) -> Place {
    Place::default()
}

pub(super) fn apply(_: &Plan, _: &JoinHandle<()>) -> Refused {
    Refused::default()
}

pub(super) const fn apply_here(_: &Plan) {}
