//! Chooses the connection for a request. It changes nothing.
//!
//! Any node can answer any request, so a leader hint is only an optimisation. Nodes rank by their
//! standing with the `detector`, and then the leader goes first.

use super::ConnId;
use super::conn::{Conn, Lane, Role};
use super::conns::Conns;
use super::detector::{Detector, Service, Standing};
use super::nodes::{Nodes, Target};
use crate::clock::BootTime;

/// Where a request may go now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// This connection is ready.
    Use(ConnId),
    /// This connection is being set up.
    Park(ConnId),
    /// A connection to this address must be opened.
    Connect(Target),
    /// No address may be tried before this time.
    Rest(BootTime),
}

/// Preference among nodes, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    standing: Standing,
    is_follower: bool,
}

/// Preference among the ways to nodes of one rank, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    OwnLane,
    OtherLane,
    BeingSetUp,
    Unconnected,
}

/// All that the choice for one request depends on.
pub(super) struct Route<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) conns: &'a Conns,
    pub(super) detector: &'a Detector,
    pub(super) now: BootTime,
    pub(super) service: Service,
    pub(super) lane: Lane,
}

impl Route<'_> {
    /// Returns the usual result of `choose`: a connection to a leader that nothing speaks against.
    #[inline]
    pub(super) fn to_leader(&self) -> Option<&Conn> {
        let Service::Shard(shard) = self.service else { return None };
        let leader = self.nodes.leader(shard)?;
        let of_lane = |lane: Lane| {
            self.conns.all().find(|conn| {
                conn.lane == lane
                    && conn.role == Role::Primary
                    && self.nodes.node(conn.target) == Some(leader)
            })
        };
        let borrowed = || of_lane(self.lane.partner()?).filter(|conn| !conn.has_backlog());
        let conn = of_lane(self.lane).or_else(borrowed)?;
        (conn.is_ready && self.standing(conn.target) == Standing::Healthy).then_some(conn)
    }

    /// `lot` is a random number.
    pub(super) fn choose(&self, lot: u64) -> Choice {
        let options = self.nodes.targets().filter_map(|target| {
            let (way, choice) = self.way_to(target)?;
            let hangs = matches!(choice, Choice::Park(conn) if self.detector.hangs_from(&self.conns[conn]) <= self.now);
            Some(((hangs, self.rank(target), way), choice))
        });
        let Some((best, choice)) = options.clone().min_by_key(|(order, _)| *order) else {
            let pauses = self.nodes.targets().map(|target| self.detector.connects_from(target));
            return Choice::Rest(pauses.min().unwrap_or(BootTime::NEVER));
        };
        if !matches!(choice, Choice::Connect(_)) {
            return choice;
        }
        // Clients spread over the nodes at random.
        let mut equals = options.filter(|(order, _)| *order == best);
        let chosen = (lot % equals.clone().count() as u64) as usize;
        equals.nth(chosen).map_or(choice, |(_, choice)| choice)
    }

    /// Returns the best ready connection, for a request that does not wait for a better one.
    pub(super) fn best_ready(&self) -> Option<ConnId> {
        let ready = self
            .nodes
            .targets()
            .filter_map(|target| Some((self.rank(target), self.conns.ready(target)?)));
        ready.filter(|(rank, _)| rank.standing != Standing::Excluded).min().map(|(_, conn)| conn)
    }

    #[inline]
    fn standing(&self, target: Target) -> Standing {
        self.detector.standing(self.nodes, target, self.service, self.now)
    }

    fn rank(&self, target: Target) -> Rank {
        let leader = match self.service {
            Service::Shard(shard) => self.nodes.leader(shard),
            Service::Stream(_) | Service::Node => None,
        };
        Rank {
            standing: self.standing(target),
            is_follower: leader.is_none() || leader != self.nodes.node(target),
        }
    }

    fn way_to(&self, target: Target) -> Option<(Way, Choice)> {
        let stand_in = if self.lane == Lane::Stream { None } else { self.conns.ready(target) };
        // One handshake at a time is enough: if the node is slow, a second connection would be no faster.
        let partner = || self.conns.primary(target, self.lane.partner()?).filter(|it| !it.is_ready);
        let own = self.conns.primary(target, self.lane).or_else(partner);
        let can_have_own = own.is_some() || self.now >= self.detector.connects_from(target);
        let is_short = |other: ConnId| !self.conns[other].has_backlog();
        match (own, stand_in.filter(|other| is_short(*other) || !can_have_own)) {
            (Some(own), _) if own.is_ready => Some((Way::OwnLane, Choice::Use(own.id))),
            (_, Some(other)) => Some((Way::OtherLane, Choice::Use(other))),
            (Some(own), None) => Some((Way::BeingSetUp, Choice::Park(own.id))),
            (None, None) if !can_have_own => None,
            (None, None) => Some((Way::Unconnected, Choice::Connect(target))),
        }
    }
}
