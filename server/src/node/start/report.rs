//! What a node says about its start: to its peers, and to operators.

use leasehold_protocol::birth::{BirthAnswer, KIND_QUERY};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::limits::TTL_MS_MAX;

use super::Start;
use crate::admin::{Notes, Phase};
use crate::env::Clock as _;
use crate::identity::{Heritage, Offer, Promise, Reason, Report, Stage, build_unix_ms, is_ahead};
use crate::net::BirthService;
use crate::node::host::{Directory as _, Host};
use crate::node::setup::Setup;
use crate::raft::peers::{Question, Statement};

/// The tokens of a quarter of an hour, by the clock.
const FLOOR_STEP: u64 = 1_000_000_000;

impl<H: Host> Start<H> {
    pub(super) fn report(&self, wall_ms: u64) -> Report {
        let Setup { me, plan, start, enforcer, metrics, .. } = self.setup();
        let stage = match self.promise.borrow().clone() {
            None => Stage::Empty,
            Some(Promise { record, founded: false, .. }) => Stage::Promised(record),
            Some(Promise { record, .. }) => Stage::Member(Some(record)),
        };
        let has_withdrawn = matches!(metrics.health().phase(), Phase::Removed | Phase::RolledBack);
        let heritage = self.heritage.borrow().as_of(wall_ms, build_unix_ms());
        Report {
            member: me.clone(),
            plan: plan.clone(),
            settings: Some(*start),
            has_consent: !matches!(stage, Stage::Member(_)) && self.dir.has_consent(),
            stage,
            lacks_vote: has_withdrawn || self.is_retired || self.is_rejoining(),
            has_quorum: self.membership.get().is_some_and(|membership| membership.has_quorum()),
            heritage: Heritage { policy: enforcer.edition(), ..heritage },
            fault: self.fault.borrow().clone(),
            offer: Offer::default(),
        }
    }

    /// Shows the reason in the log, and through `Notes` in `status`, `/readyz` and `doctor`.
    pub(super) fn publish(&self, reason: Option<&Reason>, has_seen_members: bool) {
        let health = self.setup().metrics.health();
        let text = reason.map(ToString::to_string);
        if let Some(reason) = reason {
            if health.notes().reason != text {
                log(reason);
            }
            let needs_admission = has_seen_members || self.setup().start.join;
            let has_data = matches!(reason, Reason::OtherPeers { .. });
            if needs_admission && !has_data && health.phase() == Phase::Starting {
                health.enter(Phase::WaitingForAdmission);
            }
        }
        health.set_notes(Notes { reason: text, risks: self.risks() });
    }

    /// Returns what would make a later loss of data worse.
    fn risks(&self) -> Vec<String> {
        let mut risks = Vec::new();
        if let Some(why) = self.fault.borrow().clone().or_else(|| self.setup().enforcer.fault()) {
            risks.push(format!("cannot store what a later cluster needs: {why}"));
        }
        if self.has_stale_peers() {
            let risk = "has other peers than the members, and could found a second cluster if it lost its data; update peers";
            risks.push(risk.to_owned());
        }
        if self.setup().keeps_old_rules {
            let risk = "has rollback-to, so tokens can fall if an older copy of the data is put back; remove it \
                        once you will not go back, and restart the node";
            risks.push(risk.to_owned());
        }
        if let Some(floor) = self.missing_token_floor() {
            risks.push(format!(
                "has fencing tokens ahead of the clock, which would fall after a loss of all data; correct its \
                 clock, or if that is right, set token-floor = {floor} on every node, and restart them one at a time"
            ));
        }
        risks
    }

    fn missing_token_floor(&self) -> Option<u64> {
        let Setup { start, metrics, is_disposable, .. } = self.setup();
        let token = metrics.health().highest_token().max(self.heritage.borrow().token_base);
        let is_ahead = is_ahead(token, self.host.clock().wall_ms(), start.token_floor);
        // Rounded, so that the advice does not change with every grant.
        (is_ahead && !is_disposable).then(|| token.next_multiple_of(FLOOR_STEP))
    }

    fn has_stale_peers(&self) -> bool {
        let Setup { start, peers, metrics, .. } = self.setup();
        let heritage = self.heritage.borrow();
        let Some(roster) = &heritage.roster else { return false };
        // `keep-dir` knows the members, but is lost too when the machine is installed again.
        let could_bootstrap = !start.join || start.rejoin;
        let reloaded = metrics.health().reloaded_peers();
        let peers = reloaded.unwrap_or_else(|| peers.keys().copied().collect());
        let is_changing = !roster.next.is_empty();
        let members = roster.voters.iter().map(|(node, _)| node);
        could_bootstrap && !is_changing && members.ne(&peers)
    }
}

fn log(reason: &Reason) {
    match reason {
        Reason::Birth(_) | Reason::Admission | Reason::Rejoin(None) => tracing::info!("{reason}"),
        Reason::Outside(_) | Reason::OtherPeers { .. } | Reason::OtherCluster(_) => {
            tracing::error!("{reason}");
        }
        _ => tracing::warn!("{reason}"),
    }
}

impl<H: Host> BirthService for Start<H> {
    /// Answers the leader that is about to admit this node.
    fn serve(&self, kind: u8, _body: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        if kind != KIND_QUERY {
            return Err(ErrorCode::UNKNOWN_KIND);
        }
        let Setup { me, plan, .. } = self.setup();
        let promised = self.promise.borrow().clone().map(|promise| promise.record);
        Ok(codec::encode(&BirthAnswer { member: me.clone(), plan: plan.clone(), promised }))
    }

    fn statement(&self, question: &Question) -> Option<Statement> {
        let &Question::Start((node, disk), ttl_ms) = question else {
            return Some(Statement::Policy(self.setup().enforcer.export()));
        };
        self.announced_ttl_ms.update(|longest| longest.max(ttl_ms.min(TTL_MS_MAX)));
        let mut report = self.report(self.host.clock().wall_ms());
        if let Some(membership) = self.membership.get() {
            report.offer = membership.offer(node, disk);
        }
        Some(Statement::Start(Box::new(report)))
    }
}
