//! A leader whose process is gone is replaced at once, and no other one.

use std::time::Duration;

use leasehold_server::raft::types::Leadership;
use leasehold_sim_env::rt::{DomainId, SimRt};
use openraft::AsyncRuntime as _;

use crate::raft_support::{Cluster, addr, opening, run, sleep_ms};

/// Less than any timeout allows.
const AT_ONCE_MS: u64 = 25;
/// The shortest time after which a follower gives a silent leader up. The last heartbeat may have
/// come 60 ms before.
const SILENCE_MS: u64 = 90;

/// A cluster that has served, and its leader.
struct Led {
    cluster: Cluster,
    leader: u64,
    leadership: Leadership,
    followers: Vec<u64>,
}

impl Led {
    /// `seed` decides how long ago the last heartbeat was.
    async fn start(nodes: u64, seed: u64) -> Self {
        let cluster = Cluster::formed(nodes).await;
        cluster.open_lease(0).await;
        sleep_ms(100 + seed).await;
        let (leader, leadership) = cluster.leader().await;
        let followers = (1..=nodes).filter(|node| *node != leader).collect();
        Self { cluster, leader, leadership, followers }
    }

    fn domain(&self, node: u64) -> DomainId {
        self.cluster.machine(node).domain
    }

    /// Delays what the leader sends to a follower.
    fn delay(&self, follower: u64, delay: Duration) {
        self.cluster.net.set_delay(self.domain(self.leader), self.domain(follower), delay, delay);
    }

    fn reset(&self, follower: u64) {
        self.cluster.net.break_streams(self.domain(self.leader), self.domain(follower));
    }

    /// Returns the time until a later leader has committed, which must take one election.
    async fn replaced_after_ms(&self) -> u64 {
        let began_ns = self.cluster.world.now_ns();
        while self.cluster.leader().await.1 == self.leadership {
            sleep_ms(1).await;
        }
        self.cluster.open_lease(1).await;
        assert_eq!(self.cluster.leader().await.1.term, self.leadership.term + 1);
        (self.cluster.world.now_ns() - began_ns) / 1_000_000
    }

    async fn assert_replaced_at_once(&self, seed: u64) {
        let took_ms = self.replaced_after_ms().await;
        assert!(took_ms <= AT_ONCE_MS, "seed {seed}: {took_ms} ms");
    }

    fn assert_no_election(&self) {
        for node in self.cluster.machines.keys() {
            assert_eq!(self.cluster.group(*node).status().term, self.leadership.term);
        }
    }
}

/// Runs `test` on three and on five nodes, with many seeds.
fn on_clusters(test: impl AsyncFn(Led, u64) + Copy + 'static) {
    for seed in 0..20 {
        run(seed, async move {
            let led = Led::start(3 + seed % 2 * 2, seed).await;
            let ended = SimRt::timeout(Duration::from_secs(10), test(led, seed)).await;
            assert!(ended.is_ok(), "seed {seed}: it does not end");
        });
    }
}

#[test]
#[ignore = "compute"]
fn a_killed_leader_is_replaced_at_once() {
    on_clusters(async |led, seed| {
        led.cluster.kill(led.leader);
        led.assert_replaced_at_once(seed).await;
    });
}

#[test]
#[ignore = "compute"]
fn followers_may_find_it_out_in_any_order() {
    on_clusters(async |led, seed| {
        for follower in &led.followers {
            led.delay(*follower, Duration::from_micros(led.cluster.world.rng().below(5_000)));
        }
        led.cluster.kill(led.leader);
        led.assert_replaced_at_once(seed).await;
    });
}

#[test]
#[ignore = "compute"]
fn followers_with_shorter_logs_delay_nothing() {
    on_clusters(async |led, seed| {
        let mut behind = led.followers.clone();
        behind.rotate_left((seed / 2) as usize % led.followers.len());
        behind.truncate(led.followers.len() / 2);
        for node in &behind {
            led.delay(*node, Duration::from_millis(50));
        }
        led.cluster.open_lease(2).await;
        let last = |node| led.cluster.group(node).status().last_index;
        for node in behind {
            assert!(last(node) < last(led.leader));
            led.cluster.net.reset_delays();
            led.cluster.net.lose_streams(led.domain(led.leader), led.domain(node));
        }
        led.cluster.kill(led.leader);
        led.assert_replaced_at_once(seed).await;
    });
}

#[test]
#[ignore = "compute"]
fn a_dying_process_may_close_its_listener_last() {
    on_clusters(async |led, seed| {
        led.cluster.kill(led.leader);
        let host = led.cluster.net.host(led.domain(led.leader));
        let mut listener = host.listen(&addr(led.leader)).expect("the address is free");
        let resets = async {
            loop {
                drop(listener.accept().await);
            }
        };
        SimRt::select2(resets, sleep_ms(5)).await;
        drop(listener);
        led.assert_replaced_at_once(seed).await;
    });
}

#[test]
#[ignore = "compute"]
fn a_leader_that_is_back_before_anybody_looks_is_replaced_at_once() {
    on_clusters(async |led, seed| {
        for follower in &led.followers {
            led.cluster.net.cut(led.domain(*follower), led.domain(led.leader));
        }
        led.cluster.kill(led.leader);
        led.cluster.start(led.leader).await.expect("it starts");
        led.cluster.net.heal_all();
        led.assert_replaced_at_once(seed).await;
    });
}

#[test]
#[ignore = "compute"]
fn a_silent_host_gets_its_time() {
    on_clusters(async |led, seed| {
        led.cluster.net.power_off(led.domain(led.leader));
        led.cluster.kill(led.leader);
        let took_ms = led.replaced_after_ms().await;
        assert!((SILENCE_MS..400).contains(&took_ms), "seed {seed}: {took_ms} ms");
    });
}

/// Nodes of release 36b3356 behave like these, too.
#[test]
#[ignore = "compute"]
fn followers_without_evidence_of_their_own_wait_for_the_silence() {
    on_clusters(async |led, seed| {
        for follower in led.followers.iter().take(led.followers.len() / 2) {
            led.cluster.net.cut(led.domain(led.leader), led.domain(*follower));
        }
        led.cluster.kill(led.leader);
        let took_ms = led.replaced_after_ms().await;
        assert!((SILENCE_MS..400).contains(&took_ms), "seed {seed}: {took_ms} ms");
    });
}

#[test]
#[ignore = "compute"]
fn resets_unseat_nobody() {
    on_clusters(async |led, _| {
        for secret in 1..4 {
            led.followers.iter().for_each(|follower| led.reset(*follower));
            sleep_ms(1_000).await;
            led.cluster.open_lease(secret).await;
        }
        led.assert_no_election();
    });
}

#[test]
#[ignore = "compute"]
fn a_minority_that_is_refused_unseats_nobody() {
    on_clusters(async |led, _| {
        led.cluster.net.refuse(led.domain(led.leader), true);
        for follower in led.followers.iter().take(led.followers.len() / 2) {
            led.cluster.net.refuse(led.domain(*follower), true);
            led.reset(*follower);
        }
        sleep_ms(1_000).await;
        led.cluster.open_lease(1).await;
        led.assert_no_election();
    });
}

/// The evidence is false, and the former leader hears of no election.
#[test]
#[ignore = "compute"]
fn a_living_leader_that_a_majority_takes_for_gone_confirms_nothing_more() {
    on_clusters(async |led, seed| {
        led.cluster.net.refuse(led.domain(led.leader), true);
        led.followers.iter().for_each(|follower| led.reset(*follower));
        // Its own connections must not be back before the others have found it gone.
        led.cluster.world.stun(led.domain(led.leader), Duration::from_millis(AT_ONCE_MS));
        led.assert_replaced_at_once(seed).await;
        let former = led.cluster.group(led.leader);
        assert_eq!(former.leadership(), Some(led.leadership), "it has not noticed");
        led.cluster.net.refuse(led.domain(led.leader), false);
        let (confirmed, proposed) = futures_util::future::join(
            former.confirm(led.leadership),
            former.propose(led.leadership, opening(2)),
        )
        .await;
        assert!(confirmed.is_err() && proposed.is_err(), "seed {seed}");
        led.cluster.agree().await;
    });
}
