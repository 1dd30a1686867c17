//! What the metrics show of a shard's audited keys. A group's keys share one row.
//!
//! A row stays when everybody has left its key, because that is when it must raise an alert.
//!
//! A node that is not up to date shows no rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_core::KeyCounts;
use leasehold_protocol::group::{self, Role};
use leasehold_protocol::ids::Token;
use leasehold_protocol::limits::{AUDIT_ROWS_MAX, PERMITS_MAX};

use super::failures::Failures;
use crate::admin::{GroupRow, KeyRow, PrefixRows};
use crate::prefixes::Prefixes;

/// See the module.
pub(super) struct Table {
    /// One for each prefix, so that none takes the rows of another.
    parts: Vec<Part>,
    /// The result of `rows`, until something changes.
    rows: Option<Arc<[PrefixRows]>>,
}

#[derive(Default)]
struct Part {
    prefix: String,
    keys: BTreeMap<Arc<str>, KeyRow>,
    groups: BTreeMap<Arc<str>, Group>,
}

#[derive(Default)]
struct Group {
    /// The number that its workers stated last.
    partitions: u32,
    owned: BTreeSet<u32>,
    failures: Failures,
}

impl Table {
    pub(super) fn new(prefixes: &Prefixes) -> Self {
        let part = |prefix: &String| Part { prefix: prefix.clone(), ..Part::default() };
        Self { parts: prefixes.all().iter().map(part).collect(), rows: None }
    }

    /// Notes the present use of a key, whose prefix has this place.
    pub(super) fn update(&mut self, place: usize, key: &str, counts: KeyCounts, is_grant: bool) {
        self.rows = None;
        let Part { prefix, keys, groups } = &mut self.parts[place];
        let has_room = keys.len() + groups.len() < AUDIT_ROWS_MAX;
        let is_covered = |name: &str| prefix.len() <= name.len() + group::INFIX.len();
        if let Some((name, role)) = group::split(key).filter(|(name, _)| is_covered(name)) {
            if let Some(group) = row(groups, name, has_room) {
                group.update(role, counts);
            }
        } else if let Some(row) = row(keys, key, has_room) {
            (row.holders, row.waiters) = (counts.holders, counts.waiters);
            row.grants += u64::from(is_grant);
        }
    }

    /// Notes the value of a hold, after `update`. That of a hold that has ended is empty.
    pub(super) fn note_value(&mut self, place: usize, key: &str, token: Token, value: &[u8]) {
        if let Some((group, Role::Worker)) = self.group_of(place, key) {
            group.failures.set_named(token, group::failing_of(value));
        }
    }

    /// Notes that the work under a key has failed, after `update`.
    pub(super) fn note_failure(&mut self, place: usize, key: &str, at_ms: u64) {
        if let Some((group, Role::Partition(number @ ..PERMITS_MAX))) = self.group_of(place, key) {
            group.failures.note(number, at_ms);
        }
    }

    fn group_of(&mut self, place: usize, key: &str) -> Option<(&mut Group, Role)> {
        let (name, role) = group::split(key)?;
        Some((self.parts[place].groups.get_mut(name)?, role))
    }

    /// Notes that time has passed, by which partitions begin and cease to count as failing.
    pub(super) fn age(&mut self) {
        self.rows = None;
    }

    /// Shows every key as unused.
    pub(super) fn vacate(&mut self) {
        self.rows = None;
        for part in &mut self.parts {
            part.keys.values_mut().for_each(|row| (row.holders, row.waiters) = (0, 0));
            part.groups.values_mut().for_each(|group| {
                *group = Group { partitions: group.partitions, ..Group::default() }
            });
        }
    }

    pub(super) fn rows(&mut self, now_ms: u64) -> Arc<[PrefixRows]> {
        let rows = || self.parts.iter_mut().map(|part| part.rows(now_ms)).collect();
        Arc::clone(self.rows.get_or_insert_with(rows))
    }
}

fn row<'a, T: Default>(
    rows: &'a mut BTreeMap<Arc<str>, T>,
    name: &str,
    has_room: bool,
) -> Option<&'a mut T> {
    if has_room && !rows.contains_key(name) {
        rows.insert(name.into(), T::default());
    }
    rows.get_mut(name)
}

impl Part {
    fn rows(&mut self, now_ms: u64) -> PrefixRows {
        PrefixRows {
            prefix: self.prefix.clone(),
            keys: self.keys.iter().map(|(key, row)| (Arc::clone(key), *row)).collect(),
            groups: self
                .groups
                .iter_mut()
                .map(|(name, it)| (Arc::clone(name), it.row(now_ms)))
                .collect(),
        }
    }
}

impl Group {
    fn update(&mut self, role: Role, counts: KeyCounts) {
        match role {
            Role::Size if counts.limit > 0 => self.partitions = counts.limit,
            Role::Partition(number @ ..PERMITS_MAX) if counts.holders > 0 => {
                self.owned.insert(number);
            }
            Role::Partition(number) => _ = self.owned.remove(&number),
            Role::Size | Role::Worker => {}
        }
    }

    fn row(&mut self, now_ms: u64) -> GroupRow {
        let owned = self.owned.range(..self.partitions).count() as u32;
        GroupRow {
            partitions: self.partitions,
            idle: self.partitions - owned,
            failing: self.failures.count(now_ms),
        }
    }
}
