//! Native and gRPC clients compete for the same keys while gateways and leaders are killed.
//! `LEASEHOLD_LONG=1` runs it for five minutes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::watch::{EventKind, Outcome as Applied, Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold_check::history::{Claim, History, OpKind, Outcome, QueuedAt, Record, Recorder};
use leasehold_check::{self as check, Needs, Verdict};
use leasehold_grpc::{AcquireRequest, CampaignRequest, Grant};
use leasehold_harness::clock::{Deadline, now_ns};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::contention::{Contention, Plan, key_name};
use leasehold_harness::gateway::Gateway;
use leasehold_harness::{bare, runtime};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};

use crate::rig::{Caller, duration, lock, millis};

const KEYS: u32 = 6;
const TTL_MS: u64 = 2_000;
/// The number of the first gRPC client in the history.
const FIRST: u32 = 100;

#[derive(Default)]
struct Counts {
    grants: AtomicU64,
    /// Renewals at another gateway than the one that granted the lock.
    elsewhere: AtomicU64,
}

/// A gRPC client that sends each call to a random gateway.
struct Worker {
    number: u32,
    gateways: Vec<Caller>,
    recorder: Recorder,
    counts: Arc<Counts>,
    rng: SmallRng,
}

impl Worker {
    async fn run(mut self) {
        loop {
            let (key, at) = (key_name(self.rng.random_range(0..KEYS)), self.pick());
            let wait_ms = [0, 50, u32::MAX][self.rng.random_range(0..10_usize).min(2)];
            let limit =
                Duration::from_millis(if self.rng.random_ratio(1, 10) { 20 } else { 60_000 });
            let (kind, sent_ns) = (OpKind::Acquire { wait_ms }, now_ns());
            let Ok(Ok(grant)) = timeout(limit, self.acquire(at, &key, wait_ms)).await else {
                sleep(Duration::from_millis(5)).await;
                continue;
            };
            let granted = Outcome::Granted { token: grant.token, own_lease: None, revision: None };
            self.recorder.call(self.number, &key, kind, sent_ns, granted);
            self.counts.grants.fetch_add(1, Ordering::Relaxed);
            self.claim(&key, &grant, sent_ns, duration(grant.valid_for));
            self.hold(at, &key, &grant).await;
            // Some callers die, and are sure of their locks until these expire.
            if !self.rng.random_ratio(1, 200) {
                self.release(&key, &grant).await;
            }
        }
    }

    async fn acquire(&mut self, at: usize, key: &str, wait_ms: u32) -> Result<Grant, Status> {
        let (ttl, wait) = (millis(TTL_MS), millis(wait_ms.into()));
        if self.rng.random_ratio(1, 5) {
            let request = CampaignRequest { name: key.into(), ttl, wait, ..Default::default() };
            return self.gateways[at].locks().campaign(request).await.map(Response::into_inner);
        }
        self.gateways[at].acquire(AcquireRequest { ttl, wait, ..lock(key) }).await
    }

    /// Keeps a lock for a moment, or for longer than its TTL.
    async fn hold(&mut self, granted_at: usize, key: &str, grant: &Grant) {
        let renewals = if self.rng.random_ratio(1, 200) { 25 } else { self.rng.random_range(0..2) };
        for round in 0..renewals {
            sleep(Duration::from_millis(if round == 0 { 5 } else { 100 })).await;
            let (at, sent_ns) = (self.pick(), now_ns());
            if let Ok(valid_for) = self.gateways[at].renew(&grant.handle).await {
                self.claim(key, grant, sent_ns, valid_for);
                self.counts.elsewhere.fetch_add((at != granted_at).into(), Ordering::Relaxed);
            }
        }
    }

    async fn release(&mut self, key: &str, grant: &Grant) {
        let kind = OpKind::Release { token: grant.token };
        self.recorder.call(self.number, key, kind, now_ns(), Outcome::Unknown);
        for gateway in self.gateways.iter().cycle().skip(self.rng.random_range(0..2)).take(2) {
            if !gateway.release(&grant.handle).await.is_err_and(|it| it.code() != Code::NotFound) {
                return;
            }
        }
    }

    fn claim(&self, key: &str, grant: &Grant, sent_ns: u64, valid_for: Duration) {
        let (client, key, token) = (self.number, key.to_owned(), grant.token);
        let until_ns = sent_ns + valid_for.as_nanos() as u64;
        self.recorder.push(Record::Claim(Claim { client, key, token, at_ns: now_ns(), until_ns }));
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.gateways.len())
    }
}

/// For each token, the revisions at which its acquire was queued and granted. gRPC shows neither.
type Places = BTreeMap<u64, (Option<u64>, u64)>;

async fn follow(mut watch: Watch, places: &mut Places) {
    let mut queued = BTreeMap::new();
    while let Some(item) = watch.next().await {
        let WatchItem::Change { revision, events, .. } = item.expect("it goes on") else {
            continue;
        };
        for event in events {
            match event.kind {
                EventKind::Queued { lease, number, .. } => {
                    queued.insert((lease, number), revision.0);
                }
                EventKind::Granted { token, .. } => {
                    places.entry(token.0).or_insert((Some(revision.0), revision.0));
                }
                EventKind::WaitEnded {
                    lease, number, outcome: Applied::Granted(grant), ..
                } => {
                    places.insert(grant.token.0, (queued.remove(&(lease, number)), revision.0));
                }
                _ => {}
            }
        }
    }
}

/// Adds the places of the gRPC clients' grants, and returns how many of them had to wait.
fn add_places(history: &mut History, places: &Places) -> u64 {
    let mut waited = 0;
    for record in &mut history.records {
        if let Record::Op(op) = record
            && op.client >= FIRST
            && let Outcome::Granted { token, revision, .. } = &mut op.outcome
            && let (Some(&(Some(queued), granted)), Some(at_ns)) = (places.get(token), op.return_ns)
        {
            (op.queued, *revision) = (Some(QueuedAt { revision: queued, at_ns }), Some(granted));
            waited += u64::from(queued < granted);
        }
    }
    waited
}

#[test]
#[ignore = "slow"]
fn native_and_grpc_clients_exclude_each_other_under_faults() {
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let mut gateways = [(); 2].map(|()| Gateway::start(&cluster, &[]).expect("a gateway"));
    let (recorder, counts, runtime) =
        (Recorder::new(), Arc::<Counts>::default(), runtime::with_workers(1));
    let _inside = runtime.enter();
    let watch = runtime.block_on(cluster.client()).watch(WatchTarget::everything(), WatchFrom::Now);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let places = runtime.spawn(async move {
        let mut places = Places::new();
        tokio::select! { () = follow(watch.expect("a watch"), &mut places) => {}, _ = stopped => {} }
        places
    });
    let plan = Plan { clients: 4, keys: KEYS, hold_ms_max: 10, ..Plan::default() };
    let mut native = Contention::start(&cluster.endpoints(), &recorder, &plan);
    native.add_library_clients(&cluster.endpoints(), &recorder, &Plan { first_client: 4, ..plan });
    for number in FIRST..FIRST + 10 {
        let gateways = gateways.iter().map(|gateway| Caller::at(gateway.address)).collect();
        let (recorder, counts) = (recorder.clone(), Arc::clone(&counts));
        let rng = SmallRng::seed_from_u64(number.into());
        runtime.spawn(Worker { number, gateways, recorder, counts, rng }.run());
    }
    let progress = || {
        let (enough, deadline) =
            (counts.grants.load(Ordering::Relaxed) + 100, Deadline::after(2 * PATIENCE));
        while counts.grants.load(Ordering::Relaxed) < enough {
            assert!(!deadline.passed(), "the gRPC clients get no locks");
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let (end, mut rounds) = (Deadline::after(Duration::from_mins(5)), 0);
    while if bare::long() { !end.passed() } else { rounds < 2 } {
        progress();
        let gateway = &mut gateways[rounds % 2];
        gateway.process.kill().expect("killed");
        progress();
        *gateway = Gateway::start_at(gateway.address, &cluster, &[]).expect("a gateway");
        let leader = cluster.wait_leader(0, PATIENCE).expect("a leader");
        cluster.kill(leader).expect("killed");
        progress();
        cluster.revive(leader).expect("ready");
        rounds += 1;
    }
    let native_grants = native.grants();
    assert_eq!((native.lost(), native.stuck()), (0, 0));
    native.end();
    drop(stop);
    let mut history = recorder.history();
    let waited = add_places(&mut history, &runtime.block_on(places).expect("it ends"));
    let needs = Needs { handovers: 500, tokens: 500, queued_grants: 100, ..Needs::default() };
    let reports = [check::mutex::check, check::fence::check, check::fifo::check];
    let reports = reports.map(|check| check(&history, &needs));
    let [grants, elsewhere] =
        [&counts.grants, &counts.elsewhere].map(|it| it.load(Ordering::Relaxed));
    println!("{rounds} gateways and as many leaders killed; {native_grants} native grants");
    println!("gRPC: {grants} grants, {waited} after a wait; {elsewhere} renewals elsewhere");
    println!("{}", check::text(&reports));
    assert_eq!(check::worst(&reports), Verdict::Ok);
    assert!(native_grants >= 100 && waited >= 50 && elsewhere >= 20);
}
