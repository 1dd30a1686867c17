//! An identity's rights, compiled for the check of each request: a walk over the identity's own few
//! patterns, without allocation and without locks.

use std::fmt;
use std::sync::OnceLock;

use super::quota::Allowance;
use crate::admin::{ByTenant, TenantCells};

/// What a pattern allows with the keys that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// See who holds a key and who waits.
    Read,
    /// Acquire a key, and ask its holder to release it. Includes `Read`.
    Lock,
    /// End other clients' holds, and change the number of permits. Includes `Read`.
    Force,
}

impl Right {
    /// All rights, in the order of the file's documentation.
    pub const ALL: [Self; 3] = [Self::Read, Self::Lock, Self::Force];

    /// The name in the permissions file and in errors.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Lock => "lock",
            Self::Force => "force",
        }
    }
}

/// A key, or with a `*` at its end all keys that begin like it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// Without the `*`.
    text: Box<str>,
    is_prefix: bool,
}

impl Pattern {
    /// Parses a pattern; the error says what is allowed.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (text, is_prefix) = text.strip_suffix('*').map_or((text, false), |text| (text, true));
        if text.contains('*') {
            return Err("`*` is allowed at the end only");
        }
        if text.is_empty() && !is_prefix {
            return Err("the pattern is empty; `*` stands for all keys");
        }
        if text.len() > leasehold_protocol::limits::KEY_LEN_MAX {
            return Err("the pattern is longer than a key, which has at most 512 bytes");
        }
        Ok(Self { text: text.into(), is_prefix })
    }

    fn covers_key(&self, key: &[u8]) -> bool {
        let text = self.text.as_bytes();
        if self.is_prefix { key.starts_with(text) } else { key == text }
    }

    /// Whether every key that begins with `prefix` is covered.
    fn covers_prefix(&self, prefix: &[u8]) -> bool {
        self.is_prefix && prefix.starts_with(self.text.as_bytes())
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        f.write_str(if self.is_prefix { "*" } else { "" })
    }
}

/// An identity of the permissions file.
#[derive(Debug)]
pub struct Identity {
    /// Its name.
    pub name: Box<str>,
    /// May change members and leaders, list and end sessions, make backups, and change the policy.
    pub admin: bool,
    /// Its rights on keys.
    pub grants: Box<[(Right, Pattern)]>,
    /// What it may use up.
    pub quota: Quota,
    /// Its certificates are refused if their validity begins earlier, in seconds after 1970.
    pub certificates_since: Option<i64>,
    pub(super) allowance: Allowance,
    /// Looked up on first use, so that idle identities take no room in the metrics.
    pub(super) cells: OnceLock<&'static TenantCells>,
}

impl PartialEq for Identity {
    /// Whether the file says the same of both, however much of their allowances is left.
    fn eq(&self, other: &Self) -> bool {
        let rules = |of: &Self| (of.admin, of.quota);
        self.name == other.name && self.grants == other.grants && rules(self) == rules(other)
    }
}

impl fmt::Display for Identity {
    /// Lists its rights and quotas.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Quota { connections, watches, sessions, locks, rate } = self.quota;
        let names = ["connections", "watches", "sessions", "locks", "rate"];
        let quotas = names.into_iter().zip([connections, watches, sessions, locks, rate]);
        let quotas =
            quotas.filter(|(_, max)| *max != NONE).map(|(name, max)| format!("{name} {max}"));
        let rights =
            self.grants.iter().map(|(right, pattern)| format!("{} {pattern}", right.name()));
        let all: Vec<_> =
            rights.chain(self.admin.then(|| "admin".to_owned())).chain(quotas).collect();
        if all.is_empty() { f.write_str("no rights") } else { f.write_str(&all.join(", ")) }
    }
}

/// An identity's limits; `u32::MAX` is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Connections to one node.
    pub connections: u32,
    /// Watches at one node.
    pub watches: u32,
    /// Sessions in one shard.
    pub sessions: u32,
    /// Keys held or waited for in one shard.
    pub locks: u32,
    /// Requests per second at one node.
    pub rate: u32,
}

const NONE: u32 = u32::MAX;

impl Quota {
    pub(super) const NONE: Self =
        Self { connections: NONE, watches: NONE, sessions: NONE, locks: NONE, rate: NONE };
}

impl Identity {
    /// Adds to one of the identity's metrics.
    pub fn count(&self, metric: ByTenant, delta: i64) {
        self.cells.get_or_init(|| TenantCells::of(&self.name)).add(metric, delta);
    }

    /// Whether a right on a key is granted.
    pub fn may(&self, right: Right, key: &[u8]) -> bool {
        self.granted(right).any(|pattern| pattern.covers_key(key))
    }

    /// Whether one pattern allows to read all keys that begin with `prefix`.
    pub fn may_list(&self, prefix: &[u8]) -> bool {
        self.granted(Right::Read).any(|pattern| pattern.covers_prefix(prefix))
    }

    /// Whether a right is granted on all keys of a pattern.
    pub fn may_all(&self, right: Right, keys: &Pattern) -> bool {
        let text = keys.text.as_bytes();
        let covers = |own: &Pattern| {
            if keys.is_prefix { own.covers_prefix(text) } else { own.covers_key(text) }
        };
        self.granted(right).any(covers)
    }

    /// Whether any key may be locked.
    pub fn may_lock_something(&self) -> bool {
        self.granted(Right::Lock).next().is_some()
    }

    fn granted(&self, right: Right) -> impl Iterator<Item = &Pattern> {
        let includes = move |given: Right| given == right || right == Right::Read;
        self.grants.iter().filter(move |(given, _)| includes(*given)).map(|(_, pattern)| pattern)
    }

    /// Returns the patterns under one key of the file, as text.
    pub fn patterns(&self, right: Right) -> Vec<String> {
        let given = self.grants.iter().filter(|(given, _)| *given == right);
        given.map(|(_, pattern)| pattern.to_string()).collect()
    }
}
