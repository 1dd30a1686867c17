//! Names the situations in which the rules of `Level::V2` differ from those of `Level::V1`.

use leasehold_protocol::command::{Command, Level};
use leasehold_protocol::event::{Event, EventKind};
use leasehold_protocol::ids::LeaseId;

use crate::model::naive::{Model, Waiting};

/// One applied command.
pub(crate) struct Step<'a> {
    pub(crate) command: &'a Command,
    pub(crate) events: &'a [Event],
    pub(crate) before: &'a Model,
    pub(crate) after: &'a Model,
}

fn queue<'a>(model: &'a Model, key: &[u8]) -> &'a [Waiting] {
    model.keys.get(key).map_or(&[], |entry| &entry.queue)
}

fn position(model: &Model, key: &[u8], lease: LeaseId) -> Option<usize> {
    queue(model, key).iter().position(|waiter| waiter.lease == lease)
}

impl Step<'_> {
    pub(crate) fn cover(&self, count: &mut impl FnMut(&str)) {
        for event in self.events {
            match &event.kind {
                EventKind::Granted { key, lease, limit, .. } => {
                    self.cover_grant(key, *lease, count);
                    self.cover_capacity(key, *limit, count);
                }
                EventKind::LeaseOpened { lease, ttl_ms: 250 } => {
                    if self.after.lease(*lease).own {
                        count("seen: an own lease with the shortest TTL");
                    } else {
                        count("seen: a session with the shortest TTL");
                    }
                }
                _ => {}
            }
        }
        self.cover_lost_reservations(count);
        match self.command {
            Command::SetLimit { key, .. } => {
                let is_vacant = !self.before.keys.contains_key(key);
                if is_vacant && self.before.resized != self.after.resized {
                    count("seen: a vacant semaphore resized");
                }
            }
            Command::SwitchOver { key, successor, .. } => {
                self.cover_switch_over(key, *successor, count);
            }
            _ => {}
        }
    }

    fn cover_grant(&self, key: &[u8], lease: LeaseId, count: &mut impl FnMut(&str)) {
        let waiters = queue(self.before, key);
        match self.command {
            Command::Upgrade { .. } => count("seen: the new rules let a waiter in"),
            Command::Acquire { .. } | Command::AcquireAll { .. } if !waiters.is_empty() => {
                count("seen: a new acquire passes a dormant waiter");
            }
            _ => {}
        }
        let Some(place) = position(self.before, key, lease) else { return };
        let still_waits = |waiter| queue(self.after, key).contains(waiter);
        if waiters[..place].iter().any(still_waits) {
            count("seen: a hand-over passes a dormant waiter");
        }
        if self.before.is_dormant(key, &waiters[place]) {
            count("seen: a dormant waiter wakes and is granted");
        }
        if self.after.level() == Level::V1 && waiters[place].all.len() > 1 {
            count("seen: a hand-over of several keys by the old rules");
        }
    }

    fn cover_capacity(&self, key: &[u8], limit: u32, count: &mut impl FnMut(&str)) {
        let Command::AcquireAll { wants, .. } = self.command else { return };
        let Some(resized) = self.before.resized.get(key) else { return };
        let is_stated = wants.iter().any(|want| want.key == key && want.limit == limit);
        let was_vacant = !self.before.keys.contains_key(key);
        let is_new_capacity = limit > 0 && limit != resized.limit;
        if was_vacant && is_new_capacity {
            count("seen: a new stated capacity overrides the remembered one");
        } else if was_vacant && !is_stated {
            count("seen: a capacity remembered while the key was vacant");
        } else if !is_stated {
            count("seen: a resized semaphore accepts another stated capacity");
        }
    }

    fn cover_lost_reservations(&self, count: &mut impl FnMut(&str)) {
        let present = self.after.reservations();
        for (key, waiter) in &self.before.reservations() {
            let still_waits = queue(self.after, key).contains(waiter);
            let is_lost = still_waits && present.get(key) != Some(waiter);
            if is_lost {
                count(match self.command {
                    Command::Convert { .. } => "seen: a reservation lost to a change of mode",
                    Command::SetLimit { .. } => "seen: a reservation lost to a changed limit",
                    _ => "seen: a reservation lost to an earlier waiter",
                });
            }
        }
    }

    fn cover_switch_over(&self, key: &[u8], successor: LeaseId, count: &mut impl FnMut(&str)) {
        let Some(place) = position(self.before, key, successor) else { return };
        let has_moved = position(self.after, key, successor) != Some(place);
        if has_moved {
            count("seen: a successor moves to the front");
            let passed = &queue(self.before, key)[..place];
            if passed.iter().any(|waiter| self.before.is_dormant(key, waiter)) {
                count("seen: a successor passes a dormant waiter");
            }
        }
    }
}
