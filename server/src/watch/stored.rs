//! What an event costs to keep, and how it is sent. Every event of a key is kept as `apply` has
//! reported it, on every node, whether or not there are watches.

use leasehold_core::Change;
use leasehold_protocol::event::{Event, EventKind};
use leasehold_protocol::watch::WatchEvent;

/// Memory that an event takes at most besides the bytes it carries, with the allocator's share.
pub(super) const FIXED_COST: usize = size_of::<Change>() + size_of::<EventKind>() + 32;
/// Length of an encoded `WatchEvent` besides the bytes it carries.
const FIXED_WIRE_LEN: usize = 98;

/// Returns the most memory that the event takes.
#[inline]
pub(super) fn cost(event: &Change) -> usize {
    let carried = match event.other() {
        Some(
            EventKind::ForcedPending { who, why, .. } | EventKind::YieldAsked { who, why, .. },
        ) => who.len() + why.len(),
        Some(EventKind::LimitChanged { who, .. }) => who.len(),
        Some(EventKind::ValueChanged { value, .. }) => value.len(),
        Some(EventKind::Granted { slots, .. }) => slots.len(),
        _ => 0,
    };
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let shared = len(event.what.key()) + len(event.label.as_deref()) + len(event.value.as_deref());
    FIXED_COST + carried + shared
}

/// Returns about how many bytes the event takes in a frame.
pub(super) fn wire_len(event: &Change) -> usize {
    cost(event) - FIXED_COST + FIXED_WIRE_LEN
}

/// Converts the event to the form that clients get.
pub(super) fn to_wire(event: &Change) -> WatchEvent {
    let Event { revision, kind } = event.to_event();
    let label = String::from_utf8_lossy(event.label.as_deref().unwrap_or_default()).into_owned();
    WatchEvent { revision, kind, label, value: event.value.as_deref().unwrap_or_default().to_vec() }
}
