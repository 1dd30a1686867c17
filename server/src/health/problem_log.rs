//! Logs when a problem begins and ends. One that comes and goes is logged once.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_protocol::health::Problem;

use crate::env::MonoTime;

/// Time for which a problem must be absent to count as over.
const OVER_AFTER: Duration = Duration::from_secs(15);

/// When each problem, by its kind and its nodes, was last seen.
#[derive(Default)]
pub(super) struct ProblemLog(BTreeMap<(String, Vec<u64>), MonoTime>);

impl ProblemLog {
    pub(super) fn update(&mut self, problems: &[Problem], now: MonoTime) {
        for Problem { kind, nodes, text, .. } in problems.iter().filter(|it| it.degrades) {
            let nodes = nodes.iter().map(|node| node.0).collect();
            if self.0.insert((kind.clone(), nodes), now).is_none() {
                tracing::warn!(problem = kind, "{text}");
            }
        }
        let over = self.0.extract_if(.., |_, seen_at| now.since(*seen_at) >= OVER_AFTER);
        for ((kind, nodes), _) in over {
            tracing::info!(
                problem = kind,
                ?nodes,
                "the problem has not been seen for {OVER_AFTER:?}"
            );
        }
    }
}
