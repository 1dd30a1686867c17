//! What a seed chooses for the round, and the time limits that follow from it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use leasehold_server::raft::Timings;
use leasehold_sim_env::rt::{SimRng, WorldConfig};

use crate::params::{Hardware, Params};

const ROUND_TRIPS_US: RangeInclusive<u64> = 200..=40_000;
const SYNCS_US: RangeInclusive<u64> = 100..=8_000;
const CLIENTS: RangeInclusive<u64> = 1..=200;
/// Of all clients together. A real cluster serves ten times as many.
const LOCKS_PER_S: RangeInclusive<u64> = 1_000..=3_000;
/// An election, the new leader's first entry, and a client's way to that leader take about as long as this many commits.
const COMMITS_PER_FAILOVER: u32 = 10;

/// The round trip between each two nodes.
pub(super) type Links = BTreeMap<(u64, u64), Duration>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    LeaderMoves,
    LeaderDies,
    LeaderFallsSilent,
    FollowerStops,
    /// All nodes stop for this long.
    Pause(Duration),
    /// All nodes are killed, and started again after this time.
    Restart(Duration),
    LinksChange(Links),
    /// Half of the clients die.
    MassDeath,
    /// Half of the clients begin only now.
    Burst,
}

pub(super) struct Plan {
    pub(super) links: Links,
    /// The time of a sync on each node.
    pub(super) syncs: Vec<Duration>,
    pub(super) clients: u64,
    locks_per_s: u64,
    pub(super) event: Event,
}

/// Draws a number of which each order of magnitude is as likely as any other.
fn draw(rng: &SimRng, range: RangeInclusive<u64>) -> u64 {
    let (least, most) = range.into_inner();
    let exponent = rng.below(1_001) as f64 / 1_000.0;
    (least as f64 * (most as f64 / least as f64).powf(exponent)).round() as u64
}

/// Draws times that are all equal in half of the cases.
fn draw_times(rng: &SimRng, range_us: &RangeInclusive<u64>, count: usize) -> Vec<Duration> {
    let time = || Duration::from_micros(draw(rng, range_us.clone()));
    if rng.chance(500) { vec![time(); count] } else { (0..count).map(|_| time()).collect() }
}

fn draw_links(rng: &SimRng, nodes: u64) -> Links {
    let pairs: Vec<_> =
        (1..=nodes).flat_map(|one| (1..one).map(move |other| (other, one))).collect();
    let round_trips = draw_times(rng, &ROUND_TRIPS_US, pairs.len());
    pairs.into_iter().zip(round_trips).collect()
}

impl Plan {
    pub(super) fn draw(rng: &SimRng, params: &Params) -> Self {
        // A single node has no other leader.
        let nodes = params.nodes.max(3);
        let outage = Duration::from_millis(draw(rng, 10..=400));
        let mut events = vec![
            Event::LeaderMoves,
            Event::LeaderDies,
            Event::LeaderFallsSilent,
            Event::FollowerStops,
            Event::Pause(outage),
            Event::Restart(outage),
            Event::LinksChange(draw_links(rng, nodes)),
            Event::MassDeath,
            Event::Burst,
        ];
        Self {
            event: events.swap_remove(rng.below(events.len() as u64) as usize),
            links: draw_links(rng, nodes),
            syncs: draw_times(rng, &SYNCS_US, nodes as usize),
            clients: draw(rng, CLIENTS),
            locks_per_s: draw(rng, LOCKS_PER_S),
        }
    }

    /// Returns the parameters of the round's cluster. Its shards and cores stay those of the seed.
    pub(super) fn params(&self, params: &Params) -> Params {
        // All machines share the simulator's one processor, which hundreds of clients must not saturate.
        let world = WorldConfig { poll_cost_max: Duration::from_micros(1), ..params.world };
        let mut params = Params {
            nodes: self.syncs.len() as u64,
            hardware: Hardware::Fast,
            timings: Timings::default(),
            world,
            // Frequent snapshots and small segments are for the runs with few commands.
            snapshot_entries: 10_000,
            segment_len: 4 << 20,
            ..*params
        };
        // The clients are near all nodes.
        params.net.delay_min = Duration::from_micros(50);
        params.net.delay_max = Duration::from_micros(150);
        params
    }

    /// Returns the time between two locks of one client.
    pub(super) fn interval(&self) -> Duration {
        Duration::from_secs(self.clients) / self.locks_per_s as u32
    }

    /// Returns how long a client may wait for a lock and its release: as long as a change of leader takes,
    /// because a leader may move to a faster node at any time.
    pub(super) fn patience(&self) -> Duration {
        let later_links =
            if let Event::LinksChange(links) = &self.event { links } else { &self.links };
        let round_trip =
            self.links.values().chain(later_links.values()).max().expect("three nodes");
        let sync = self.syncs.iter().max().expect("three nodes");
        Timings::default().failover() + COMMITS_PER_FAILOVER * (*round_trip + *sync)
    }

    /// Returns the time from the event until the service must be back: the outage, and as long again for the
    /// requests that have piled up.
    pub(super) fn soon(&self) -> Duration {
        let stopped = match self.event {
            Event::Pause(time) | Event::Restart(time) => time,
            _ => Duration::ZERO,
        };
        2 * (stopped + self.patience())
    }

    /// Returns the TTL of the clients' locks, which outlast an outage of half of it.
    pub(super) fn ttl(&self) -> Duration {
        self.soon().max(Timings::default().ttl_min())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { links, syncs, clients, locks_per_s, event } = self;
        write!(f, "{event:?} beside {clients} clients with {locks_per_s} locks/s, ")?;
        write!(f, "round trips {links:?}, syncs {syncs:?}, judged after {:?}", self.soon())
    }
}
