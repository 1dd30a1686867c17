//! What the nodes have said about their cluster: its identity, its members' addresses, and who leads
//! which shard. Whether a node answers is the `detector`'s business.
//!
//! *Another* node means one with another id, because one node may be known under several addresses.

use std::collections::BTreeMap;

use leasehold_protocol::ids::{ClusterId, NodeId, ShardId};
use leasehold_protocol::reply::{NodeAddress, ServerHello};

use crate::clock::BootTime;
use crate::core::rng::Rng;

/// Maximum number of endpoints and nodes that a client remembers.
pub(crate) const TARGETS_MAX: usize = 64;

/// Identifies one of the known addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target(usize);

#[derive(Debug)]
struct Address {
    text: String,
    node: Option<NodeId>,
    /// Whether the user has configured it. Then it is never forgotten.
    is_given: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Nodes {
    addresses: Vec<Address>,
    /// As a node named them last.
    members: Vec<NodeAddress>,
    leaders: BTreeMap<ShardId, NodeId>,
    /// When a successor of the cluster first answered while none of the cluster's own nodes was
    /// connected, if none has answered since.
    pub(super) replaced_at: Option<BootTime>,
    /// The first cluster that answered. `cluster.rs` says when another one may take its place.
    pub(super) cluster: ClusterId,
    /// Those whose place it took.
    former: Vec<ClusterId>,
    pub(super) cluster_name: String,
    /// The address at which it answered.
    pub(super) first_addr: String,
    pub(super) shards: u32,
}

impl Nodes {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        let given = |text| Address { text, node: None, is_given: true };
        Self {
            addresses: endpoints.into_iter().map(given).collect(),
            members: Vec::new(),
            leaders: BTreeMap::new(),
            replaced_at: None,
            cluster: ClusterId::UNKNOWN,
            former: Vec::new(),
            cluster_name: String::new(),
            first_addr: String::new(),
            shards: 0,
        }
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = Target> + Clone + use<> {
        (0..self.addresses.len()).map(Target)
    }

    /// Returns all addresses in turn, so that this one comes last.
    pub(super) fn after(&self, last: Target) -> impl Iterator<Item = Target> + Clone + use<> {
        let count = self.addresses.len();
        (1..=count).map(move |step| Target((last.0 + step) % count))
    }

    pub(super) const fn any_target(&self, rng: &mut Rng) -> Target {
        Target(rng.below(self.addresses.len() as u64) as usize)
    }

    pub(super) fn find(&self, addr: &str) -> Option<Target> {
        self.targets().find(|target| self.addr(*target) == addr)
    }

    pub(super) fn addr(&self, target: Target) -> &str {
        &self.addresses[target.0].text
    }

    #[inline]
    pub(super) fn node(&self, target: Target) -> Option<NodeId> {
        self.addresses[target.0].node
    }

    pub(super) fn is_same_node(&self, one: Target, other: Target) -> bool {
        one == other || self.node(one).is_some() && self.node(one) == self.node(other)
    }

    pub(super) fn members(&self) -> &[NodeAddress] {
        &self.members
    }

    /// False if its node was missing when the members were last named.
    #[inline]
    pub(super) fn may_be_member(&self, target: Target) -> bool {
        let is_named = |node| self.members.iter().any(|member| member.node == node);
        self.node(target).is_none_or(is_named) || self.members.is_empty()
    }

    #[inline]
    pub(super) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.leaders.get(&shard).copied()
    }

    pub(super) fn leads_any(&self, target: Target) -> bool {
        self.leaders.values().any(|leader| Some(*leader) == self.node(target))
    }

    #[inline]
    pub(super) fn set_leader(&mut self, shard: ShardId, leader: NodeId) {
        if self.leader(shard) != Some(leader) {
            self.leaders.insert(shard, leader);
        }
    }

    pub(super) fn not_led_by(&mut self, shard: ShardId, target: Target) {
        if self.leader(shard) == self.node(target) {
            self.leaders.remove(&shard);
        }
    }

    pub(super) fn none_led_by(&mut self, target: Target) {
        let node = self.node(target);
        self.leaders.retain(|_, leader| Some(*leader) != node);
    }

    /// Learns all but the members from the hello of a node.
    pub(super) fn learn_cluster(&mut self, target: Target, hello: &ServerHello) {
        self.addresses[target.0].node = Some(hello.node);
        self.replaced_at = None;
        if !self.knows_cluster() {
            self.first_addr = self.addr(target).to_owned();
        }
        self.cluster = hello.cluster;
        self.cluster_name.clone_from(&hello.cluster_name);
        self.shards = hello.shards;
        for hint in hello.leaders.iter().filter(|hint| hint.leader != NodeId(0)) {
            self.leaders.entry(hint.shard).or_insert(hint.leader);
        }
    }

    /// Learns the members, and returns their new addresses. In a full table, those take the places of
    /// former members.
    pub(super) fn learn_members(
        &mut self,
        members: &[NodeAddress],
        is_in_use: impl Fn(Target) -> bool,
    ) -> Vec<Target> {
        // A node with an empty disk has an empty log and knows no members. That does not mean that
        // the others were removed.
        if !members.is_empty() {
            self.members = members.to_vec();
        }
        let mut added = Vec::new();
        for member in members {
            match self.find(&member.client_addr) {
                Some(known) => self.addresses[known.0].node = Some(member.node),
                None => added.extend(self.add(member, &is_in_use)),
            }
        }
        added
    }

    fn add(&mut self, member: &NodeAddress, is_in_use: impl Fn(Target) -> bool) -> Option<Target> {
        let address =
            Address { text: member.client_addr.clone(), node: Some(member.node), is_given: false };
        if self.addresses.len() < TARGETS_MAX {
            self.addresses.push(address);
            return self.targets().last();
        }
        let is_needed = |target: Target| {
            self.addresses[target.0].is_given || self.may_be_member(target) || is_in_use(target)
        };
        let place = self.targets().find(|target| !is_needed(*target))?;
        self.addresses[place.0] = address;
        Some(place)
    }

    pub(super) fn knows_cluster(&self) -> bool {
        self.cluster != ClusterId::UNKNOWN
    }

    /// Whether the client has belonged to this cluster and left it: a restored one took its place.
    pub(super) fn has_left(&self, cluster: ClusterId) -> bool {
        self.former.contains(&cluster)
    }

    /// Forgets what is true of this cluster only. The next hello decides which one the client belongs to.
    pub(super) fn leave_cluster(&mut self) {
        self.former.push(std::mem::replace(&mut self.cluster, ClusterId::UNKNOWN));
        self.leaders.clear();
        self.members.clear();
        for address in &mut self.addresses {
            address.node = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_knows_no_members_makes_nobody_depart() {
        let mut nodes = Nodes::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        let address = |(node, addr): (u64, &str)| NodeAddress {
            node: NodeId(node),
            client_addr: addr.to_owned(),
        };
        nodes.learn_members(&[(1, "a:1"), (2, "b:1")].map(address), |_| false);
        nodes.learn_members(&[], |_| false);
        assert!(nodes.targets().all(|target| nodes.may_be_member(target)));
        assert_eq!(nodes.members().len(), 2);
    }
}
