//! A group as one worker sees it through its watch.

use std::collections::BTreeMap;

use leasehold_protocol::event::EventKind;
use leasehold_protocol::ids::{LeaseId, Token};
use leasehold_protocol::reply::KeyInfo;

use super::keys::{Keys, Role};

/// Who holds a partition, and who waits for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) holder: Option<LeaseId>,
    pub(super) waiters: Vec<LeaseId>,
}

impl Line {
    /// Returns who will have the partition: everybody gives way to those who come later.
    pub(super) fn heir(&self) -> Option<LeaseId> {
        self.waiters.last().copied().or(self.holder)
    }

    pub(super) fn has(&self, lease: LeaseId) -> bool {
        self.holder == Some(lease) || self.waiters.contains(&lease)
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct View {
    /// The members by the tokens of their keys, so the oldest comes first.
    pub(super) workers: BTreeMap<Token, LeaseId>,
    pub(super) lines: Vec<Line>,
}

impl View {
    pub(super) fn new(partitions: u32) -> Self {
        Self { workers: BTreeMap::new(), lines: vec![Line::default(); partitions as usize] }
    }

    /// Adds the present state of a key.
    pub(super) fn load(&mut self, keys: &Keys, info: &KeyInfo) {
        let holder = info.holders.first();
        match keys.role(info.key.as_bytes()) {
            Some(Role::Worker) => self.workers.extend(holder.map(|it| (it.token, it.lease))),
            Some(Role::Partition(number)) => {
                let Some(line) = self.lines.get_mut(number as usize) else { return };
                line.holder = holder.map(|holder| holder.lease);
                line.waiters = info.waiters.iter().map(|waiter| waiter.lease).collect();
            }
            Some(Role::Size) | None => {}
        }
    }

    pub(super) fn apply(&mut self, keys: &Keys, event: &EventKind) {
        match (event.key().and_then(|key| keys.role(key)), event) {
            (Some(Role::Worker), EventKind::Granted { token, lease, .. }) => {
                self.workers.insert(*token, *lease);
            }
            (Some(Role::Worker), EventKind::Ended { token, .. }) => {
                self.workers.remove(token);
            }
            (Some(Role::Partition(number)), _) => {
                let Some(line) = self.lines.get_mut(number as usize) else { return };
                match event {
                    EventKind::Queued { lease, .. } => line.waiters.push(*lease),
                    EventKind::WaitEnded { lease, .. } => line.waiters.retain(|it| it != lease),
                    EventKind::Granted { lease, .. } => line.holder = Some(*lease),
                    EventKind::Ended { lease, .. } if line.holder == Some(*lease) => {
                        line.holder = None;
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }
}
