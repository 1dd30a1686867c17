//! A failed trial counts until trials of its kind have passed for some seconds. Otherwise a caller that
//! asks until it hears yes would get a go-ahead in the first good moment of a fault that comes and goes.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_protocol::ids::NodeId;

use super::diagnosis::BROKEN_MS;
use super::reports::Reports;
use super::series::millis;
use crate::admin::Diagnosis;
use crate::env::MonoTime;
use crate::quorum::Flaw;

/// Longer than two rounds of the rarest trials, which are new connections and the syncs of an idle log.
const REMEMBERED: Duration = Duration::from_secs(5);

/// The recent doubts, each with the time at which it was last seen.
#[derive(Default)]
pub(super) struct Doubts(Vec<(Flaw, MonoTime)>);

impl Doubts {
    /// Adds them to a diagnosis, and remembers its own. A restart explains a silence, and an election
    /// explains that a node was not ready, so neither delays a rollout.
    pub(super) fn revise(&mut self, diagnosis: &mut Diagnosis, uptime_ms: u32, now: MonoTime) {
        let Diagnosis { doubts, reply, .. } = diagnosis;
        self.0.retain(|(flaw, at)| {
            let age = now.since(*at);
            let was_new = |uptime_ms| uptime_ms < millis(age).saturating_add(BROKEN_MS);
            let had_run = |node| {
                !was_new(uptime_ms)
                    && !Reports(&reply.nodes).node(node).is_some_and(|it| was_new(it.uptime_ms))
            };
            let counts = match *flaw {
                Flaw::Disk(_) => true,
                Flaw::Silent(node) => had_run(node),
                Flaw::Link(one, other) => had_run(one) && had_run(other),
                _ => false,
            };
            counts && age < REMEMBERED && !doubts.contains(flaw)
        });
        self.0.splice(..0, doubts.iter().map(|flaw| (*flaw, now)));
        *doubts = self.0.iter().map(|(flaw, _)| *flaw).collect();
        reply.is_confirmed = doubts.is_empty();
    }

    /// Forgets the doubts about nodes that have left.
    pub(super) fn keep_among(&mut self, voters: &BTreeSet<NodeId>) {
        self.0.retain(|(flaw, _)| flaw.spoils(voters));
    }
}
