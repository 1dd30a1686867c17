//! The cells of the metrics by tenant, which all cores share.
//!
//! A name keeps its cells for the life of the process, so counters survive a reload of the
//! permissions. Names come from the permissions file only, and need no escaping in a label.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};

use super::metrics::ByTenant;

/// Tenants with cells of their own. This bounds the number of series.
const TENANTS_MAX: usize = 256;
/// Stands for all further tenants. No identity can have this name.
const OTHER: &str = "(other)";

static TENANTS: [OnceLock<TenantCells>; TENANTS_MAX + 1] =
    [const { OnceLock::new() }; TENANTS_MAX + 1];

/// One tenant's values, in cache lines of their own.
#[derive(Debug)]
#[repr(align(64))]
pub struct TenantCells {
    name: Box<str>,
    values: [AtomicI64; ByTenant::TABLE.len()],
}

impl TenantCells {
    /// Finds or creates a tenant's cells. The search is linear, so keep the result.
    pub fn of(name: &str) -> &'static Self {
        let new = |name: &str| Self { name: name.into(), values: Default::default() };
        let mut named = TENANTS[..TENANTS_MAX].iter().map(|slot| slot.get_or_init(|| new(name)));
        let own = named.find(|cells| &*cells.name == name);
        own.unwrap_or_else(|| TENANTS[TENANTS_MAX].get_or_init(|| new(OTHER)))
    }

    /// Adds to a value.
    pub fn add(&self, metric: ByTenant, delta: i64) {
        self.values[metric as usize].fetch_add(delta, Ordering::Relaxed);
    }
}

/// Returns each tenant's name, and its value of the metric at this index of the table.
pub(super) fn values(index: usize) -> impl Iterator<Item = (&'static str, i64)> {
    let tenants = TENANTS.iter().filter_map(OnceLock::get);
    tenants.map(move |cells| (&*cells.name, cells.values[index].load(Ordering::Relaxed)))
}
