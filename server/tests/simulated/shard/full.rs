//! A shard whose state or log is full refuses what adds to it, and nothing else (G9).

use crate::raft_support::wal_config;
use leasehold_protocol::limits::VALUE_LEN_MAX;
use leasehold_protocol::reply::ErrorReply;
use leasehold_protocol::request::HoldsRequest;
use leasehold_server::env::channels::Notify;
use leasehold_server::shard::UNDER_WAY_MAX;
use leasehold_server::wal::WalConfig;
use leasehold_testkit::plain;

use super::*;

const LONG_TTL_MS: u32 = 600_000;

fn key(number: u64) -> Vec<u8> {
    format!("key {number}").into_bytes()
}

/// Acquires a key of its own with the longest value.
fn acquire_much(lease: LeaseId, number: u64) -> Command {
    let value = vec![7; VALUE_LEN_MAX];
    let (caller, key, mode) = (caller(lease, number), key(number), Mode::EXCLUSIVE);
    Command::Acquire { caller, key, mode, own: None, value, wait_ms: 0 }
}

/// Writes much to the log, and leaves the state as large as it is.
fn set_value(lease: LeaseId, number: u64, token: Token) -> Command {
    let caller = Caller { floor: Number(number - 1), ..caller(lease, number) };
    let value = vec![number as u8; VALUE_LEN_MAX];
    Command::SetValue { caller, key: KEY.to_vec(), token, value }
}

impl Service {
    /// The command's outcome, or the error.
    async fn answer(&self, node: u64, command: Command) -> Result<Outcome, ErrorReply> {
        match self.command(node, command).reply("an answer", |_| true).await {
            Reply::Outcome(reply) => Ok(reply.outcome),
            Reply::Error(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "compute"]
fn a_full_state_still_takes_releases_renewals_and_expiries() {
    run(1, async {
        let (service, leader) = Service::of_three().await;
        let lease = service.open_for(leader, LONG_TTL_MS).await;
        let silent = service.open(leader).await;
        let mut grants = Vec::new();
        let refusal = loop {
            let number = 3 * grants.len() as u64 + 1;
            match service.answer(leader, acquire_much(lease, number)).await {
                Ok(Outcome::Granted(grant)) => grants.push((number, grant.token)),
                Ok(other) => panic!("{other:?}"),
                Err(refusal) => break refusal,
            }
            assert!(grants.len() < 2_000, "nothing limits the state");
        };
        assert_eq!(refusal.code, ErrorCode::BUSY);
        assert!(refusal.message.contains("no room"), "{}", refusal.message);
        assert!(service.state(leader).size() >= STATE_SIZE_MAX);

        let renewal = service.renew(leader, lease);
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
        until("the silent lease ends", || service.has_ended(leader, silent)).await;
        for (number, token) in &grants[..3] {
            let (caller, key) = (caller(lease, number + 2), key(*number));
            let release = Command::Release { caller, key, token: *token };
            let released = service.answer(leader, release).await;
            assert!(matches!(released, Ok(Outcome::Released { .. })), "{released:?}");
        }
        // The refusal was not remembered.
        let number = 3 * grants.len() as u64 + 1;
        let granted = service.answer(leader, acquire_much(lease, number)).await;
        assert!(matches!(granted, Ok(Outcome::Granted(_))), "{granted:?}");
    });
}

/// The log has room for 2 MiB, and nothing but the lack of it gets the log shortened.
#[test]
#[ignore = "compute"]
fn writers_wait_until_a_full_log_is_shortened() {
    run(2, async {
        let wal = WalConfig { segments_max: 8, ..wal_config() };
        let cluster = Cluster { wal, ..Cluster::new(3) };
        cluster.form().await;
        let service = Service::over(cluster, Token(100).into()).await;
        let (leader, _) = service.cluster.leader().await;
        let lease = service.open_for(leader, LONG_TTL_MS).await;
        let token = service.acquire(leader, lease, 1).await.token;
        let mut refused = 0;
        for number in 4..1_500 {
            let set = set_value(lease, number, token);
            while let Err(refusal) = service.answer(leader, set.clone()).await {
                refused += usize::from(refusal.code == ErrorCode::BUSY);
                sleep_ms(100).await;
            }
        }
        assert!(refused > 0, "INVALID: the log was never full");
        for node in service.cluster.machines.keys() {
            let failed = service.cluster.running(*node).wal.failed();
            assert!(failed.is_none(), "node {node}: {failed:?}");
        }
    });
}

/// Fills the leader's disk and its log. Returns its first refusal, or none if its log fails before.
async fn refusal_on_a_full_disk(service: &Service, lease: LeaseId, token: Token) -> Option<u64> {
    let (leader, _) = service.cluster.leader().await;
    let disk = service.cluster.machine(leader).disk.borrow().clone();
    let capacity = Some(disk.used_bytes());
    disk.set_config(SimDiskConfig { capacity, ..SimDiskConfig::default() });
    let wal = service.cluster.running(leader).wal;
    for number in 4..1_000 {
        let answer = service.answer(leader, set_value(lease, number, token)).await;
        if wal.failed().is_some() {
            return None;
        }
        match answer {
            Ok(_) => {}
            Err(refusal) => {
                assert_eq!(refusal.code, ErrorCode::BUSY, "{refusal:?}");
                return Some(number);
            }
        }
    }
    panic!("INVALID: the disk was never full");
}

/// Others have room, and lead as soon as it ends.
#[test]
#[ignore = "compute"]
fn a_leader_on_a_full_disk_refuses_nothing() {
    run(4, async {
        let (service, leader) = Service::of_three().await;
        let lease = service.open_for(leader, LONG_TTL_MS).await;
        let token = service.acquire(leader, lease, 1).await.token;
        assert_eq!(refusal_on_a_full_disk(&service, lease, token).await, None);
        service.cluster.leader_but(leader).await;
    });
}

#[test]
fn a_single_node_on_a_full_disk_still_takes_releases() {
    run(5, async {
        let service = Service::start(1, |_| {}).await;
        let lease = service.open_for(1, LONG_TTL_MS).await;
        let token = service.acquire(1, lease, 1).await.token;
        let refused = refusal_on_a_full_disk(&service, lease, token).await;
        let number = refused.expect("nobody else could lead");
        let released = service.answer(1, release(lease, number + 1, token)).await;
        assert!(matches!(released, Ok(Outcome::Released { .. })), "{released:?}");
    });
}

/// Equal disks fill up together: the log reaches the end of all three before snapshots shorten it. The
/// nodes end, and serve again once they are started again, though nobody made room. By then, writes
/// come no faster than snapshots can free space for them.
#[test]
#[ignore = "compute"]
fn a_cluster_whose_disks_filled_up_together_serves_again() {
    run(6, async {
        let (service, leader) = Service::of_three().await;
        let lease = service.open_for(leader, LONG_TTL_MS).await;
        let token = service.acquire(leader, lease, 1).await.token;
        for machine in service.cluster.machines.values() {
            // Eight segments, and a little more.
            let capacity = Some(8 * wal_config().segment_len + 100_000);
            machine.disk.borrow().set_config(SimDiskConfig { capacity, ..Default::default() });
        }
        let works = |node: &u64| service.cluster.running(*node).wal.failed().is_none();
        let mut number = 4;
        while service.cluster.machines.keys().filter(|node| works(node)).count() > 1 {
            assert!(number < 60_000, "INVALID: the disks were never full");
            let leader = service.cluster.leader_now().map(|(leader, _)| leader);
            if let Some(leader) = leader.filter(works) {
                drop(service.command(leader, set_value(lease, number, token)));
            }
            number += 1;
            sleep_ms(1).await;
        }
        let cluster = service.cluster;
        for node in cluster.machines.keys() {
            cluster.kill(*node);
            cluster.start(*node).await.expect("it needs no more than a little space");
        }
        let service = Service::over(cluster, Token(100).into()).await;
        for number in number..number + 300 {
            sleep_ms(100).await;
            let mut refused = 0;
            loop {
                let (leader, _) = service.cluster.leader().await;
                let answer = service.answer(leader, set_value(lease, number, token)).await;
                let Err(refusal) = answer else { break };
                refused += 1;
                assert!(refused < 100, "there is never any room: {refusal:?}");
                sleep_ms(100).await;
            }
        }
        for node in service.cluster.machines.keys() {
            let failed = service.cluster.running(*node).wal.failed();
            assert!(failed.is_none(), "node {node}: {failed:?}");
        }
    });
}

/// Notifies of each answer.
struct Answered(Rc<Notify>);

impl ReplySink for Answered {
    fn reply(&self, _id: u64, _reply: &Reply) {
        self.0.notify_one();
    }
}

/// One round confirms many reads at once. Renewals find room beside them, and other tasks run
/// between them.
#[test]
#[ignore = "compute"]
fn a_crowd_of_reads_holds_nobody_up() {
    reads_give_way(Freshness::Linearizable);
}

#[test]
#[ignore = "compute"]
fn a_crowd_of_stale_reads_holds_nobody_up() {
    reads_give_way(Freshness::Stale);
}

fn reads_give_way(freshness: Freshness) {
    // The rest of the places is for renewals.
    const READS: usize = UNDER_WAY_MAX / 4 * 3;
    run(3, async move {
        let (service, leader) = Service::of_three().await;
        let lease = service.open_for(leader, LONG_TTL_MS).await;
        let (shard, answered) = (service.shards[&leader].clone(), Rc::new(Notify::new()));
        let (crowd, sink) = (shard.clone(), answered.clone());
        let ask_all = async move {
            for id in 0..READS as u64 {
                let get = plain::get(KEY, freshness, TIMEOUT_MS);
                let to = ReplyTo::new(Rc::new(Answered(sink.clone())), id);
                crowd.submit(get, to, Origin::Client);
            }
            assert_eq!(crowd.under_way_len(), READS);
        };
        let asked = service.cluster.world.spawn_in(service.cluster.machine(leader).domain, ask_all);
        asked.await.expect("nobody kills it");
        let renewal = service.renew(leader, lease);
        answered.notified().await;
        let holds = HoldsRequest { shard: SHARD, lease, secret: SECRET, timeout_ms: TIMEOUT_MS };
        let holds = service.ask(leader, Request::Holds(holds));
        // Turns of the crowd after the urgent read has overtaken it.
        let mut turns = 0;
        // The renewal may wait for another round.
        while shard.under_way_len() > 1 {
            turns += usize::from(matches!(holds.last(), Some(Reply::Holds(_))));
            SimRt::sleep(Duration::from_micros(50)).await;
        }
        assert!(turns > 100, "{turns} turns");
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
    });
}

#[test]
#[ignore = "compute"]
fn a_follower_forwards_renewals_and_releases_beside_a_crowd_of_reads() {
    // More than a connection to the leader carries at a time.
    const READS: usize = 5_000;
    run(4, async {
        let (service, leader) = Service::of_three().await;
        let follower = leader % 3 + 1;
        let lease = service.open_for(follower, LONG_TTL_MS).await;
        let grant = service.acquire(follower, lease, 1).await;
        let reads: Vec<Replies> = (0..READS).map(|_| service.get(follower)).collect();
        SimRt::sleep(Duration::from_micros(1)).await;
        let errors: Vec<_> =
            reads.iter().filter(|read| read.last().is_some()).map(Replies::error).collect();
        let is_full =
            !errors.is_empty() && errors.iter().all(|code| *code == Some(ErrorCode::BUSY));
        assert!(is_full, "INVALID: the connection has room");
        let (key, holders_after, freshness) = (KEY.to_vec(), LeaseId(0), Freshness::Stale);
        let stale = GetRequest { key, holders_after, freshness, timeout_ms: TIMEOUT_MS };
        let stale = service.ask(follower, Request::Get(stale));
        let renewal = service.renew(follower, lease);
        let holds = HoldsRequest { shard: SHARD, lease, secret: SECRET, timeout_ms: TIMEOUT_MS };
        let holds = service.ask(follower, Request::Holds(holds));
        let released = service.outcome(follower, release(lease, 3, grant.token)).await;
        assert!(matches!(released, Outcome::Released { .. }), "{released:?}");
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
        holds.reply("its holds", |reply| matches!(reply, Reply::Holds(_))).await;
        let stale = stale.reply("a stale read", |_| true).await;
        let knows_age = matches!(&stale, Reply::Keys(page) if page.age_ms.is_some());
        assert!(knows_age, "the follower's own question to the leader was refused: {stale:?}");
    });
}
