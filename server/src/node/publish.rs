//! Publishes the metrics and the health of a core and its shards, a few times a second.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_protocol::command::Level;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::member::Standing;

use crate::admin::{CoreHandle, Counter, Distribution, Gauge, Metrics, ShardReport};
use crate::allocations;
use crate::env::{Clock, Env, MonoTime};
use crate::net::{Connections, Router};
use crate::rt::clock::OsClock;
use crate::rt::executor::CoreGauges;
use crate::rt::net::{AcceptCounters, traffic};
use crate::shard::Shard;
use crate::tls::{Expiry, Tls};
use crate::wal::Wal;

/// Interval between a core's reports.
const EVERY: Duration = Duration::from_millis(250);

/// How long before its end a certificate is worth a warning, once a day.
const EXPIRES_SOON: Duration = Duration::from_hours(Expiry::SOON_DAYS as u64 * 24);
const WARN_AGAIN_AFTER: Duration = Duration::from_hours(24);

const NS_PER_US: u64 = 1_000;

/// Publishes reports as long as the core runs. Runs as one task.
pub(super) async fn run<E: Env>(
    metrics: CoreHandle,
    router: Rc<Router<E>>,
    connections: Rc<Connections>,
    wal: Wal<E>,
) {
    let mut former = Vec::new();
    metrics.set(Gauge::ConnectionsClientMax, connections.max() as i64);
    loop {
        let shards: Vec<_> = router.shards().cloned().collect();
        publish_shards(&metrics, router.peers().node(), &shards, &mut former);
        publish_wal(&metrics, &wal);
        metrics.set(Gauge::ConnectionsClient, connections.len() as i64);
        let peers = router.peers();
        metrics.set(Gauge::ConnectionsPeer, peers.accepted_len() as i64);
        metrics.peer_links().set(peers.links());
        metrics.follow(Counter::AcceptedClient, connections.accepted());
        let (received, sent) = traffic();
        metrics.follow(Counter::ReceivedBytes, received);
        metrics.follow(Counter::SentBytes, sent);
        metrics.follow(Counter::Allocations, allocations::of_thread());
        router.tell_cores();
        E::doze(EVERY).await;
    }
}

/// What was last reported of a shard.
#[derive(Clone, Copy, Default)]
struct Former {
    /// The last known leader and its term.
    leader: Option<(NodeId, u64)>,
    is_full: bool,
}

fn publish_shards<E: Env>(
    metrics: &CoreHandle,
    me: NodeId,
    shards: &[Rc<Shard<E>>],
    former: &mut Vec<Former>,
) {
    let (mut leases, mut holds, mut waiters) = (0, 0, 0);
    let (mut watches, mut history, mut bytes) = (0, 0, 0);
    former.resize(shards.len(), Former::default());
    for (shard, former) in shards.iter().zip(former.iter_mut()) {
        let raft = shard.group().status();
        let leader = shard.group().working_leader().filter(|_| shard.group().has_met_leader());
        let state = shard.state().borrow();
        leases += state.leases_len();
        holds += shard.holds_len();
        waiters += shard.waiters_len();
        watches += shard.watches_len();
        history += shard.history_len().0;
        bytes += state.size();
        // Only shard 0 has the table, in which a change ends after all shards have made it.
        let is_joining =
            state.members().node(me).is_some_and(|it| it.standing == Standing::Joining);
        let report = ShardReport {
            leader,
            leads: leader.is_some() && shard.group().leadership().is_some(),
            term: raft.term,
            applied_revision: state.revision().0,
            behind: raft.behind,
            has_caught_up: shard.group().has_caught_up(),
            votes: shard.group().membership().votes(me) && !is_joining,
            begun: state.begun(),
            is_upgraded: state.level() == Level::V3,
            last_token: state.last_token().0,
            purged_index: raft.purged_index,
            silence: shard.group().silent_for(),
            quarantine: shard.quarantine(),
            is_full: shard.is_full(),
            unsupported_leases: shard.unsupported_leases() as u64,
            is_stuck: shard.group().is_stuck(),
        };
        metrics.health().report(shard.id().0, &report);
        shard.publish_audited(leader.is_some() && report.has_caught_up);
        let elected = leader.map(|leader| (leader, raft.term));
        if elected.is_some() && elected != former.leader {
            if former.leader.is_some() {
                metrics.count(Counter::LeaderChanges);
            }
            former.leader = elected;
        }
        if report.is_full != former.is_full {
            former.is_full = report.is_full;
            log_fullness(shard, report.is_full);
        }
    }
    metrics.set(Gauge::Leases, leases as i64);
    metrics.set(Gauge::Holds, holds as i64);
    metrics.set(Gauge::Waiters, waiters as i64);
    metrics.set(Gauge::Watches, watches as i64);
    metrics.set(Gauge::WatchHistory, history as i64);
    metrics.set(Gauge::StateBytes, bytes as i64);
}

fn log_fullness<E: Env>(shard: &Shard<E>, is_full: bool) {
    let (shard, bytes) = (shard.id().0, shard.state().borrow().size());
    if is_full {
        tracing::warn!(
            shard,
            bytes,
            "the state or the log is full: new locks are refused while this node leads"
        );
    } else {
        tracing::info!(shard, bytes, "there is room for new locks again");
    }
}

fn publish_wal<E: Env>(metrics: &CoreHandle, wal: &Wal<E>) {
    let wal = wal.metrics();
    metrics.follow(Counter::WalSyncs, wal.syncs);
    metrics.follow(Counter::WalBytes, wal.stored_bytes);
    metrics.follow_distribution(Distribution::WalSync, &wal.sync_micros, NS_PER_US);
    metrics.set(Gauge::WalSegments, wal.segments as i64);
    if let Some(amplification) = wal.write_amplification {
        metrics.set(Gauge::WalWriteAmplification, (amplification * 1_000.0) as i64);
    }
}

/// The counters of the accepting threads.
pub(super) struct Accepts {
    /// On the client port.
    pub(super) client: Arc<AcceptCounters>,
    /// On the peer port.
    pub(super) peer: Arc<AcceptCounters>,
}

/// Publishes the counters of other threads, and the longest gap between two turns of each core's
/// event loop. Runs on a thread of its own, because a stalled core cannot report.
pub(super) fn watch_threads(
    gauges: Vec<Arc<CoreGauges>>,
    accepts: Accepts,
    tls: Option<Tls>,
    metrics: Arc<Metrics>,
    has_data_dir: impl Fn() -> bool + Send + 'static,
) {
    std::thread::spawn(move || {
        let first = metrics.handle(0);
        let mut warned = None;
        // The node has logged these at its start.
        let mut of_lists = (OsClock.now(), tls.as_ref().map(Tls::warnings).unwrap_or_default());
        let mut longest = vec![Duration::ZERO; gauges.len()];
        loop {
            std::thread::sleep(Duration::from_secs(1));
            if !has_data_dir() {
                super::linux::die(
                    crate::exit::Exit::StorageFailed,
                    "data-dir was deleted, emptied or covered by a mount",
                );
            }
            let failed = |counters: &AcceptCounters| counters.failed.load(Ordering::Relaxed);
            first.follow(Counter::AcceptErrors, failed(&accepts.client) + failed(&accepts.peer));
            let accepted = accepts.peer.accepted.load(Ordering::Relaxed);
            first.follow(Counter::AcceptedPeer, accepted);
            if let Some(tls) = &tls {
                warn_of_lists(tls.warnings(), &mut of_lists);
            }
            let expiry = tls.as_ref().map(Tls::expiry);
            let expires = expiry.as_ref().map_or(0, |expiry| expiry.at);
            if let Some(expiry) = expiry {
                warn_of_expiry(expiry, &mut warned);
            }
            for (core, gauges) in gauges.iter().enumerate() {
                let gap = gauges.take_longest_gap();
                let metrics = metrics.handle(core as u32);
                metrics.set(Gauge::CertificateExpires, expires);
                longest[core] = longest[core].max(gap);
                metrics.set(Gauge::ReactorStallMax, longest[core].as_nanos() as i64);
                metrics.record(Distribution::ReactorStall, gap.as_nanos() as u64);
            }
        }
    });
}

/// `warned` has the last warnings about revocation lists, and their time.
fn warn_of_lists(warnings: Vec<String>, warned: &mut (MonoTime, Vec<String>)) {
    let now = OsClock.now();
    if warnings != warned.1 || now.since(warned.0) >= WARN_AGAIN_AFTER {
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        *warned = (now, warnings);
    }
}

/// `warned` has the time of the last warning, and the certificate that it was about.
fn warn_of_expiry(expiry: Expiry, warned: &mut Option<(MonoTime, Expiry)>) {
    let (now, left) = (OsClock.now(), expiry.at - (OsClock.wall_ms() / 1000) as i64);
    let due = |(at, of): &(MonoTime, Expiry)| now.since(*at) >= WARN_AGAIN_AFTER || *of != expiry;
    if warned.as_ref().is_none_or(due) && left < EXPIRES_SOON.as_secs() as i64 {
        let (Expiry { key, subject, .. }, hours) = (&expiry, left.abs() / 3600);
        if left < 0 {
            tracing::warn!(subject, "the certificate of {key} expired {hours} hours ago");
        } else {
            tracing::warn!(subject, "the certificate of {key} expires in {hours} hours");
        }
        *warned = Some((now, expiry));
    }
}
