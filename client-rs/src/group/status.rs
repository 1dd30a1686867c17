//! Who has which partitions of a group.

use std::collections::BTreeMap;

use leasehold_protocol::group::accepted_of;
use leasehold_protocol::ids::LeaseId;
use leasehold_protocol::limits::PERMITS_MAX;

use super::keys::{Keys, Role, failing_of};
use crate::client::Client;
use crate::error::Error;

/// Enough for the partitions, the members and those who stand by.
const KEYS_MAX: usize = 8 * PERMITS_MAX as usize;

/// A group at about one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The number of partitions; 0 if no worker pins it.
    pub partitions: u32,
    /// Its members, and anybody else who holds a partition.
    pub owners: Vec<Owner>,
    /// The partitions that nobody holds.
    pub unowned: Vec<u32>,
    /// The number of workers that wait because each partition has a worker already.
    pub standbys: u32,
    /// The next higher number of partitions that some members state. It applies once all workers do.
    pub growing_to: Option<u32>,
}

/// A worker and its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Owner {
    /// The label of its client.
    pub label: String,
    /// Its lease, which tells workers with the same label apart.
    pub lease: LeaseId,
    /// False if it is leaving, or has locked a partition without joining.
    pub is_member: bool,
    /// In ascending order.
    pub partitions: Vec<u32>,
    /// The partitions whose work has failed on this worker, and has not run for 30 s since.
    pub failing: Vec<u32>,
}

impl Client {
    /// Reads who has which partitions of a group.
    pub async fn group_status(&self, name: &str) -> Result<GroupStatus, Error> {
        let keys = Keys::of(name)?;
        let (mut status, mut owners) = (GroupStatus::default(), BTreeMap::new());
        let page = self.list(keys.prefix.clone()).limit(KEYS_MAX).await?;
        for info in page.keys.into_iter().map(|key| key.info) {
            let Some(role) = keys.role(info.key.as_bytes()) else { continue };
            if role == Role::Size {
                (status.partitions, status.standbys) = (info.limit, info.waiters_total);
                let accepted = info.holders.iter().filter_map(|holder| accepted_of(&holder.value));
                status.growing_to = accepted.filter(|accepted| *accepted > info.limit).min();
                continue;
            }
            for holder in info.holders {
                let (label, lease) = (holder.label, holder.lease);
                let (partitions, failing) = (Vec::new(), Vec::new());
                let new = Owner { label, lease, is_member: false, partitions, failing };
                let owner = owners.entry(lease).or_insert(new);
                if let Role::Partition(number) = role {
                    owner.partitions.push(number);
                } else {
                    (owner.is_member, owner.failing) = (true, failing_of(&holder.value));
                }
            }
        }
        status.owners = owners.into_values().collect();
        status.owners.iter_mut().for_each(|owner| owner.partitions.sort_unstable());
        let is_owned = |number: &u32| {
            status.owners.iter().any(|owner| owner.partitions.binary_search(number).is_ok())
        };
        status.unowned = (0..status.partitions).filter(|number| !is_owned(number)).collect();
        Ok(status)
    }
}
