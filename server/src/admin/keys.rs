//! The metrics of the keys under `audit-prefixes`. No other key's name reaches the admin port.

use std::fmt::Write;
use std::sync::{Arc, PoisonError, RwLock};

/// The values of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRow {
    /// Its holds.
    pub holders: u32,
    /// Its queued acquires.
    pub waiters: u32,
    /// The grants that this process has seen happen.
    pub grants: u64,
}

/// The values of one partition group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupRow {
    /// Its partitions.
    pub partitions: u32,
    /// Those that nobody holds.
    pub idle: u32,
    /// Those whose work keeps failing.
    pub failing: u32,
}

/// The keys and groups of one prefix in one shard, with their names.
#[derive(Debug)]
pub struct PrefixRows {
    /// The prefix.
    pub prefix: String,
    /// The keys that belong to no group.
    pub keys: Vec<(Arc<str>, KeyRow)>,
    /// The groups.
    pub groups: Vec<(Arc<str>, GroupRow)>,
}

/// The latest rows of each shard.
#[derive(Debug)]
pub struct KeyCells(Box<[RwLock<Arc<[PrefixRows]>>]>);

impl KeyCells {
    pub(super) fn new(shards: u32) -> Self {
        Self((0..shards).map(|_| RwLock::default()).collect())
    }

    /// Replaces a shard's rows, unless the admin thread takes them at this very moment.
    pub fn publish(&self, shard: u32, rows: Arc<[PrefixRows]>) {
        if let Ok(mut cell) = self.0[shard as usize].try_write() {
            *cell = rows;
        }
    }

    /// Adds the samples of one family.
    pub(super) fn render(&self, page: &mut String, family: &KeyFamily) {
        for (shard, cell) in self.0.iter().enumerate() {
            let all = Arc::clone(&cell.read().unwrap_or_else(PoisonError::into_inner));
            for rows in all.iter() {
                let (name, label, prefix) = (family.name, family.label(), escaped(&rows.prefix));
                let mut sample = |of: &str, value: u64| {
                    let of = escaped(of);
                    let _ =
                        writeln!(page, "{name}{{prefix=\"{prefix}\",{label}=\"{of}\"}} {value}");
                };
                match family.value {
                    Value::OfKey(value) => {
                        rows.keys.iter().for_each(|(key, row)| sample(key, value(row)));
                    }
                    Value::OfGroup(value) => {
                        rows.groups.iter().for_each(|(name, row)| sample(name, value(row).into()));
                    }
                    Value::Rows => {
                        sample(&shard.to_string(), (rows.keys.len() + rows.groups.len()) as u64);
                    }
                }
            }
        }
    }
}

/// Escapes the value of a label as the text format demands.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// A metric with the label `prefix`, and one more.
pub(super) struct KeyFamily {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    value: Value,
}

enum Value {
    OfKey(fn(&KeyRow) -> u64),
    OfGroup(fn(&GroupRow) -> u32),
    Rows,
}

impl KeyFamily {
    pub(super) const fn label(&self) -> &'static str {
        match self.value {
            Value::OfKey(_) => "key",
            Value::OfGroup(_) => "group",
            Value::Rows => "shard",
        }
    }
}

pub(super) const KEY_FAMILIES: &[KeyFamily] = &[
    KeyFamily {
        name: "leasehold_key_holders",
        help: "Holders of an audited key.",
        value: Value::OfKey(|row| row.holders.into()),
    },
    KeyFamily {
        name: "leasehold_key_waiters",
        help: "Queued acquires of an audited key.",
        value: Value::OfKey(|row| row.waiters.into()),
    },
    KeyFamily {
        name: "leasehold_key_grants_total",
        help: "Grants of an audited key: for an election, its changes of leader.",
        value: Value::OfKey(|row| row.grants),
    },
    KeyFamily {
        name: "leasehold_group_partitions",
        help: "Partitions of an audited group.",
        value: Value::OfGroup(|row| row.partitions),
    },
    KeyFamily {
        name: "leasehold_group_idle_partitions",
        help: "Partitions of an audited group that have no owner.",
        value: Value::OfGroup(|row| row.idle),
    },
    KeyFamily {
        name: "leasehold_group_failing_partitions",
        help: "Partitions of an audited group whose work has kept failing for over a minute.",
        value: Value::OfGroup(|row| row.failing),
    },
    KeyFamily {
        name: "leasehold_audited_keys",
        help: "Keys and groups that have these metrics. At 1000, further ones get none.",
        value: Value::Rows,
    },
];
