//! A machine with its files, and a cluster as Raft knows it.

use std::collections::BTreeMap;

use leasehold_protocol::birth::{BirthMember, Plan};
use leasehold_protocol::codec;
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId};
use leasehold_protocol::member::SEATS;
use leasehold_protocol::quarantine::Quarantine;
use leasehold_server::identity::{Heritage, Offer, Report, Settings, Stage};

/// Data directories by configured id.
pub(crate) type Voters = BTreeMap<NodeId, DiskId>;

/// Returns the configured id of the machine with this index.
pub(crate) fn id_of(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

/// Returns the index of the machine of a node, which may have rejoined under a new id.
pub(crate) fn index_of(node: NodeId) -> usize {
    (node.0 % SEATS) as usize - 1
}

/// What a data directory knows beyond its report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    Ordinary,
    /// It was admitted to replace its earlier self, and has no vote yet.
    Rejoining,
    /// It is marked as superseded.
    Retired,
}

#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) is_up: bool,
    /// It accepts connections, but cannot make any.
    pub(crate) is_mute: bool,
    /// Its files and settings.
    pub(crate) own: Report,
    pub(crate) standing: Standing,
    /// Whether the heritage really is in `keep-dir`, and not in the data directory.
    pub(crate) is_kept: bool,
    /// The machine as it was when its volume was last mounted.
    pub(crate) unmounted: Option<Box<Machine>>,
}

impl Machine {
    /// Machines above `members` are spares, which are off.
    pub(crate) fn new(node: u64, members: u64, settings: Settings) -> Self {
        let member = BirthMember {
            node: NodeId(node),
            disk: DiskId([node as u8; 16]),
            peer_addr: String::new(),
            client_addr: String::new(),
        };
        let nodes = (1..=members.max(node)).map(NodeId).collect();
        let own = Report {
            member,
            plan: Plan { name: String::new(), nodes, shards: 1, key_hash: 1 },
            settings: Some(Settings { join: node > members, ..settings }),
            stage: Stage::Empty,
            lacks_vote: false,
            has_quorum: false,
            heritage: Heritage::none(""),
            fault: None,
            has_consent: false,
            offer: Offer::default(),
        };
        Self {
            is_up: node <= members,
            is_mute: false,
            own,
            standing: Standing::Ordinary,
            is_kept: settings.has_keep_dir,
            unmounted: None,
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        self.own.settings()
    }

    pub(crate) fn settings_mut(&mut self) -> &mut Settings {
        self.own.settings.as_mut().expect("they are always there")
    }

    /// Writes the heritage. The policy is a file of its own.
    pub(crate) fn keep(&mut self, heritage: Heritage) {
        self.own.heritage = Heritage { policy: self.own.heritage.policy, ..heritage };
        self.is_kept = self.settings().has_keep_dir;
    }

    pub(crate) fn enter(&mut self, stage: Stage, heritage: Option<Heritage>) {
        if let Some(heritage) = heritage {
            self.keep(heritage);
        }
        self.own.stage = stage;
        self.own.has_consent &= !self.own.is_member();
    }

    pub(crate) fn belongs_to(&self, cluster: &Cluster) -> bool {
        let may_run = self.own.is_member() && self.standing != Standing::Retired;
        may_run && self.own.record().is_some_and(|record| record.cluster == cluster.id)
    }

    /// A member opens its shards once it has stored its longest TTL.
    pub(crate) fn runs_in(&self, cluster: &Cluster) -> bool {
        self.is_up
            && self.belongs_to(cluster)
            && cluster.disks().any(|disk| disk == self.own.member.disk)
            && self.settings().ttl_ms_max <= self.own.heritage.ttl_ms
    }
}

impl std::hash::Hash for Machine {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self { is_up, is_mute, own, standing, is_kept, unmounted } = self;
        (is_up, is_mute, codec::encode(own), standing, is_kept, unmounted).hash(hasher);
    }
}

/// An edition of the access policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Policy {
    pub(crate) number: u64,
    pub(crate) upload: u64,
}

impl Policy {
    pub(crate) fn of(machine: &Machine) -> Self {
        let edition = machine.own.heritage.policy;
        Self { number: edition.number, upload: edition.upload }
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) voters: Voters,
    /// The voters after the change that is under way, if any.
    pub(crate) next: Voters,
    /// The node whose rejoin is under way.
    pub(crate) learner: Option<(NodeId, DiskId)>,
    /// Whether somebody sends heartbeats. A leader goes on with that after it has lost its majority.
    pub(crate) has_leader: bool,
    pub(crate) version: u64,
    pub(crate) policy: Policy,
    pub(crate) token: u64,
    /// An encoded `Quarantine`.
    pub(crate) quarantine_ms: u32,
}

impl Cluster {
    pub(crate) fn is_closed(&self) -> bool {
        Quarantine::decode(self.quarantine_ms).closure.is_some()
    }

    /// Returns all data directories that get its log.
    pub(crate) fn disks(&self) -> impl Iterator<Item = DiskId> {
        let learner = self.learner.map(|(_, disk)| disk);
        self.voters.values().chain(self.next.values()).copied().chain(learner)
    }
}
