//! A leader raises the token counter to the time that a quorum's clocks have reached.

use leasehold_protocol::command::{Level, OwnLease};
use leasehold_protocol::ids::Mode;
use leasehold_protocol::peer::envelope::Capabilities;
use leasehold_server::identity::least_counter;

use super::*;

const YEAR_MS: i64 = 365 * 86_400_000;
/// The tokens of two seconds.
const NEAR: u64 = 2_000 << 10;

impl Service {
    fn start_upgrades(&self) {
        for (node, shard) in &self.shards {
            let domain = self.cluster.machine(*node).domain;
            drop(self.cluster.world.spawn_in(domain, shard.clone().run_upgrade()));
        }
    }

    async fn until_upgraded(&self) {
        until("level 3", || self.shards.values().all(|shard| shard.level() == Level::V3)).await;
    }

    fn step_clock(&self, node: u64, by_ms: i64) {
        self.cluster.world.step_wall(self.cluster.machine(node).domain, by_ms);
    }

    /// Returns how far the next token is from the true time.
    async fn next_token_off_by(&self, leader: u64) -> u64 {
        let lease = self.open(leader).await;
        let token = self.acquire(leader, lease, 1).await.token;
        self.outcome(leader, release(lease, 3, token)).await;
        token.0.abs_diff(least_counter(token.0, SimClock.wall_ms(), SimClock.wall_ms(), 0))
    }
}

#[test]
fn one_wrong_clock_neither_moves_the_counter_nor_holds_it_back() {
    for wrong in 1..=3 {
        for by_ms in [10 * YEAR_MS, -YEAR_MS] {
            run(wrong, async move {
                let (service, leader) = Service::of_three().await;
                service.step_clock(wrong, by_ms);
                service.start_upgrades();
                service.until_upgraded().await;
                let off_by = service.next_token_off_by(leader).await;
                assert!(off_by < NEAR, "node {wrong} by {by_ms} ms: {off_by}");
            });
        }
    }
}

#[test]
fn the_next_leader_raises_it_again_although_a_clock_is_ahead_and_the_old_leader_silent() {
    run(4, async {
        let (service, old) = Service::of_three().await;
        service.start_upgrades();
        service.until_upgraded().await;
        service.next_token_off_by(old).await;
        sleep_ms(5_000).await;
        assert!(service.next_token_off_by(old).await > NEAR, "one leader counts on");
        service.step_clock(old % 3 + 1, YEAR_MS);
        service.isolate(old);
        let (new, _) = service.cluster.leader_but(old).await;
        assert!(service.next_token_off_by(new).await < NEAR);
    });
}

#[test]
fn the_end_of_a_quarantine_raises_it_too() {
    run(5, async {
        let service = Service::start_with(3, |_| {}, restored::restored_for(5_000)).await;
        let (leader, _) = service.cluster.leader().await;
        service.start_upgrades();
        service.until_upgraded().await;
        service.open(leader).await;
        until("it is over", || service.state(leader).quarantine_ms() == 0).await;
        assert!(service.next_token_off_by(leader).await < NEAR);
    });
}

#[test]
fn a_member_that_is_old_held_back_or_silent_keeps_the_shard_at_level_2() {
    let held_back = Capabilities::CURRENT.with(Capabilities::KEEPS_LEVEL_2);
    for (capabilities, code, why) in [
        (Some(Capabilities::REQUIRED), ErrorCode::TTL_OUT_OF_RANGE, "runs a release before 0.12.0"),
        (Some(held_back), ErrorCode::TTL_OUT_OF_RANGE, "has the setting rollback-to"),
        (None, ErrorCode::NOT_READY, "does not answer"),
    ] {
        run(6, async move {
            let (service, leader) = Service::of_three().await;
            let follower = leader % 3 + 1;
            let peers = service.cluster.running(follower).peers;
            match capabilities {
                Some(capabilities) => peers.capabilities.set(capabilities),
                None => service.isolate(follower),
            }
            service.start_upgrades();
            sleep_ms(3_000).await;
            assert_eq!(service.shards[&leader].level(), Level::V2, "{why}");

            let own = OwnLease { ttl_ms: (TTL_MS_MAX + 1) | OwnLease::MIN_HOLD, secret: SECRET };
            let (caller, key) = (caller(service.open(leader).await, 1), KEY.to_vec());
            let (mode, value) = (Mode::EXCLUSIVE, Vec::new());
            let replies = service.command(
                leader,
                Command::Acquire { caller, key, mode, own: Some(own), value, wait_ms: 0 },
            );
            let Reply::Error(error) = replies.reply("an answer", |_| true).await else {
                panic!("{why}")
            };
            assert!(error.code == code && error.message.contains(why), "{error}");

            if capabilities.is_some() {
                peers.capabilities.set(Capabilities::CURRENT);
                service.until_upgraded().await;
            }
        });
    }
}
