//! The metrics: one static table, and the cells that cores count in.
//!
//! Owns names and values. A core counts with relaxed atomic additions into cells of its own; no
//! lock, no allocation, no formatting. Only the admin thread reads across cores.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use hdrhistogram::Histogram as Hdr;

use super::health::Health;
use super::histogram::{Counts, Recorder};
use super::keys::KeyCells;
use super::peer_links::PeerLinks;

/// A metric's entry in the table.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The name of its family.
    pub name: &'static str,
    /// Its label within the family, as `kind="get"`, or "".
    pub label: &'static str,
    /// What it counts; the same for the whole family.
    pub help: &'static str,
    /// What a stored value is multiplied with when it is shown.
    pub scale: f64,
}

macro_rules! table {
    (
        $(#[$doc:meta])* $enum:ident;
        $($name:literal, $scale:literal, $help:literal { $($variant:ident $($label:literal)?,)* })*
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $enum { $($(#[doc = $help] $(#[doc = $label])? $variant,)*)* }

        impl $enum {
            /// The table, in the order of the variants.
            pub const TABLE: &'static [Spec] = &[$($(Spec {
                name: $name,
                label: concat!("" $(, $label)?),
                help: $help,
                scale: $scale,
            },)*)*];
        }
    };
}

table! {
    /// Totals that never fall.
    Counter;
    "leasehold_requests_total", 1.0, "Requests read from clients." {
        RequestOpen "kind=\"open\"",
        RequestAcquire "kind=\"acquire\"",
        RequestCancel "kind=\"cancel\"",
        RequestRelease "kind=\"release\"",
        RequestClose "kind=\"close\"",
        RequestForceRelease "kind=\"force_release\"",
        RequestRenew "kind=\"renew\"",
        // Renewals without a lease: clients send them to check a slow node.
        RequestProbe "kind=\"probe\"",
        RequestGet "kind=\"get\"",
        RequestList "kind=\"list\"",
        RequestOther "kind=\"other\"",
    }
    "leasehold_errors_total", 1.0, "Requests answered with an error, by its class." {
        ErrorRetryable "class=\"retryable\"",
        ErrorNotApplied "class=\"not_applied\"",
        ErrorUnknown "class=\"unknown\"",
    }
    "leasehold_refusals_total", 1.0, "Commands that the state machine refused, by error code." {
        RefusedHeld "code=\"held\"",
        RefusedAlreadyHeld "code=\"already_held\"",
        RefusedDelayed "code=\"delayed\"",
        RefusedNotOwner "code=\"not_owner\"",
        RefusedLeaseDead "code=\"lease_dead\"",
        RefusedQueueFull "code=\"queue_full\"",
        RefusedLeaseFull "code=\"lease_full\"",
        RefusedLeasesFull "code=\"leases_full\"",
        RefusedOther "code=\"other\"",
    }
    "leasehold_grants_total", 1.0, "Holds granted, as applied by this node." {
        Grants,
    }
    "leasehold_queued_total", 1.0, "Acquires that were queued, as applied by this node." {
        Queued,
    }
    "leasehold_releases_total", 1.0, "Holds that ended, by reason, as applied by this node." {
        EndReleased "reason=\"released\"",
        EndExpired "reason=\"lease_expired\"",
        EndClosed "reason=\"session_closed\"",
        EndForced "reason=\"forced\"",
    }
    "leasehold_lease_expiries_total", 1.0, "Leases that expired, as applied by this node." {
        Expiries,
    }
    "leasehold_expired_holds_total", 1.0,
    "Holds whose holder fell silent or crashed. The end of a minimum hold does not count." {
        ExpiredHolds,
    }
    "leasehold_leader_changes_total", 1.0,
    "Elections and transfers that gave a shard a leader, as seen by this node." {
        LeaderChanges,
    }
    "leasehold_leader_moves_total", 1.0,
    "Leaderships that this node transferred by itself, by reason." {
        MovedForNetwork "reason=\"network\"",
        MovedForPauses "reason=\"pauses\"",
        MovedForDisk "reason=\"disk\"",
        MovedForPriority "reason=\"priority\"",
    }
    "leasehold_batches_proposed_total", 1.0, "Batches of commands proposed as a leader." {
        BatchesProposed,
    }
    "leasehold_commands_applied_total", 1.0, "Commands applied by this node, as leader or follower." {
        CommandsApplied,
    }
    "leasehold_forwarded_total", 1.0, "Requests passed on to a shard's leader on another node." {
        Forwarded,
    }
    "leasehold_snapshots_total", 1.0, "Snapshots received from a leader and installed." {
        SnapshotsInstalled "kind=\"installed\"",
    }
    "leasehold_connections_accepted_total", 1.0, "Connections accepted." {
        AcceptedClient "port=\"client\"",
        AcceptedPeer "port=\"peer\"",
    }
    "leasehold_accept_errors_total", 1.0, "Failed accepts, for example for lack of file descriptors." {
        AcceptErrors,
    }
    "leasehold_reload_errors_total", 1.0,
    "Failed reloads, on SIGHUP or of changed TLS files; the node keeps its previous settings." {
        ReloadErrors,
    }
    "leasehold_backup_errors_total", 1.0,
    "Periodic backups that this node failed to write or to delete." {
        BackupErrors,
    }
    "leasehold_wal_syncs_total", 1.0, "Flushes of the write-ahead log." {
        WalSyncs,
    }
    "leasehold_wal_bytes_total", 1.0, "Bytes of records written to the write-ahead log." {
        WalBytes,
    }
    "leasehold_network_bytes_total", 1.0, "Bytes exchanged with clients and other nodes." {
        ReceivedBytes "direction=\"received\"",
        SentBytes "direction=\"sent\"",
    }
    "leasehold_allocations_total", 1.0, "Heap allocations of the core's thread." {
        Allocations,
    }
}

table! {
    /// Values that rise and fall.
    Gauge;
    "leasehold_connections", 1.0, "Open connections." {
        ConnectionsClient "port=\"client\"",
        ConnectionsPeer "port=\"peer\"",
    }
    "leasehold_connections_max", 1.0, "Maximum number of connections that the core accepts." {
        ConnectionsClientMax "port=\"client\"",
    }
    "leasehold_certificate_expires_seconds", 1.0,
    "Earliest expiry in the node's certificate chain, including the CA, in Unix time; 0 without TLS." {
        CertificateExpires,
    }
    "leasehold_client_certificate_expires_seconds", 1.0,
    "Earliest expiry among the long-lived certificates that clients have used at this node in the last hour, in Unix time; 0 if there is none." {
        ClientCertificateExpires,
    }
    "leasehold_last_backup_seconds", 1.0,
    "Unix time of the newest periodic backup known to this node; 0 if there is none." {
        LastBackup,
    }
    "leasehold_leases", 1.0, "Live leases of the core's shards." {
        Leases,
    }
    "leasehold_holds", 1.0, "Holds of the core's shards." {
        Holds,
    }
    "leasehold_waiters", 1.0, "Queued acquires of the core's shards." {
        Waiters,
    }
    "leasehold_watches", 1.0, "Watches of the core's shards." {
        Watches,
    }
    "leasehold_watch_history_events", 1.0, "Past events that the core's shards keep for watches." {
        WatchHistory,
    }
    "leasehold_state_bytes", 1.0, "Size of the states of the core's shards; see `state-max-mib`." {
        StateBytes,
    }
    "leasehold_wal_segments", 1.0, "Segment files of the write-ahead log in use." {
        WalSegments,
    }
    "leasehold_wal_write_amplification", 0.001,
    "Bytes written by the process per byte that the log had to write: a healthy value is close to 1." {
        WalWriteAmplification,
    }
    "leasehold_reactor_stall_max_seconds", 1e-9,
    "Longest time between two turns of the core's event loop since the start." {
        ReactorStallMax,
    }
    "leasehold_io", 1.0, "1 for the I/O interface that the core uses." {
        IoUring "io=\"uring\"",
        IoEpoll "io=\"epoll\"",
    }
}

table! {
    /// Distributions. Durations are recorded in nanoseconds, those that may be hours in microseconds.
    Distribution;
    "leasehold_request_seconds", 1e-9,
    "Time from reading a request to its first reply, excluding any wait for a lock." {
        TookOpen "kind=\"open\"",
        TookAcquire "kind=\"acquire\"",
        TookCancel "kind=\"cancel\"",
        TookRelease "kind=\"release\"",
        TookClose "kind=\"close\"",
        TookForceRelease "kind=\"force_release\"",
        TookRenew "kind=\"renew\"",
        TookProbe "kind=\"probe\"",
        TookGet "kind=\"get\"",
        TookList "kind=\"list\"",
        TookOther "kind=\"other\"",
    }
    "leasehold_wait_seconds", 1e-6,
    "Time that a queued acquire waited, by result, as seen by the node of its client." {
        WaitGranted "result=\"granted\"",
        WaitTimedOut "result=\"timed_out\"",
        // Its client cancelled it, or lost its lease.
        WaitAbandoned "result=\"abandoned\"",
    }
    "leasehold_hold_seconds", 1e-6, "Time that a hold lasted, as applied by this node." {
        Hold,
    }
    "leasehold_wal_sync_seconds", 1e-9, "Duration of a flush of the write-ahead log." {
        WalSync,
    }
    "leasehold_queue_seconds", 1e-9, "Time that a command waited in the leader's fair queue." {
        Queue,
    }
    "leasehold_commit_seconds", 1e-9, "Time from proposing a batch to applying it; applied batches only." {
        Commit,
    }
    "leasehold_confirm_seconds", 1e-9, "Duration of a read-index round; successful rounds only." {
        Confirm,
    }
    "leasehold_batch_commands", 1.0, "Number of commands in a proposed batch." {
        BatchCommands,
    }
    "leasehold_reactor_stall_seconds", 1e-9,
    "Longest time between two turns of a core's event loop, one value for each second." {
        ReactorStall,
    }
}

table! {
    /// What is counted for each identity. Names that end in `_total` are counters, the others gauges.
    ByTenant;
    "leasehold_tenant_requests_total", 1.0, "Requests that the tenant sent to this node." {
        Requests,
    }
    "leasehold_tenant_denied_total", 1.0, "Requests answered with `permission_denied`." {
        Denied,
    }
    "leasehold_tenant_over_quota_total", 1.0, "Requests and connections refused by a quota." {
        OverQuota,
    }
    "leasehold_tenant_grants_total", 1.0, "Holds granted, as applied by this node." {
        Grants,
    }
    "leasehold_tenant_expired_total", 1.0, "Holds whose holder fell silent or crashed." {
        Expired,
    }
    "leasehold_tenant_connections", 1.0, "Open connections to this node." {
        Connections,
    }
    "leasehold_tenant_watches", 1.0, "Watches at this node." {
        Watches,
    }
    "leasehold_tenant_sessions", 1.0, "Sessions, summed over all shards." {
        Sessions,
    }
    "leasehold_tenant_locks", 1.0, "Keys held or waited for, summed over all shards." {
        Locks,
    }
}

/// All metrics of a process.
#[derive(Debug)]
pub struct Metrics {
    cores: Box<[CoreMetrics]>,
    health: Health,
    pub(super) keys: KeyCells,
}

impl Metrics {
    /// Creates the cells for this number of cores and shards.
    pub fn new(cores: u32, shards: u32) -> Arc<Self> {
        assert!(cores > 0, "a node has a core");
        let health = Health::new(cores, shards);
        let cores = (0..cores).map(|_| CoreMetrics::new()).collect();
        Arc::new(Self { cores, health, keys: KeyCells::new(shards) })
    }

    /// Returns the cells of one core, which that core keeps.
    pub fn handle(self: &Arc<Self>, core: u32) -> CoreHandle {
        assert!((core as usize) < self.cores.len(), "no core {core}");
        CoreHandle { metrics: self.clone(), core: core as usize }
    }

    /// The node's and its shards' health.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Returns the sum of a counter over all cores.
    pub(crate) fn total(&self, counter: Counter) -> u64 {
        self.cores().iter().map(|core| core.counter(counter as usize)).sum()
    }

    pub(super) fn cores(&self) -> &[CoreMetrics] {
        &self.cores
    }

    /// Returns what all cores together have recorded of a distribution.
    pub(super) fn merged(&self, distribution: usize) -> Counts {
        let mut all = Counts::empty();
        for core in &self.cores {
            all.merge(&core.recorders[distribution].counts());
        }
        all
    }
}

/// One core's cells. Any thread may count in them; only its own core should.
#[derive(Debug)]
pub struct CoreMetrics {
    counters: Box<[AtomicU64]>,
    gauges: Box<[AtomicI64]>,
    recorders: Box<[Recorder]>,
    peer_links: PeerLinks,
}

impl CoreMetrics {
    fn new() -> Self {
        Self {
            counters: Counter::TABLE.iter().map(|_| AtomicU64::new(0)).collect(),
            gauges: Gauge::TABLE.iter().map(|_| AtomicI64::new(0)).collect(),
            recorders: Distribution::TABLE.iter().map(|_| Recorder::new()).collect(),
            peer_links: PeerLinks::default(),
        }
    }

    /// Counts one.
    pub fn count(&self, counter: Counter) {
        self.add(counter, 1);
    }

    /// Counts `n`.
    pub fn add(&self, counter: Counter, n: u64) {
        self.counters[counter as usize].fetch_add(n, Ordering::Relaxed);
    }

    /// Sets a gauge, in stored units (see `Spec::scale`).
    pub fn set(&self, gauge: Gauge, value: i64) {
        self.gauges[gauge as usize].store(value, Ordering::Relaxed);
    }

    /// Adds `delta` to a gauge.
    pub fn shift(&self, gauge: Gauge, delta: i64) {
        self.gauges[gauge as usize].fetch_add(delta, Ordering::Relaxed);
    }

    /// The core's connections to each peer.
    pub fn peer_links(&self) -> &PeerLinks {
        &self.peer_links
    }

    /// Records a value of a distribution, in stored units (see `Spec::scale`).
    pub fn record(&self, distribution: Distribution, value: u64) {
        self.recorders[distribution as usize].record(value);
    }

    /// Sets a counter to a total that is counted elsewhere and never falls.
    pub fn follow(&self, counter: Counter, total: u64) {
        self.counters[counter as usize].store(total, Ordering::Relaxed);
    }

    /// Replaces a distribution by one that is recorded elsewhere since the start, in units of
    /// `scale` stored units (1000 for microseconds). This is about a thousand stores, so call it at
    /// most once a second.
    pub fn follow_distribution(&self, distribution: Distribution, hdr: &Hdr<u64>, scale: u64) {
        self.recorders[distribution as usize].follow(hdr, scale);
    }

    pub(super) fn counter(&self, index: usize) -> u64 {
        self.counters[index].load(Ordering::Relaxed)
    }

    pub(super) fn gauge(&self, index: usize) -> i64 {
        self.gauges[index].load(Ordering::Relaxed)
    }
}

/// One core's cells, with a reference that keeps them alive.
#[derive(Clone, Debug)]
pub struct CoreHandle {
    metrics: Arc<Metrics>,
    core: usize,
}

impl Deref for CoreHandle {
    type Target = CoreMetrics;

    fn deref(&self) -> &CoreMetrics {
        &self.metrics.cores[self.core]
    }
}

impl CoreHandle {
    /// The node's and its shards' health.
    pub fn health(&self) -> &Health {
        &self.metrics.health
    }

    /// The values of the audited keys.
    pub fn keys(&self) -> &KeyCells {
        &self.metrics.keys
    }
}
