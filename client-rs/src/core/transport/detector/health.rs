//! What speaks against an address, and for how long.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;

use super::{Action, Context, Detector, Service};
use crate::clock::BootTime;
use crate::core::rng::Backoff;
use crate::core::transport::ConnId;
use crate::core::transport::conn::{Conn, Role};
use crate::core::transport::conns::Conns;
use crate::core::transport::nodes::{Nodes, Target};
use crate::core::transport::retry::{another_may_answer, is_final_refusal};
use crate::error::Failure;

/// The pause before the next connection to an address that is down.
const BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(40), longest: Duration::from_secs(3) };
/// The same for a node that was removed; by then another one may be there.
const REMOVED_PAUSE: Duration = Duration::from_secs(5);
/// Failures that are further apart belong to different outages.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// How long a node stays a suspect, unless it serves earlier.
const SUSPECT_FOR: Duration = Duration::from_secs(2);

/// How far a node is trusted with a service, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core::transport) enum Standing {
    Healthy,
    /// The oldest suspicion goes first, so a request that fails everywhere tries all nodes in turn.
    Suspect {
        until: BootTime,
    },
    /// It is still the last resort: the list of members may come from a node that lags behind.
    Excluded,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    /// With the time at which each suspicion ends.
    suspicions: BTreeMap<Service, BootTime>,
    down: Option<Down>,
}

/// Connections that have failed in a row.
#[derive(Debug)]
struct Down {
    failures: u32,
    failed_at: BootTime,
    retry_at: BootTime,
    why: Failure,
    /// Whether the handshake was refused for good. By `retry_at`, another node may answer at this address.
    is_refused: bool,
}

impl Detector {
    #[inline]
    pub(in crate::core::transport) fn standing(
        &self,
        nodes: &Nodes,
        target: Target,
        service: Service,
        now: BootTime,
    ) -> Standing {
        if self.is_excluded(nodes, target) {
            return Standing::Excluded;
        }
        match self.health.get(&target).and_then(|health| health.suspicions.get(&service)) {
            Some(&until) if now < until => Standing::Suspect { until },
            _ => Standing::Healthy,
        }
    }

    #[inline]
    pub(super) fn is_excluded(&self, nodes: &Nodes, target: Target) -> bool {
        !nodes.may_be_member(target) || self.refusal(target).is_some()
    }

    #[inline]
    fn down(&self, target: Target) -> Option<&Down> {
        self.health.get(&target)?.down.as_ref()
    }

    #[inline]
    fn refusal(&self, target: Target) -> Option<&Failure> {
        self.down(target).filter(|down| down.is_refused).map(|down| &down.why)
    }

    /// Returns the end of the pause before the next connection to this address.
    pub(in crate::core::transport) fn connects_from(&self, target: Target) -> BootTime {
        self.down(target).map_or(BootTime(0), |down| down.retry_at)
    }

    pub(super) fn has_failed_since(&self, target: Target, time: BootTime) -> bool {
        self.down(target).is_some_and(|down| down.failed_at >= time)
    }

    pub(in crate::core::transport) fn why_down(&self, target: Target) -> Option<&Failure> {
        self.down(target).map(|down| &down.why)
    }

    /// Makes a node a suspect, under all its addresses.
    pub(in crate::core::transport) fn suspect(
        &mut self,
        context: &Context<'_>,
        target: Target,
        service: Service,
    ) {
        // No search finds the node that has room for a stream, so the stream needs time to try them all.
        let time =
            if matches!(service, Service::Stream(_)) { FORGOTTEN_AFTER } else { SUSPECT_FOR };
        // Of two suspicions that begin at one instant, the second must still rank last.
        let others = self.health.values().filter_map(|health| health.suspicions.get(&service));
        let until =
            others.map(|until| BootTime(until.0 + 1)).fold(context.now.after(time), BootTime::max);
        for alias in
            context.nodes.targets().filter(|alias| context.nodes.is_same_node(*alias, target))
        {
            self.health.entry(alias).or_default().suspicions.insert(service, until);
        }
    }

    /// Makes a node a suspect, and ends the belief that it leads.
    pub(super) fn depose(&mut self, context: &Context<'_>, target: Target, service: Service) {
        self.suspect(context, target, service);
        if let Service::Shard(shard) = service {
            self.actions.push_back(Action::ForgetLeader { target, shard: Some(shard) });
        }
    }

    pub(super) fn trust(&mut self, context: &Context<'_>, target: Target, service: Service) {
        for (alias, health) in &mut self.health {
            if context.nodes.is_same_node(*alias, target) {
                health.suspicions.remove(&service);
            }
        }
    }

    /// Signal: a node has answered a request. A hello alone does not end its pauses, so a node that accepts
    /// connections and then drops them is not hammered.
    pub(in crate::core::transport) fn answered(&mut self, context: &Context<'_>, target: Target) {
        let Some(health) = self.health.get_mut(&target) else { return };
        // It may serve this connection, and still refuse further ones.
        health.down.take_if(|down| down.retry_at <= context.now);
        health.suspicions.retain(|_, until| context.now < *until);
        if health.down.is_none() && health.suspicions.is_empty() {
            self.forget(target);
        }
    }

    /// Signal: an attempt has got no answer, although the node should have answered an error by now.
    pub(in crate::core::transport) fn timed_out(
        &mut self,
        context: &mut Context<'_>,
        target: Target,
        service: Service,
    ) {
        self.depose(context, target, service);
        self.sense_silence(context);
    }

    /// Signal: a node has answered a request with an error that may pass.
    pub(in crate::core::transport) fn refused(
        &mut self,
        context: &mut Context<'_>,
        conn: ConnId,
        service: Service,
        why: &Failure,
    ) {
        let target = context.conns[conn].target;
        if why.code == ErrorCode::NODE_REMOVED {
            // Its hello has named the other nodes.
            self.mark_down(context, target, why, false);
            self.actions.push_back(Action::ForgetLeader { target, shard: None });
            self.actions.push_back(Action::Close { conn, why: "the node was removed" });
        } else if why.code == ErrorCode::NO_QUORUM || another_may_answer(why.code) {
            self.suspect(context, target, service);
        }
    }

    /// Signal: a handshake has succeeded.
    pub(in crate::core::transport) fn connected(&mut self, context: &Context<'_>, conn: ConnId) {
        let health = self.health.get_mut(&context.conns[conn].target);
        if let Some(down) = health.and_then(|health| health.down.as_mut()) {
            down.is_refused = false;
            down.retry_at = down.retry_at.min(context.now);
        }
        self.join_searches(context, conn);
        self.plan_spare(context.now);
    }

    /// Signal: a connection has ended, whoever has ended it.
    pub(in crate::core::transport) fn disconnected(
        &mut self,
        context: &mut Context<'_>,
        conn: &Conn,
        why: &Failure,
    ) {
        // Either end may close a connection that is not needed. But a node that lacks room is left alone.
        let lacks_room =
            matches!(why.code, ErrorCode::TOO_MANY_CONNECTIONS | ErrorCode::QUOTA_REACHED);
        let was_idle = conn.is_ready && conn.is_idle() && !lacks_room;
        if conn.role != Role::Retired && !was_idle {
            let is_refused =
                !conn.is_ready && is_final_refusal(why.code, context.nodes.knows_cluster());
            self.mark_down(context, conn.target, why, is_refused);
            // A node that refuses a further connection may well go on leading.
            if conn.role == Role::Primary {
                self.actions.push_back(Action::ForgetLeader { target: conn.target, shard: None });
            }
        }
        self.plan_spare(context.now);
    }

    fn mark_down(
        &mut self,
        context: &mut Context<'_>,
        target: Target,
        why: &Failure,
        is_refused: bool,
    ) {
        let now = context.now;
        let earlier = self.down(target).filter(|down| now.since(down.failed_at) < FORGOTTEN_AFTER);
        let failures = earlier.map_or(1, |down| down.failures.saturating_add(1));
        let pause = match why.code {
            ErrorCode::NODE_REMOVED => REMOVED_PAUSE,
            _ => BACKOFF.pause(failures, context.rng),
        };
        let retry_at = now.after(pause).max(self.connects_from(target));
        let down = Down { failures, failed_at: now, retry_at, why: why.clone(), is_refused };
        self.health.entry(target).or_default().down = Some(down);
    }

    /// Forgets all that speaks against an address.
    pub(in crate::core::transport) fn forget(&mut self, target: Target) {
        self.health.remove(&target);
    }

    /// Ends the pauses of the addresses that have refused the client's former credentials.
    pub(in crate::core::transport) fn forget_credential_refusals(&mut self) {
        for health in self.health.values_mut() {
            health.down.take_if(|down| down.is_refused && down.why.refuses_credential());
        }
    }

    /// Returns a refusal if every address has just refused the handshake for good, so that waiting
    /// is pointless. Nodes that are down do not hide a `credential_refusal`.
    pub(in crate::core::transport) fn all_refused(
        &self,
        nodes: &Nodes,
        conns: &Conns,
        now: BootTime,
    ) -> Option<&Failure> {
        let mut members = nodes.targets().filter(|target| nodes.may_be_member(*target));
        if members.clone().any(|target| now >= self.connects_from(target)) {
            None
        } else if members.clone().all(|target| self.refusal(target).is_some()) {
            self.refusal(members.next()?)
        } else {
            self.credential_refusal(nodes, conns)
        }
    }

    /// Returns the refusal of an identity or a certificate, if that was the last answer of at least
    /// half of the addresses, and no node is connected.
    pub(in crate::core::transport) fn credential_refusal(
        &self,
        nodes: &Nodes,
        conns: &Conns,
    ) -> Option<&Failure> {
        let members = nodes.targets().filter(|target| nodes.may_be_member(*target));
        let refusals = members.clone().filter_map(|target| self.refusal(target));
        let mut refusals = refusals.filter(|refusal| refusal.refuses_credential());
        let is_shut_out = !conns.has_ready() && 2 * refusals.clone().count() >= members.count();
        if is_shut_out { refusals.next() } else { None }
    }
}
