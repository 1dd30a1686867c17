//! What a scenario is for the runner.

use std::time::Duration;

use leasehold_harness::network::{Impairment, Layout};
use leasehold_protocol::limits::{FAST_TTL_MS_MIN, TTL_MS_MIN};
use leasehold_workload::{self as workload, Pace, Step};

use super::scenario::{Crowd, Event, Scenario, Setting};
use crate::event::{self, Fault};
use crate::presets::fleet;
use crate::run::{Case, Role};
use crate::stage::{self, Position};
use crate::storage::Kind;

const WARM_UP: Duration = Duration::from_millis(200);
/// The time in which a flood fills the nodes.
const FLOOD_TIME: Duration = Duration::from_secs(3);
const BEFORE_EVENT: Duration = Duration::from_millis(700);
/// The TTL of most kept locks, and a longer time in which every loss shows.
const KEPT_TTL: Duration = Duration::from_secs(2);
const AFTER_EVENT: Duration = Duration::from_millis(2_200);
/// A fight for connections takes seconds: a connection becomes idle only after two, and a refused client pauses for
/// longer if its TTL allows that.
const FIGHT_TTL: Duration = Duration::from_secs(3);
/// After a fight or a large close. It is longer than the TTL of the sessions that are closed.
const LONG_AFTER_EVENT: Duration = Duration::from_secs(6);
/// The connections of a setting with tenants beyond one for each client of the crowd.
const SPARE_CONNECTIONS: usize = 20;
/// The same before a flood, which must become the larger tenant.
const FLOODED_CONNECTIONS: usize = 200;

/// Returns clients that connect 5 ms apart, and then each take a lock once a second.
fn newcomers(clients: usize) -> workload::Crowd {
    let (arrival, pace) = (Some(Duration::from_millis(5)), Pace::Pause(Duration::from_secs(1)));
    workload::Crowd { arrival, pace, ..workload::Crowd::of(clients).closed(1, Step::LOCK) }
}

impl Scenario {
    pub(super) fn case(self) -> Case {
        let one = workload::Crowd::of(1);
        let light =
            one.keeping(1, self.short_ttl()).open(500.0, LONG_AFTER_EVENT, Step::LockOrClose);
        let of_event = match self.event {
            Event::MassDeath => Some((
                Role::Doomed,
                workload::Crowd { has_labels: true, ..one.keeping(10_000, Duration::from_secs(1)) },
            )),
            Event::Burst => Some((Role::Visitor, newcomers(200))),
            Event::LargeClose => Some((Role::Visitor, one.once(Step::Close))),
            _ => self.flood().map(|flood| (Role::Flood, flood)),
        };
        // The start of the event's crowd is a heavy load, which must not count against the others' locks.
        let crowds = of_event.into_iter().chain([(Role::User, light), (Role::Busy, self.busy())]);
        let is_long = self.is_fight() || self.event == Event::LargeClose;
        Case {
            name: self.to_string(),
            setting: self.setting(),
            crowds: crowds
                .map(|(role, crowd)| (role, workload::Crowd { has_one_thread: true, ..crowd }))
                .collect(),
            event: self.event(),
            warm_up: WARM_UP + self.flood().map_or(Duration::ZERO, |_| FLOOD_TIME),
            steady: BEFORE_EVENT,
            after: if is_long { LONG_AFTER_EVENT } else { AFTER_EVENT },
            ..Case::default()
        }
    }

    /// Each client also keeps one lock throughout.
    fn busy(self) -> workload::Crowd {
        let keeping = |clients, ttl| workload::Crowd::of(clients).keeping(clients, ttl);
        let clients = |clients| keeping(clients, KEPT_TTL);
        match self.crowd {
            Crowd::Tasks => clients(1).closed(1_000, Step::LOCK),
            Crowd::Values => clients(1).closed(1_000, Step::Lock(1, 4_096)),
            Crowd::Processes => clients(200).closed(20, Step::LOCK),
            Crowd::Holders => keeping(600, self.short_ttl()),
            Crowd::FewHolders => keeping(100, self.short_ttl()),
            Crowd::Busy => workload::Crowd { computing: 200, ..clients(40).closed(1, Step::LOCK) },
            Crowd::Contended => clients(64).closed(1, Step::Queue(8)),
            Crowd::Fleet => fleet::crowd(100, 5_000).keeping(100, KEPT_TTL),
        }
    }

    fn setting(self) -> stage::Setting {
        let usual = stage::Setting {
            nodes: 3,
            storage: Kind::Memory,
            is_apart: true,
            ..stage::Setting::default()
        };
        let links = |ms| stage::Setting {
            clients: Position::Near,
            ..usual.on(Layout::Uniform(Duration::from_millis(ms)))
        };
        let narrow = |bits_per_s, queue_ms| {
            let (bits_per_s, queue) = (Some(bits_per_s), Some(Duration::from_millis(queue_ms)));
            stage::Setting {
                uplink: Some(Impairment { bits_per_s, queue, ..Impairment::default() }),
                ..links(0)
            }
        };
        match self.setting {
            Setting::Loopback => usual,
            Setting::Links2 => links(2),
            Setting::Links20 => links(20),
            Setting::Links100Mbit => narrow(100_000_000, 200),
            Setting::Links10Mbit => narrow(10_000_000, 500),
            Setting::Disk2 => stage::Setting { storage: Kind::Network2, ..usual },
            // With P-384, hundreds of clients would need seconds to connect from one core.
            Setting::Tls => stage::Setting { tls: Some(&["--key-type", "p256"]), ..usual },
            Setting::FastFailover => stage::Setting { has_fast_failover: true, ..usual },
            Setting::Tenants | Setting::FullNodes => {
                let spare = self.flood().map_or(SPARE_CONNECTIONS, |_| FLOODED_CONNECTIONS);
                let flag = Some(("client-connections-max", self.busy().clients + spare));
                // With further nodes, a client that loses its place simply uses another one.
                let nodes = if self.event.needs_three_nodes() { 3 } else { 1 };
                stage::Setting { nodes, has_tenants: true, flag, ..usual }
            }
        }
    }

    fn event(self) -> event::Event {
        match self.event {
            Event::None | Event::MassDeath | Event::Burst | Event::LargeClose => event::Event::None,
            Event::LeaderMoves => event::Event::LeaderMoves,
            Event::LeaderDies => event::Event::Leader(Fault::Killed),
            Event::FollowerStops => event::Event::Follower(Fault::Frozen),
            Event::Restart | Event::FullRestart => event::Event::Restart,
            // The manual promises that locks outlast this pause. The renewals of fast failover keep a slow host busy.
            // There, a longer one costs every version most of its locks, and so hides the differences.
            Event::Pause => {
                let share_of_ttl = if self.setting == Setting::FastFailover { 0.3 } else { 0.44 };
                event::Event::Pause(self.short_ttl().mul_f64(share_of_ttl))
            }
        }
    }

    /// Returns the TTL of the locks that the light user and the holders keep.
    fn short_ttl(self) -> Duration {
        let is_fast = self.setting == Setting::FastFailover;
        let shortest =
            Duration::from_millis(if is_fast { FAST_TTL_MS_MIN } else { TTL_MS_MIN }.into());
        if self.is_fight() { FIGHT_TTL } else { shortest }
    }

    /// Returns the clients that fill the nodes before the measurement begins.
    fn flood(self) -> Option<workload::Crowd> {
        // Each that gets in takes one lock, and keeps it.
        let settlers =
            workload::Crowd { ttl: Duration::from_secs(15), ..newcomers(900).once(Step::Lead) };
        match (self.setting, self.event) {
            (Setting::FullNodes, _) => Some(settlers),
            (_, Event::FullRestart) => Some(newcomers(500)),
            _ => None,
        }
    }

    /// Returns whether tenants fight for connections.
    fn is_fight(self) -> bool {
        self.flood().is_some() || (self.setting == Setting::Tenants && self.event == Event::Burst)
    }
}
