//! What the monitors of the cores share with each other and with the admin thread, and its metrics.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_protocol::health::{HealthReply, LinkHealth, NodeHealth};
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::seat_of;
use std::collections::BTreeMap;

use crate::env::MonoTime;
use crate::quorum::Flaw;

/// Age of an unfinished sync from which a disk counts as hung, in milliseconds.
pub const SYNC_HANGS_MS: u32 = 5_000;

/// What a core has measured of itself in its last round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Vitals {
    /// How long work had to wait for the core on average.
    pub pause: Duration,
    /// The mean duration of a sync, or the age of the unfinished one if that is longer.
    pub sync: Duration,
    /// The age of the unfinished sync.
    pub unfinished_sync: Duration,
    /// The longest `Group::added_patience` of its shards.
    pub added_patience: Duration,
}

/// The `Vitals` of one core, in nanoseconds.
#[derive(Debug, Default)]
pub struct VitalCells {
    pause: AtomicU64,
    sync: AtomicU64,
    unfinished_sync: AtomicU64,
    added_patience: AtomicU64,
    /// When the next values are due; 0 for a core that does not measure.
    due: AtomicU64,
}

impl VitalCells {
    /// Stores the values of a round.
    pub fn set(&self, Vitals { pause, sync, unfinished_sync, added_patience }: Vitals) {
        self.added_patience.store(added_patience.as_nanos() as u64, Ordering::Relaxed);
        self.pause.store(pause.as_nanos() as u64, Ordering::Relaxed);
        self.sync.store(sync.as_nanos() as u64, Ordering::Relaxed);
        self.unfinished_sync.store(unfinished_sync.as_nanos() as u64, Ordering::Relaxed);
        self.due.store(0, Ordering::Relaxed);
    }

    /// Announces the end of the next round. A core that misses it counts as paused.
    pub fn expect_at(&self, due: MonoTime) {
        self.due.store(due.0, Ordering::Relaxed);
    }

    pub(super) fn get(&self, now: MonoTime) -> Vitals {
        /// A round may end a little late without a pause.
        const TOLERANCE: Duration = Duration::from_millis(50);
        let time = |cell: &AtomicU64| Duration::from_nanos(cell.load(Ordering::Relaxed));
        let overdue = match self.due.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            due => now.since(MonoTime(due).after(TOLERANCE)),
        };
        let pause = time(&self.pause).max(overdue);
        Vitals {
            pause,
            sync: time(&self.sync),
            unfinished_sync: time(&self.unfinished_sync),
            added_patience: time(&self.added_patience),
        }
    }

    pub(super) fn disk_hangs(&self) -> bool {
        self.unfinished_sync.load(Ordering::Relaxed) / 1_000_000 >= u64::from(SYNC_HANGS_MS)
    }
}

/// The health of the cluster, as this node sees it.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    /// What clients are told.
    pub reply: HealthReply,
    /// What has failed its latest trial. A go-ahead must do without it.
    pub doubts: Vec<Flaw>,
    /// What has failed for so long that it is no accident.
    pub flaws: Vec<Flaw>,
}

/// A diagnosis, with the node that has made it, and when.
#[derive(Debug)]
pub struct Published {
    /// This node.
    pub node: NodeId,
    /// The time of the diagnosis.
    pub at: MonoTime,
    /// The diagnosis.
    pub diagnosis: Diagnosis,
    /// When each node has last told the settings that the diagnosis compares.
    pub settings_heard: BTreeMap<NodeId, MonoTime>,
    /// Whether peers are labelled with their seats, so that a rejoin continues their series.
    pub has_seats: bool,
    /// The shortest TTL that would outlast a failover, by this node's measurements.
    pub safe_ttl: Duration,
    /// Whether `status` warns of it.
    pub warns_of_ttl: bool,
}

impl Published {
    fn own(&self) -> Option<&NodeHealth> {
        self.diagnosis.reply.nodes.iter().find(|report| report.node == self.node)
    }

    fn of_node(&self, value: fn(&NodeHealth) -> f64) -> Samples {
        self.own().map(|own| (String::new(), value(own))).into_iter().collect()
    }

    fn of_links(&self, value: fn(&LinkHealth) -> f64) -> Samples {
        let links = self.own().into_iter().flat_map(|own| &own.links);
        // While a seat has two nodes, the later one counts.
        let label = |node| if self.has_seats { seat_of(node) } else { node };
        let links: BTreeMap<_, _> = links.map(|link| (label(link.peer), value(link))).collect();
        links.into_iter().map(|(peer, value)| (format!("{{peer=\"{peer}\"}}"), value)).collect()
    }

    fn problems(&self) -> Samples {
        let samples = self.diagnosis.reply.problems.iter().map(|problem| {
            let nodes: Vec<_> = problem.nodes.iter().map(NodeId::to_string).collect();
            (format!("{{kind=\"{}\",nodes=\"{}\"}}", problem.kind, nodes.join(",")), 1.0)
        });
        samples.collect()
    }
}

/// The labels and the value of each sample.
type Samples = Vec<(String, f64)>;

/// A gauge that follows from the diagnosis.
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) labels: &'static str,
    pub(super) help: &'static str,
    samples: fn(&Published) -> Samples,
}

impl Family {
    pub(super) fn render(&self, page: &mut String, published: &Published) {
        for (labels, value) in (self.samples)(published) {
            let _ = writeln!(page, "{}{labels} {value}", self.name);
        }
    }
}

pub(super) const FAMILIES: &[Family] = &[
    Family {
        name: "leasehold_problem",
        labels: "kind, nodes",
        help: "1 for each problem of a node, a link or a zone that this node knows of.",
        samples: Published::problems,
    },
    Family {
        name: "leasehold_nodes_may_fail",
        labels: "",
        help: "How many more nodes may fail without the loss of the quorum.",
        samples: |it| vec![(String::new(), it.diagnosis.reply.may_fail.into())],
    },
    Family {
        name: "leasehold_safe_ttl_seconds",
        labels: "",
        help: "Estimate of the shortest TTL whose locks would outlast the failure of a shard leader.",
        samples: |it| vec![(String::new(), it.safe_ttl.as_secs_f64())],
    },
    Family {
        name: "leasehold_peer_round_trip_seconds",
        labels: "peer",
        help: "Typical round trip to a peer. An unanswered probe counts with its age.",
        samples: |it| it.of_links(|link| f64::from(link.round_trip_us.typical) / 1e6),
    },
    Family {
        name: "leasehold_peer_loss_ratio",
        labels: "peer",
        help: "Typical share of the packets to a peer that are lost.",
        samples: |it| it.of_links(|link| f64::from(link.loss_permille.typical) / 1e3),
    },
    Family {
        name: "leasehold_peer_silence_seconds",
        labels: "peer",
        help: "Age of the oldest unanswered probe of a peer, or failed new connection; 0 if there is none.",
        samples: |it| it.of_links(|link| f64::from(link.silent_ms) / 1e3),
    },
    Family {
        name: "leasehold_pause_seconds",
        labels: "",
        help: "Typical time that work waits because a core of this node does not run.",
        samples: |it| it.of_node(|own| f64::from(own.pause_us.typical) / 1e6),
    },
    Family {
        name: "leasehold_wal_unfinished_sync_seconds",
        labels: "",
        help: "Age of the oldest unfinished flush of the write-ahead log; 0 if there is none.",
        samples: |it| it.of_node(|own| f64::from(own.unfinished_sync_ms) / 1e3),
    },
];
