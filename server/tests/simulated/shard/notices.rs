//! When followers learn of a commit.

use leasehold_protocol::ids::Revision;
use leasehold_server::raft::Timings;
use leasehold_server::watch::{Start, Target, WatchName};

use super::*;

/// Time of a message from one node to another.
const HOP: Duration = Duration::from_micros(100);
const STEP: Duration = Duration::from_micros(10);

/// Returns three nodes with rare heartbeats, and their leader.
async fn start() -> (Service, u64) {
    let [heartbeat, election_min, election_max] = [200, 300, 400].map(Duration::from_millis);
    let timings = Timings { heartbeat, election_min, election_max };
    let service = Service::start(3, move |spec| spec.timings = timings).await;
    for from in service.cluster.machines.values() {
        for to in service.cluster.machines.values() {
            service.cluster.net.set_delay(from.domain, to.domain, HOP, HOP);
        }
    }
    let (leader, _) = service.cluster.leader().await;
    (service, leader)
}

async fn time_until(happened: impl Fn() -> bool) -> Duration {
    let mut passed = Duration::ZERO;
    while !happened() {
        assert!(passed < Duration::from_secs(1), "it does not happen");
        SimRt::sleep(STEP).await;
        passed += STEP;
    }
    passed
}

/// Sends each command as soon as the one before is answered.
async fn send(service: &Service, leader: u64, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        let replies = service.command(leader, command);
        time_until(|| replies.last().is_some()).await;
    }
}

fn opens(count: usize) -> Vec<Command> {
    vec![Command::Open { ttl_ms: TTL_MS, secret: SECRET, label: vec![] }; count]
}

#[test]
fn only_the_last_commit_of_a_quick_series_reaches_followers_late() {
    run(1, async {
        let (service, leader) = start().await;
        let leases = |node| service.state(node).leases_len();
        let lag = || time_until(|| (1..=3).all(|node| leases(node) == leases(leader)));
        send(&service, leader, opens(20)).await;
        assert_eq!(leases(leader % 3 + 1), 19, "entries carry the commit position");
        let late = lag().await;
        assert!((90 * HOP..105 * HOP).contains(&late), "{late:?}");
        for _ in 0..20 {
            sleep_ms(10).await;
            send(&service, leader, opens(1)).await;
            // One follower may still be syncing.
            assert!(lag().await < 5 * HOP);
        }
    });
}

#[test]
fn entries_carry_the_commit_position_at_200_commits_a_second() {
    run(1, async {
        let (service, leader) = start().await;
        // The entries that founded the group must not count towards the series.
        sleep_ms(20).await;
        let mut lagging = 0;
        for _ in 0..20 {
            send(&service, leader, opens(1)).await;
            sleep_ms(4).await;
            let leases = |node| service.state(node).leases_len();
            lagging += leases(leader) - leases(leader % 3 + 1);
        }
        // The first commits begin the series, and a heartbeat may carry one.
        assert!((15..=17).contains(&lagging), "{lagging}");
    });
}

#[test]
#[ignore = "compute"]
fn a_stale_read_knows_its_age_while_a_notice_is_held() {
    for (seed, follower) in (1..=10).flat_map(|seed| [(seed, 0), (seed, 1)]) {
        run(seed, async move {
            let (service, leader) = start().await;
            let follower = (leader + follower) % 3 + 1;
            send(&service, leader, opens(20)).await;
            sleep_ms(1).await;
            assert_eq!(service.state(follower).leases_len(), 19, "INVALID: no notice is held");
            let page = following::read_stale(&service, follower).await;
            assert_eq!(page.revision, service.state(leader).revision());
            assert!(page.age_ms.is_some_and(|age| age < 10), "{page:?}");
        });
    }
}

/// Reported in another system: nobody is woken when a lock expires.
#[test]
fn a_waiter_at_a_follower_learns_of_its_grant_at_once() {
    run(1, async {
        let (service, leader) = start().await;
        let (holder, waiter) = (service.open(leader).await, service.open(leader).await);
        let token = service.acquire(leader, holder, 1).await.token;
        let waiting = service.command(leader % 3 + 1, acquire(waiter, 1, TTL_MS));
        waiting.reply("it waits", |_| true).await;
        send(&service, leader, opens(20).into_iter().chain([release(holder, 3, token)])).await;
        let is_granted = || matches!(waiting.last(), Some(Reply::Outcome(reply)) if matches!(reply.outcome, Outcome::Granted(_)));
        assert!(time_until(is_granted).await < 5 * HOP);
    });
}

#[test]
fn a_follower_learns_of_commits_at_once_as_long_as_it_has_a_watcher() {
    run(1, async {
        let (service, leader) = start().await;
        let follower = leader % 3 + 1;
        let lag_after_a_series = async || {
            let holder = service.open(leader).await;
            send(&service, leader, opens(20).into_iter().chain([acquire(holder, 1, TTL_MS)])).await;
            let revision = |node| service.state(node).revision();
            time_until(|| revision(follower) == revision(leader)).await
        };
        let (shard, name) = (service.shards[&follower].clone(), WatchName { core: 0, id: 1 });
        let to = ReplyTo::new(Rc::new(Replies::default()), 1);
        let watch = async move {
            shard.watch(name, Target::Prefix(vec![]), Start::After(Revision(0)), &to);
        };
        drop(service.cluster.world.spawn_in(service.cluster.machine(follower).domain, watch));
        sleep_ms(3_000).await;
        assert!(lag_after_a_series().await < 5 * HOP);
        service.shards[&follower].unwatch(name);
        sleep_ms(3_000).await;
        assert!(lag_after_a_series().await > 10 * HOP);
    });
}
