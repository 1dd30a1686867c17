//! Everything that differs from run to run, drawn from the seed.

use std::time::Duration;

use leasehold_protocol::limits::{FAST_TTL_MS_MIN, TTL_MS_MAX};
use leasehold_server::raft::Timings;
use leasehold_server::watch::Sizes;
use leasehold_sim_env::disk::SimDiskConfig;
use leasehold_sim_env::net::SimNetConfig;
use leasehold_sim_env::rt::{SimRng, WorldConfig};

/// Shards of a run, at most.
const SHARDS_MAX: u64 = 4;

/// The maximum rate error of a clock (G3).
pub(crate) const RATE_PPM_MAX: u64 = 500;

/// See the module.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Params {
    /// Voters: 1, 3 or 5.
    pub(crate) nodes: u64,
    /// Number of clients that speak the protocol directly.
    pub(crate) clients: u64,
    /// Number of clients that use the library.
    pub(crate) users: u64,
    pub(crate) keys: u64,
    /// Raft groups of every node.
    pub(crate) shards: u32,
    /// Cores of every node: 1 or 2.
    pub(crate) cores: usize,
    /// Nodes have a permissions file, and the cluster's policy is changed.
    pub(crate) restricted: bool,
    /// How long faults happen.
    pub(crate) storm: Duration,
    /// The longest pause between two faults.
    pub(crate) fault_pause_max: Duration,
    /// The shortest TTL of a session.
    pub(crate) ttl_ms_min: u32,
    /// By how much TTLs differ.
    pub(crate) ttl_ms_spread: u32,
    /// The longest usual hold.
    pub(crate) hold_ms_max: u64,
    pub(crate) snapshot_entries: u64,
    /// Small, so that there are many segments.
    pub(crate) segment_len: u64,
    /// Small in most runs, so that watches are cut off, fall behind and lose their history.
    pub(crate) watch_sizes: Sizes,
    /// An operator changes the members.
    pub(crate) operates: bool,
    /// The nodes have the settings `rejoin` and `keep-dir`.
    pub(crate) rejoins: bool,
    /// Whether such nodes also have the setting `ephemeral`.
    pub(crate) is_ephemeral: bool,
    pub(crate) ttl_ms_max: u32,
    /// Backups are taken, and in the end another cluster is born from the last one.
    pub(crate) backs_up: bool,
    /// The leader priority of the nodes with even ids. The others have 0.
    pub(crate) even_priority: u32,
    /// Far ahead of the clock in some runs, as an operator may have stated.
    pub(crate) token_base: u64,
    pub(crate) timings: Timings,
    pub(crate) world: WorldConfig,
    pub(crate) net: SimNetConfig,
    pub(crate) disk: SimDiskConfig,
    /// From the first moment to the last, all links or all disks are slow.
    pub(crate) hardware: Hardware,
}

/// What is slow in all of a run. The cluster must serve nevertheless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hardware {
    Fast,
    /// A sync takes 100 ms.
    SlowDisks,
    /// A round trip takes 120 ms.
    SlowLinks,
}

impl Params {
    pub(crate) fn draw(seed: u64, rng: &SimRng) -> Self {
        let micros = |min, spread| Duration::from_micros(min + rng.below(spread));
        let millis = |min, spread| Duration::from_millis(min + rng.below(spread));
        let mut params = Self {
            nodes: [1, 3, 3, 3, 3, 3, 5, 5][rng.below(8) as usize],
            clients: 2 + rng.below(4),
            users: 3 + rng.below(4),
            keys: 1 + rng.below(8),
            shards: if rng.chance(500) { 1 } else { 2 + rng.below(SHARDS_MAX - 1) as u32 },
            cores: 1 + usize::from(rng.chance(500)),
            restricted: rng.chance(400),
            storm: millis(4_000, 9_000),
            fault_pause_max: millis(200, 2_000),
            ttl_ms_min: 1_000 + rng.below(1_000) as u32,
            ttl_ms_spread: 1 + rng.below(4_000) as u32,
            hold_ms_max: 1 + rng.below(60),
            // Few in some runs, so that a follower that lags is soon too far behind for the log.
            snapshot_entries: if rng.chance(400) { 4 + rng.below(16) } else { 20 + rng.below(200) },
            segment_len: 256 << 10,
            watch_sizes: draw_watch_sizes(rng),
            operates: rng.chance(600),
            rejoins: false,
            is_ephemeral: false,
            ttl_ms_max: TTL_MS_MAX,
            backs_up: rng.chance(500),
            even_priority: u32::from(seed % 4 == 1),
            token_base: if rng.chance(300) { 1 << 55 } else { 1 << 20 },
            timings: Timings::default(),
            world: WorldConfig { poll_cost_max: micros(0, 15), timer_slack_max: micros(0, 1_500) },
            net: SimNetConfig {
                delay_min: micros(20, 100),
                delay_max: micros(150, 2_000),
                split_permille: rng.below(200),
            },
            disk: SimDiskConfig {
                sync_max: micros(50, 4_000),
                io_max: micros(0, 500),
                ..SimDiskConfig::default()
            },
            hardware: Hardware::Fast,
        };
        params.set_hardware(seed);
        // Fast failover, on fast hardware. Its heartbeats make such a run costly.
        if matches!(seed % 24, 2 | 7) {
            (params.timings, params.ttl_ms_min) = (Timings::FAST, FAST_TTL_MS_MIN);
            params.ttl_ms_spread = params.ttl_ms_spread.div_ceil(8);
        }
        params
    }

    /// One seed in six is a run on slow hardware.
    fn set_hardware(&mut self, seed: u64) {
        let ms = Duration::from_millis;
        match seed % 12 {
            5 => {
                self.hardware = Hardware::SlowDisks;
                (self.disk.sync_min, self.disk.sync_max) = (ms(80), ms(120));
            }
            // Network disks, whose syncs overlap. They are not slow enough to count as slow hardware.
            0 | 3 | 7 | 10 => (self.disk.sync_min, self.disk.sync_max) = (ms(2), ms(4)),
            11 => {
                self.hardware = Hardware::SlowLinks;
                (self.net.delay_min, self.net.delay_max) = (ms(55), ms(65));
            }
            _ => {}
        }
    }

    /// A session's TTL: short, so that leases expire within a run.
    pub(crate) fn draw_ttl_ms(&self, rng: &SimRng) -> u32 {
        self.ttl_ms_min + rng.below(u64::from(self.ttl_ms_spread)) as u32
    }
}

/// An event costs about 300 bytes.
fn draw_watch_sizes(rng: &SimRng) -> Sizes {
    if rng.chance(300) {
        return Sizes::of(1);
    }
    Sizes {
        history: 1_000 + rng.below(100_000) as usize,
        frame: 300 + rng.below(4_000) as usize,
        replay: 1_000 + rng.below(10_000) as usize,
        pending: 1_000 + rng.below(10_000) as usize,
        page: 1 + rng.below(4) as usize,
        views: 100_000,
    }
}

/// A clock's rate error.
pub(crate) fn draw_rate_ppm(rng: &SimRng) -> i32 {
    rng.below(2 * RATE_PPM_MAX + 1) as i32 - RATE_PPM_MAX as i32
}
