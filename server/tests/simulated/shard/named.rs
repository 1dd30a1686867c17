//! Lock-delays and shortened leases end on time across changes of leader (G3).

use leasehold_protocol::command::Want;
use leasehold_protocol::request::ShortenRequest;
use leasehold_testkit::plain;

use super::*;

const NAMED_MS: u32 = 20_000;
/// Long enough that no record of a silent lease falls within the named time.
const LONG_TTL_MS: u32 = 300_000;

#[derive(Clone, Copy, Debug)]
enum Change {
    Transfers,
    Election,
    RollingRestart,
}

impl Service {
    /// Returns the leader once it serves.
    async fn serving(&self) -> u64 {
        let (leader, _) = self.cluster.leader().await;
        self.open(leader).await;
        leader
    }

    async fn hand_on(&self) {
        let leader = self.serving().await;
        let group = self.cluster.group(leader);
        let transfer = async move { group.transfer(Some(NodeId(leader % 3 + 1))).await };
        let moved =
            self.cluster.world.spawn_in(self.cluster.machine(leader).domain, transfer).await;
        self.cluster.leader_but(leader).await;
        moved.expect("nobody kills it").expect("it moves");
    }

    async fn restart(&mut self, node: u64) {
        self.cluster.kill(node);
        sleep_ms(1_000).await;
        self.cluster.start(node).await.expect("it starts");
        let running = self.cluster.running(node);
        let start = async move { start_shard(&running, Token(100).into(), None).0 };
        let shard = self.cluster.world.spawn_in(self.cluster.machine(node).domain, start).await;
        self.shards.insert(node, shard.expect("nobody kills it"));
        sleep_ms(1_000).await;
    }

    async fn change_leader(&mut self, change: Change) {
        match change {
            Change::Transfers => {
                for _ in 0..4 {
                    self.hand_on().await;
                }
            }
            Change::Election => self.restart(self.serving().await).await,
            Change::RollingRestart => {
                for node in 1..=3 {
                    self.restart(node).await;
                }
                self.hand_on().await;
            }
        }
    }

    async fn shorten(&self, node: u64, lease: LeaseId) {
        let (shard, secret, timeout_ms) = (SHARD, SECRET, TIMEOUT_MS);
        let request = ShortenRequest {
            shard,
            lease,
            secret,
            remaining_ms: NAMED_MS,
            close: true,
            timeout_ms,
        };
        let replies = self.ask(node, Request::Shorten(request));
        replies.reply("it is shortened", |reply| matches!(reply, Reply::Outcome(_))).await;
    }
}

/// Changes the leader in the middle of a named time that has just begun.
async fn assert_on_time(mut service: Service, change: Change, lasts: impl Fn(&State) -> bool) {
    let began = SimClock.now();
    sleep_ms(8_000).await;
    service.change_leader(change).await;
    let elapsed_ms = || SimClock.now().since(began).as_millis() as u32;
    while (1..=3).all(|node| lasts(&service.state(node))) && elapsed_ms() < 2 * NAMED_MS {
        sleep_ms(5).await;
    }
    let lasted_ms = elapsed_ms();
    // The pad of the long TTL is 300 ms.
    assert!((NAMED_MS - 20..NAMED_MS + 400).contains(&lasted_ms), "{change:?}: {lasted_ms} ms");
}

#[test]
fn a_lock_delay_ends_on_time() {
    for change in [Change::Transfers, Change::Election, Change::RollingRestart] {
        run(80, async {
            let (service, leader) = Service::of_three().await;
            let lease = service.open(leader).await;
            let want =
                Want { key: KEY.to_vec(), mode: Mode::EXCLUSIVE, limit: 0, reentrant: false };
            let acquire = plain::acquire_all(caller(lease, 1), vec![want], 0, NAMED_MS);
            let token = plain::granted(&service.outcome(leader, acquire).await).token;
            until("the delay begins", || service.state(leader).is_delayed(token)).await;
            assert_on_time(service, change, |state| state.is_delayed(token)).await;
        });
    }
}

#[test]
fn a_shortened_lease_ends_on_time() {
    for change in [Change::Transfers, Change::Election, Change::RollingRestart] {
        run(81, async {
            let (service, leader) = Service::of_three().await;
            let lease = service.open_for(leader, LONG_TTL_MS).await;
            service.shorten(leader, lease).await;
            assert_on_time(service, change, |state| state.lease(lease).is_some()).await;
        });
    }
}

/// The second leader has never heard of the shortening, so it renews the lease. The third has heard of
/// it from the first.
#[test]
fn a_deadline_does_not_outlive_a_later_renewal() {
    run(82, async {
        let (mut service, first) = Service::of_three().await;
        let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
        let lease = service.open_for(first, LONG_TTL_MS).await;
        service.shorten(first, lease).await;
        sleep_ms(100).await;
        // Without a shard, the second node keeps the log but asks for no deadlines.
        service.cluster.kill(second);
        service.cluster.start(second).await.expect("it starts");
        service.cluster.agree().await;
        service.hand_on().await;
        let running = service.cluster.running(second);
        let start = async move { start_shard(&running, Token(100).into(), None).0 };
        let shard =
            service.cluster.world.spawn_in(service.cluster.machine(second).domain, start).await;
        service.shards.insert(second, shard.expect("nobody kills it"));
        sleep_ms(100).await;
        let renewal = service.renew(second, lease);
        until("it is renewed", || renewal.renewal() == Some(Ok(()))).await;
        service.hand_on().await;
        assert_eq!(service.serving().await, third);
        sleep_ms(u64::from(NAMED_MS) + 2_000).await;
        assert!(!service.has_ended(third, lease));
    });
}
