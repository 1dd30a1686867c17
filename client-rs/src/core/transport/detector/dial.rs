//! When to open a connection that no request waits for.

use std::time::Duration;

use super::{Action, Context, Detector, Standing};
use crate::clock::BootTime;
use crate::core::transport::conn::{Conn, Lane, Traffic};
use crate::core::transport::nodes::Target;

/// How long a client keeps only one connected node. This spares the nodes a second connection from
/// short-lived clients.
const SPARE_AFTER: Duration = Duration::from_secs(1);
/// A storm lasts between once and three times as long.
const STORM_MIN: Duration = Duration::from_secs(1);

/// The time after the loss of a node, in which the client spares the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct Storm {
    until: BootTime,
    /// Whether a connection has broken. Then the client knows which node is lost, so keepalives can also
    /// take their time. After mere silence, they must hurry to find that out.
    follows_crash: bool,
}

impl Storm {
    pub(super) const NONE: Self = Self { until: BootTime(0), follows_crash: false };
}

impl Detector {
    /// Signal: the node has ended a working connection, or the kernel has.
    pub(in crate::core::transport) fn sense_crash(&mut self, context: &mut Context<'_>) {
        self.storm = Storm { until: self.end_of_storm(context), follows_crash: true };
    }

    pub(in crate::core::transport) fn sense_silence(&mut self, context: &mut Context<'_>) {
        // A cluster that stays slow must not keep the client from its direct connections for ever.
        if context.now >= self.calm_at().after(self.rtt.scaled(STORM_MIN)) {
            self.storm = Storm { until: self.end_of_storm(context), follows_crash: false };
        }
    }

    fn end_of_storm(&self, context: &mut Context<'_>) -> BootTime {
        context.now.after(self.rtt.scaled(context.rng.between(STORM_MIN, 3 * STORM_MIN)))
    }

    pub(in crate::core::transport) const fn calm_at(&self) -> BootTime {
        self.storm.until
    }

    pub(in crate::core::transport) fn follows_crash(&self, now: BootTime) -> bool {
        self.storm.follows_crash && now < self.storm.until
    }

    /// Signal: for lack of this connection, a request has gone to a node whose standing is `used`, on a connection
    /// with this `traffic`.
    pub(in crate::core::transport) fn detoured(
        &mut self,
        context: &Context<'_>,
        target: Target,
        lane: Lane,
        used: Standing,
        traffic: Traffic,
    ) {
        let has_only_suspects = used != Standing::Healthy && context.conns.ready(target).is_none();
        // A storm can outlast a TTL, so renewals must not spend it behind heavy traffic.
        let cannot_wait =
            traffic == Traffic::Heavy || has_only_suspects && !self.follows_crash(context.now);
        if context.now >= self.connects_from(target)
            && (cannot_wait || context.now >= self.calm_at())
        {
            self.actions.push_back(Action::Connect { target, lane });
        }
    }

    /// Signal: all connected nodes may have lost the majority, like this one.
    pub(in crate::core::transport) fn needs_further_node(
        &mut self,
        context: &mut Context<'_>,
        than: Target,
    ) {
        let after = context.nodes.any_target(context.rng);
        self.connect_further(context, after, than, BootTime(0));
    }

    /// Connects to the next node that has no connection. If all those are down, failures before `since`
    /// do not count.
    pub(super) fn connect_further(
        &mut self,
        context: &Context<'_>,
        after: Target,
        than: Target,
        since: BootTime,
    ) {
        let unconnected = || {
            self.others(context.nodes, after, than)
                .filter(|target| context.conns.ordinary(*target).next().is_none())
        };
        let rested = unconnected().find(|target| self.connects_from(*target) <= context.now);
        let further =
            rested.or_else(|| unconnected().find(|target| !self.has_failed_since(*target, since)));
        self.actions.extend(further.map(|target| Action::Connect { target, lane: Lane::Control }));
    }

    /// Shortens all waits if a keepalive with this TTL needs that.
    pub(in crate::core::transport) fn allow_for_ttl(&mut self, ttl: Duration, now: BootTime) {
        let before = self.rtt.scaled(SPARE_AFTER);
        self.rtt.allow_for(ttl);
        if self.rtt.scaled(SPARE_AFTER) < before {
            self.spare_at = now;
        }
    }

    pub(super) fn plan_spare(&mut self, now: BootTime) {
        let at = now.after(self.rtt.scaled(SPARE_AFTER)).max(self.calm_at());
        self.spare_at = self.spare_at.min(at);
    }

    /// Whether `spare_due` is still to come.
    pub(in crate::core::transport) fn plans_spare(&self) -> bool {
        self.spare_at != BootTime::NEVER
    }

    /// Whether nothing uses a connection, and the client keeps two nodes without it.
    pub(super) fn is_surplus(&self, context: &Context<'_>, conn: &Conn) -> bool {
        let Context { nodes, conns, .. } = *context;
        let others = self
            .alternatives(nodes, conn.target)
            .filter_map(|target| conns.ready(target).and(nodes.node(target)));
        let first = others.clone().next();
        let has_two_others = others.into_iter().any(|node| Some(node) != first);
        let is_unused = conn.is_idle() && !nodes.leads_any(conn.target) && self.searches.is_empty();
        is_unused && has_two_others
    }

    /// Connects to a second member if exactly one is connected: to a leader, which the next request would need anyway.
    pub(super) fn spare_due(&mut self, context: &mut Context<'_>) {
        let Context { nodes, conns, now, .. } = *context;
        self.spare_at = BootTime::NEVER;
        let Some(only) = conns.all().next().map(|conn| conn.target) else { return };
        let mut others: Vec<_> =
            self.alternatives(nodes, only).filter(|target| nodes.node(*target).is_some()).collect();
        if others.iter().any(|target| conns.has_any_to(*target)) {
            return;
        }
        let earliest = others.iter().map(|target| self.connects_from(*target)).min();
        others.retain(|target| self.connects_from(*target) <= now);
        if others.iter().any(|target| nodes.leads_any(*target)) {
            others.retain(|target| nodes.leads_any(*target));
        }
        match others.get(context.rng.below(others.len() as u64) as usize) {
            Some(&target) => {
                self.actions.push_back(Action::Connect { target, lane: Lane::Control });
            }
            None => self.spare_at = earliest.unwrap_or(BootTime::NEVER),
        }
    }
}
