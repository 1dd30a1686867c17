//! The names by which lines refer to each other.

use std::fmt;

/// A place in a shard's history: `REVISION.INDEX@TIME` for an event, and `REVISION@TIME` for a mark.
///
/// The time is that of the entry in the cluster's log. It keeps two histories apart that have the same revisions,
/// as after the disks were set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// In Unix milliseconds.
    pub at_ms: u64,
    /// That of the event, or the last one before the mark.
    pub revision: u64,
    /// Counts the recorded events of a revision.
    pub index: Option<u32>,
}

impl Point {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (place, at_ms) = text.split_once('@')?;
        let (revision, index) = match place.split_once('.') {
            Some((revision, index)) => (revision, Some(index.parse().ok()?)),
            None => (place, None),
        };
        Some(Self { at_ms: at_ms.parse().ok()?, revision: revision.parse().ok()?, index })
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at_ms, revision, index } = self;
        match index {
            Some(index) => write!(f, "{revision}.{index}@{at_ms}"),
            None => write!(f, "{revision}@{at_ms}"),
        }
    }
}

impl serde::Serialize for Point {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
