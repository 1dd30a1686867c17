//! Decides what happens to each packet: whether it is dropped, and when it arrives. Does no I/O.
//!
//! Invariant: packets from one host to another never overtake each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Host, Layout};

/// See `Impairment::queue`.
const USUAL_QUEUE: Duration = Duration::from_millis(200);

/// The senders or the receivers that an impairment applies to, including hosts that are added
/// later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// This host.
    One(Host),
    /// The hosts of all nodes.
    Nodes,
    /// All hosts.
    All,
}

impl Hosts {
    fn contains(self, host: Host) -> bool {
        match self {
            Self::One(one) => one == host,
            Self::Nodes => matches!(host, Host::Node(_)),
            Self::All => true,
        }
    }
}

/// What is wrong with one direction of a link. The default is nothing.
///
/// If several impairments apply to a packet, the worst value of each field counts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Impairment {
    /// The one-way delay, if it is longer than the layout's.
    pub delay: Duration,
    /// The maximum of a further delay, which is uniformly distributed.
    pub jitter: Duration,
    /// The probability that a packet is dropped, from 0 to 1.
    pub loss: f64,
    /// The bandwidth, which all affected packets share.
    pub bits_per_s: Option<u64>,
    /// A packet that would wait longer for that bandwidth is dropped. The default is 200 ms.
    pub queue: Option<Duration>,
}

#[derive(Debug)]
struct Rule {
    from: Hosts,
    to: Hosts,
    impairment: Impairment,
    /// When the last packet will have passed the bandwidth limit.
    busy_until_ns: u64,
}

impl Rule {
    fn applies(&self, from: Host, to: Host) -> bool {
        self.from.contains(from) && self.to.contains(to)
    }
}

/// The state of all links.
#[derive(Debug)]
pub(super) struct Model {
    layout: Layout,
    /// Hosts that have the position of another host in the layout.
    pub(super) beside: BTreeMap<Host, Host>,
    /// Directions in which nothing passes, as (from, to).
    pub(super) cuts: BTreeSet<(Host, Host)>,
    pub(super) unplugged: BTreeSet<Host>,
    rules: Vec<(u64, Rule)>,
    last_rule: u64,
    last_arrival_ns: BTreeMap<(Host, Host), u64>,
    rng: SmallRng,
}

impl Model {
    pub(super) fn new(layout: Layout, seed: u64) -> Self {
        Self {
            layout,
            beside: BTreeMap::new(),
            cuts: BTreeSet::new(),
            unplugged: BTreeSet::new(),
            rules: Vec::new(),
            last_rule: 0,
            last_arrival_ns: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Returns the id for `repair`.
    pub(super) fn impair(&mut self, from: Hosts, to: Hosts, impairment: Impairment) -> u64 {
        self.last_rule += 1;
        self.rules.push((self.last_rule, Rule { from, to, impairment, busy_until_ns: 0 }));
        self.last_rule
    }

    pub(super) fn repair(&mut self, id: u64) {
        self.rules.retain(|(other, _)| *other != id);
    }

    /// Returns the one-way delay without jitter and queues.
    pub(super) fn delay(&self, from: Host, to: Host) -> Duration {
        let position = |host| self.beside.get(&host).copied().unwrap_or(host);
        let healthy = self.layout.round_trip(position(from), position(to)) / 2;
        let rules = self.rules.iter().filter(|(_, rule)| rule.applies(from, to));
        rules.fold(healthy, |delay, (_, rule)| delay.max(rule.impairment.delay))
    }

    /// Returns when a packet of `len` bytes that is sent now arrives, or `None` if it is dropped.
    pub(super) fn arrival_ns(
        &mut self,
        (from, to): (Host, Host),
        len: usize,
        now_ns: u64,
    ) -> Option<u64> {
        let is_unplugged = self.unplugged.contains(&from) || self.unplugged.contains(&to);
        if is_unplugged || self.cuts.contains(&(from, to)) {
            return None;
        }
        let (mut sent_ns, mut jitter, mut loss) = (now_ns, Duration::ZERO, 0.0_f64);
        for (_, rule) in self.rules.iter_mut().filter(|(_, rule)| rule.applies(from, to)) {
            jitter = jitter.max(rule.impairment.jitter);
            loss = loss.max(rule.impairment.loss);
            let Some(bits_per_s) = rule.impairment.bits_per_s else { continue };
            let queue_ns = rule.impairment.queue.unwrap_or(USUAL_QUEUE).as_nanos() as u64;
            if rule.busy_until_ns > now_ns + queue_ns {
                return None;
            }
            let transmission_ns = (len as u64 * 8_000_000_000).checked_div(bits_per_s)?;
            rule.busy_until_ns = rule.busy_until_ns.max(now_ns) + transmission_ns;
            sent_ns = sent_ns.max(rule.busy_until_ns);
        }
        if loss > 0.0 && self.rng.random::<f64>() < loss {
            return None;
        }
        if !jitter.is_zero() {
            sent_ns += self.rng.random_range(0..jitter.as_nanos() as u64);
        }
        let arrival_ns = sent_ns + self.delay(from, to).as_nanos() as u64;
        let last_ns = self.last_arrival_ns.entry((from, to)).or_default();
        *last_ns = arrival_ns.max(*last_ns);
        Some(*last_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Host = Host::Node(1);
    const B: Host = Host::Node(2);
    const C: Host = Host::Client(1);
    const MS: u64 = 1_000_000;

    #[test]
    fn a_delay_applies_to_its_hosts_and_direction_until_it_is_repaired() {
        let mut model = Model::new(Layout::LAN, 1);
        let delay = Impairment { delay: Duration::from_millis(15), ..Impairment::default() };
        let id = model.impair(Hosts::One(A), Hosts::Nodes, delay);
        let arrivals = [(A, B), (B, A), (A, C)].map(|way| model.arrival_ns(way, 100, 0));
        assert_eq!(arrivals, [15 * MS, MS / 2, MS / 2].map(Some));
        model.repair(id);
        assert_eq!(model.arrival_ns((A, B), 100, MS), Some(15 * MS), "it does not overtake");
        assert_eq!(model.arrival_ns((A, B), 100, 20 * MS), Some(20 * MS + MS / 2));
    }

    #[test]
    fn a_narrow_link_is_shared_and_its_queue_is_bounded() {
        let mut model = Model::new(Layout::Uniform(Duration::ZERO), 1);
        let narrow = Impairment { bits_per_s: Some(1_000_000), ..Impairment::default() };
        model.impair(Hosts::One(A), Hosts::All, narrow);
        let ways = [(A, B), (A, C)].into_iter().cycle().take(100);
        let arrivals: Vec<u64> = ways.filter_map(|way| model.arrival_ns(way, 1_250, 0)).collect();
        assert_eq!(arrivals, (1..=21).map(|number| number * 10 * MS).collect::<Vec<_>>());
    }

    #[test]
    fn a_client_beside_a_node_has_its_round_trips() {
        let mut model = Model::new(Layout::Zones, 1);
        model.beside.insert(C, B);
        let delays_us = [1, 2, 3, 4, 5].map(|id| model.delay(C, Host::Node(id)).as_micros());
        assert_eq!(delays_us, [1_500, 0, 1_000, 1_500, 150]);
    }
}
