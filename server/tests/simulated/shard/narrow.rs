//! Links with little bandwidth, which a job fills: the bystanders keep their locks and their leader. Long links
//! stay in full use.

use leasehold_protocol::command::Want;
use leasehold_protocol::limits::{KEY_LEN_MAX, VALUE_LEN_MAX, WANTS_MAX};
use leasehold_server::health::{Monitor, Profile};
use leasehold_server::wal::WalConfig;

use super::neighbours::Client;
use super::*;

/// In bytes per second.
const MBIT: u64 = 125_000;
const TASKS: u64 = 1_000;
/// Half of the time after which a holder with a TTL of 1 s loses its lock.
const RENEWAL_MAX: Duration = Duration::from_millis(250);

/// Three nodes that measure their links.
async fn monitored(round_trip_ms: u64) -> Service {
    // The longest entries need segments of this length.
    let wal = WalConfig { segment_len: 1 << 20, ..WalConfig::default() };
    let cluster = Cluster { wal, ..Cluster::new(3) };
    cluster.form().await;
    let mut shards = BTreeMap::new();
    for (node, machine) in &cluster.machines {
        let running = cluster.running(*node);
        let start = async move {
            let metrics = Metrics::new(1, 1).handle(0);
            let (shard, _) = start_measured_shard(&running, Token(100).into(), None, &metrics);
            let monitor = Monitor::<SimEnv> {
                core: 0,
                profile: Profile::default(),
                groups: vec![running.group],
                peers: running.peers,
                wal: running.wal,
                metrics,
                clock: SimClock,
            };
            drop(SimRt::spawn(monitor.run()));
            shard
        };
        let shard = cluster.world.spawn_in(machine.domain, start).await;
        shards.insert(*node, shard.expect("nobody kills it"));
    }
    let service = Service { cluster, shards };
    service.set_round_trips(round_trip_ms);
    sleep_ms(2_000).await;
    service
}

/// What the clients have seen while a job ran.
#[derive(Debug)]
struct Seen {
    job_commands_per_s: u64,
    slowest_renewal: Duration,
    slowest_light_command: Duration,
}

impl Service {
    fn narrow_uplinks(&self, mbit: u64) {
        for machine in self.cluster.machines.values() {
            self.cluster.net.narrow_uplink(machine.domain, mbit * MBIT);
        }
    }

    async fn time(&self, is_done: impl Fn() -> bool) -> Duration {
        let began_ns = self.cluster.world.now_ns();
        until("a bystander is answered", is_done).await;
        Duration::from_nanos(self.cluster.world.now_ns() - began_ns)
    }

    /// Keeps `tasks` copies of a command open for this time, beside a holder and a light client.
    async fn beside_job(&self, command: &Command, tasks: u64, time_ms: u64) -> Seen {
        let (leader, leadership) = self.cluster.leader().await;
        let lease = self.open_for(leader, 60_000).await;
        let (job, light) = (Client::new(0, 1), Client::new(0, 2));
        let (mut slowest_renewal, mut slowest_light_command) = Default::default();
        let work = async {
            let mut sent = 0;
            for _ in 0..time_ms {
                let missing = tasks + job.served() - sent;
                job.send(self, leader, vec![command.clone(); missing as usize]);
                sent += missing;
                sleep_ms(1).await;
            }
        };
        let stand_by = async {
            for round in 1.. {
                sleep_ms(20).await;
                let renewal = self.renew(leader, lease);
                let took = self.time(|| renewal.renewal().is_some()).await;
                slowest_renewal = took.max(slowest_renewal);
                assert_eq!(renewal.renewal(), Some(Ok(())), "after {took:?}");
                light.flood(self, leader, 1);
                let took = self.time(|| light.served() == round).await;
                slowest_light_command = took.max(slowest_light_command);
            }
        };
        SimRt::select2(work, stand_by).await;
        assert_eq!(self.cluster.leader_now(), Some((leader, leadership)));
        let job_commands_per_s = job.served() * 1_000 / time_ms;
        Seen { job_commands_per_s, slowest_renewal, slowest_light_command }
    }
}

/// The jobs' commands name no session, so the log takes them, but the state stays small.
fn acquire_with(value_len: usize) -> Command {
    plain::acquire(caller(LeaseId(0), 1), KEY, vec![7; value_len], 0)
}

fn set_large_value() -> Command {
    let (caller, key) = (caller(LeaseId(0), 1), KEY.to_vec());
    Command::SetValue { caller, key, token: Token(1), value: vec![7; VALUE_LEN_MAX] }
}

fn acquire_most_keys() -> Command {
    let want = |number| Want {
        key: format!("{number:0KEY_LEN_MAX$}").into_bytes(),
        mode: Mode::EXCLUSIVE,
        limit: 0,
        reentrant: false,
    };
    plain::acquire_all(caller(LeaseId(0), 1), (0..WANTS_MAX).map(want).collect(), 0, 0)
}

/// Checks a job whose commands have about `len` bytes, on uplinks of this bandwidth.
fn fill_uplinks(mbit: u64, round_trip_ms: u64, command: Command, len: u64, time_ms: u64) {
    run(1, async move {
        let service = monitored(round_trip_ms).await;
        service.narrow_uplinks(mbit);
        let tasks = TASKS.min(4_000_000 / len);
        let seen = service.beside_job(&command, tasks, time_ms).await;
        assert!(seen.slowest_renewal < RENEWAL_MAX, "{seen:?}");
        assert!(seen.slowest_light_command < 2 * RENEWAL_MAX, "{seen:?}");
        let to_each_follower = mbit * MBIT / 2;
        assert!(seen.job_commands_per_s * len > to_each_follower * 2 / 3, "{seen:?}");
    });
}

#[test]
fn large_values_on_10_mbit_cost_nobody_a_lock() {
    fill_uplinks(10, 1, acquire_with(VALUE_LEN_MAX), 4_150, 5_000);
}

#[test]
fn changes_of_values_on_2_mbit_cost_nobody_a_lock() {
    fill_uplinks(2, 1, set_large_value(), 4_150, 5_000);
}

#[test]
fn acquires_of_many_keys_on_10_mbit_cost_nobody_a_lock() {
    fill_uplinks(10, 1, acquire_most_keys(), 33_500, 5_000);
}

#[test]
fn small_commands_on_2_mbit_cost_nobody_a_lock() {
    fill_uplinks(2, 1, acquire_with(16), 100, 4_000);
}

#[test]
fn a_link_that_is_both_long_and_narrow_costs_nobody_a_lock() {
    fill_uplinks(10, 20, acquire_with(VALUE_LEN_MAX), 4_150, 3_000);
}

#[test]
fn a_light_client_waits_little_on_a_full_link_of_100_mbit() {
    run(2, async {
        let service = monitored(1).await;
        service.narrow_uplinks(100);
        let seen = service.beside_job(&acquire_with(VALUE_LEN_MAX), TASKS, 3_000).await;
        assert!(seen.slowest_light_command < Duration::from_millis(60), "{seen:?}");
        assert!(seen.job_commands_per_s > 1_400, "{seen:?}");
    });
}

#[test]
fn a_leader_that_is_elected_on_full_links_does_not_take_them_for_long_ones() {
    run(3, async {
        let service = monitored(1).await;
        service.narrow_uplinks(10);
        let command = acquire_with(VALUE_LEN_MAX);
        service.beside_job(&command, TASKS, 2_000).await;
        let (old, _) = service.cluster.leader().await;
        service.cluster.kill(old);
        service.cluster.leader_but(old).await;
        let seen = service.beside_job(&command, TASKS, 2_000).await;
        assert!(seen.slowest_renewal < RENEWAL_MAX, "{seen:?}");
    });
}

#[test]
fn large_values_through_the_last_follower_cost_nobody_a_lock() {
    run(8, async {
        let service = monitored(1).await;
        service.narrow_uplinks(10);
        let (leader, _) = service.cluster.leader().await;
        let follower = leader % 3 + 1;
        service.cluster.kill(follower % 3 + 1);
        // The link to the leader is open before the flood.
        service.open(follower).await;
        let job = Client::new(0, 3);
        let flood = async {
            loop {
                sleep_ms(300).await;
                job.send(&service, follower, vec![acquire_with(VALUE_LEN_MAX); 200]);
            }
        };
        let watch = async {
            let seen = service.beside_job(&acquire_with(0), 1, 4_000).await;
            assert!(seen.slowest_renewal < RENEWAL_MAX, "{seen:?}");
        };
        SimRt::select2(flood, watch).await;
        assert!(job.served() > 0);
    });
}

/// Returns how long 200 locks with values of 1 KB take through this node. None may be refused.
async fn time_burst(service: &Service, node: u64) -> Duration {
    const BURST: u64 = 200;
    let job = Client::new(0, 3);
    job.send(service, node, vec![acquire_with(1_000); BURST as usize]);
    let took = service.time(|| job.answers() == BURST).await;
    assert_eq!(job.served(), BURST, "a wide link costs no retries");
    // These stand for the releases.
    job.flood(service, node, BURST);
    sleep_ms(500).await;
    took
}

#[test]
fn large_values_through_a_follower_cost_only_the_way_to_the_leader_on_wide_links() {
    run(9, async {
        let round_trip = Duration::from_millis(20);
        let service = monitored(round_trip.as_millis() as u64).await;
        let (leader, _) = service.cluster.leader().await;
        let follower = leader % 3 + 1;
        service.open(follower).await;
        let at_leader = time_burst(&service, leader).await;
        // The follower's window opens during its first burst, and each step goes to the leader and back.
        let first = time_burst(&service, follower).await;
        assert!(first < 2 * at_leader + round_trip, "{first:?} against {at_leader:?}");
        for _ in 0..4 {
            let later = time_burst(&service, follower).await;
            assert!(later < at_leader + round_trip * 3 / 2, "{later:?} against {at_leader:?}");
        }
    });
}

#[test]
fn a_large_value_passes_the_backlog_of_another_client_at_a_follower() {
    run(10, async {
        let service = monitored(1).await;
        service.narrow_uplinks(10);
        let follower = service.cluster.leader().await.0 % 3 + 1;
        service.open(follower).await;
        let (job, light) = (Client::new(0, 3), Client::new(0, 4));
        job.send(&service, follower, vec![acquire_with(VALUE_LEN_MAX); 200]);
        sleep_ms(1).await;
        light.send(&service, follower, vec![acquire_with(VALUE_LEN_MAX)]);
        until("the light client is served", || light.served() == 1).await;
        assert!(job.served() < 20, "it came after {}", job.served());
        until("the backlog is served", || job.served() == 200).await;
    });
}

#[test]
fn a_request_whose_time_ends_before_the_link_has_room_is_known_to_have_had_no_effect() {
    run(11, async {
        let service = monitored(1).await;
        service.narrow_uplinks(10);
        let follower = service.cluster.leader().await.0 % 3 + 1;
        service.open(follower).await;
        let job = Client::new(0, 3);
        job.send(&service, follower, vec![acquire_with(VALUE_LEN_MAX); 200]);
        let command = acquire_with(VALUE_LEN_MAX);
        let hasty = CommandRequest { shard: SHARD, timeout_ms: 100, command };
        job.ask(&service, follower, vec![Request::Command(hasty)]);
        until("all are answered", || job.answers() == 201).await;
        assert_eq!(job.refusals(), [ErrorCode::BUSY]);
    });
}

#[test]
fn a_narrow_link_to_one_follower_slows_nobody() {
    run(4, async {
        let service = monitored(1).await;
        let (leader, _) = service.cluster.leader().await;
        let [from, to] = [leader, leader % 3 + 1].map(|node| service.cluster.machine(node).domain);
        service.cluster.net.clog(from, to, 2 * MBIT);
        let seen = service.beside_job(&acquire_with(VALUE_LEN_MAX), 10, 500).await;
        assert!(seen.slowest_light_command < Duration::from_millis(10), "{seen:?}");
        assert!(seen.job_commands_per_s > 2_000, "{seen:?}");
    });
}

/// Checks that most of a job's tasks get an answer in each round trip.
async fn assert_full_use(service: &Service, round_trip_ms: u64) {
    let seen = service.beside_job(&acquire_with(16), TASKS, 25 * round_trip_ms).await;
    assert!(seen.job_commands_per_s > TASKS * 1_000 / round_trip_ms * 2 / 3, "{seen:?}");
}

#[test]
fn a_long_link_is_used_in_full() {
    run(5, async { assert_full_use(&monitored(20).await, 20).await });
}

#[test]
fn a_link_whose_delay_has_risen_is_used_in_full() {
    run(6, async {
        let service = monitored(1).await;
        service.set_round_trips(60);
        service.beside_job(&acquire_with(16), TASKS, 1_500).await;
        assert_full_use(&service, 60).await;
    });
}

#[test]
fn a_far_follower_is_used_in_full_if_the_near_one_gets_no_large_packets() {
    run(7, async {
        let service = monitored(40).await;
        let (leader, _) = service.cluster.leader().await;
        let [from, to] = [leader, leader % 3 + 1].map(|node| service.cluster.machine(node).domain);
        service.cluster.net.reset_delay(from, to);
        service.cluster.net.reset_delay(to, from);
        service.cluster.net.drop_large_packets(from, to);
        sleep_ms(6_000).await;
        assert_full_use(&service, 40).await;
    });
}
