//! Where the hosts of a network are: the round trips between them while nothing is wrong.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::Host;

/// Round trips between the zones, in microseconds. The first zone, in which a new cluster has its
/// leader, is the most remote one.
const ZONES_US: [[u64; 3]; 3] = [[300, 3_000, 5_000], [3_000, 300, 2_000], [5_000, 2_000, 300]];

/// The round trips of a healthy network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The same round trip between all hosts.
    Uniform(Duration),
    /// Three zones, with round trips of 0.3 ms within each and of 2 to 5 ms between them. See
    /// [`Layout::zone`].
    Zones,
}

impl Layout {
    /// Round trips of 1 ms between all hosts.
    pub const LAN: Self = Self::Uniform(Duration::from_millis(1));

    /// Returns a host's zone in [`Layout::Zones`], from 0 to 2. Nodes are dealt to the zones in
    /// turn, so three nodes are 1+1+1 and five are 2+2+1. Client *n* is in the zone of node *n*.
    pub fn zone(host: Host) -> usize {
        let number = match host {
            Host::Node(id) => id as usize,
            Host::Client(number) => number.into(),
        };
        (number + 2) % 3
    }

    pub(super) fn round_trip(self, a: Host, b: Host) -> Duration {
        match self {
            _ if a == b => Duration::ZERO,
            Self::Uniform(round_trip) => round_trip,
            Self::Zones => Duration::from_micros(ZONES_US[Self::zone(a)][Self::zone(b)]),
        }
    }
}

impl FromStr for Layout {
    type Err = &'static str;

    /// Reads `zones`, or a round trip such as `0.5ms`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "zones" {
            return Ok(Self::Zones);
        }
        let ms = text.strip_suffix("ms").and_then(|ms| ms.parse::<f64>().ok());
        let ms = ms.filter(|ms| (0.0..=10_000.0).contains(ms));
        ms.map(|ms| Self::Uniform(Duration::from_secs_f64(ms / 1e3)))
            .ok_or("expected `zones`, or a round trip from 0ms to 10000ms")
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform(round_trip) => write!(f, "{} ms", round_trip.as_micros() as f64 / 1e3),
            Self::Zones => write!(f, "three zones"),
        }
    }
}
