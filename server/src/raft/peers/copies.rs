//! Finds processes that run on copies of one data directory. Together they would be two voters with one
//! vote. `Connected` keeps a second one out that comes to the same core; here the nodes compare whom
//! they know, so that copies are also found that have reached different nodes.
//!
//! Whoever knows another process with the same directory asks it for signs of life. If it answers
//! although the other one has connected, both are alive, and the one that was connected for less time
//! is refused. A restart never looks like that, because the old process cannot answer any more.
//!
//! Copies that vote for different candidates in one term can make two leaders, which voids every guarantee.
//! Only the answer to a ping proves life, since a kernel still sends what a dead process has written.
//!
//! The nodes compare every two seconds. So copies that start together, and reach different nodes, can both vote
//! for about four seconds. Each looks like a node that restarts while another is down. Forbidding that would
//! stop the service in a much likelier case.

use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{self, Copies, KnownProcess, KnownProcesses};
use openraft::AsyncRuntime;

use super::identity::Copied;
use super::lane::SILENCE_MAX;
use super::{Class, PeerAnswer, Peers};
use crate::env::{Clock, Env};

/// Interval between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// How long a copy is refused after another node has last confirmed that it is one, or after it has last
/// tried to connect.
pub(super) const REFUSED_FOR: Duration = Duration::from_secs(30);
/// Difference in age from which the older process stays. Both sides of a comparison must decide alike,
/// and messages take time.
const CLEARLY_OLDER: Duration = Duration::from_secs(5);

impl<E: Env> Peers<E> {
    /// Compares the known processes with those of the other nodes as long as the core runs. Runs as one
    /// task.
    pub async fn run_comparisons(self: Rc<Self>) {
        // A removed node has nothing to compare.
        while self.outside.version() == 0 {
            E::doze(COMPARE_EVERY).await;
            let known = self.connected.borrow_mut().known(self.clock.now());
            // Also with those to which this node has no connection yet: a copy may know only them.
            for node in self.others() {
                let processes = known.iter().filter(|(of, _)| *of != node);
                let processes: Vec<_> = processes.map(|(_, process)| *process).collect();
                if !processes.is_empty() {
                    drop(E::Rt::spawn(Rc::clone(&self).compare_with(node, processes)));
                }
            }
        }
    }

    async fn compare_with(self: Rc<Self>, node: NodeId, processes: Vec<KnownProcess>) {
        const TIMEOUT: Duration = Duration::from_secs(5);
        let known = KnownProcesses { processes };
        let body = codec::encode(&known);
        let answer = self.call(node, Class::Heartbeat, peer::PROCESSES, &body, TIMEOUT).await;
        let copies = answer.ok().and_then(|answer| codec::decode::<Copies>(&answer).ok());
        let copies = copies.map(|copies| copies.nonces).unwrap_or_default();
        for process in known.processes.iter().filter(|process| copies.contains(&process.nonce)) {
            self.connected.borrow_mut().refuse(process, self.clock.now());
        }
    }

    /// Answers another node's comparison: which of its processes are copies.
    pub(super) fn compare(self: &Rc<Self>, body: &[u8]) -> PeerAnswer {
        let Ok(known) = codec::decode::<KnownProcesses>(body) else {
            return std::future::ready(Err(ErrorCode::MALFORMED)).boxed_local();
        };
        let now = self.clock.now();
        let connected = self.connected.borrow_mut();
        let others = known.processes.iter().filter_map(|theirs| {
            let ours = connected.other(theirs, now)?;
            stays(&ours.process, theirs).then_some((theirs.nonce, ours))
        });
        let others: Vec<_> = others.collect();
        for (nonce, other) in &others {
            self.probe(other.copied.clone(), *nonce);
        }
        async move {
            if !others.is_empty() {
                E::Rt::sleep(SILENCE_MAX).await;
            }
            let copies = others.iter().filter(|(nonce, other)| other.copied.lives_beside(*nonce));
            Ok(codec::encode(&Copies { nonces: copies.map(|(nonce, _)| *nonce).collect() }))
        }
        .boxed_local()
    }

    /// Asks a process for a sign of life, because the one with this nonce uses its data directory.
    /// Closes its connections if it gives none, and otherwise those that are silent.
    pub(super) fn probe(&self, copied: Copied, nonce: [u8; 16]) {
        let asked = self.clock.now();
        copied.0.iter().for_each(|link| link.probe(nonce));
        drop(E::Rt::spawn(async move {
            E::Rt::sleep(SILENCE_MAX).await;
            let lives = copied.0.iter().any(|link| link.probed() > asked);
            let dead = copied.0.iter().filter(|link| !lives || link.heard() <= asked);
            dead.for_each(|link| link.close());
        }));
    }
}

/// A process that is connected here while another one uses the same directory.
pub(super) struct Other {
    pub(super) process: KnownProcess,
    pub(super) copied: Copied,
}

/// Whether `ours` stays if both are alive. For the same pair, the other node decides the opposite.
fn stays(ours: &KnownProcess, theirs: &KnownProcess) -> bool {
    let margin_ms = CLEARLY_OLDER.as_millis() as u64;
    if ours.age_ms.abs_diff(theirs.age_ms) > margin_ms {
        return ours.age_ms > theirs.age_ms;
    }
    ours.nonce < theirs.nonce
}

#[cfg(test)]
mod tests {
    use leasehold_protocol::ids::DiskId;

    use super::*;

    #[test]
    fn two_nodes_never_keep_different_processes() {
        let process =
            |nonce, age_ms| KnownProcess { disk: DiskId([1; 16]), nonce: [nonce; 16], age_ms };
        for (ours, theirs) in [
            (process(1, 0), process(2, 5_000)),
            (process(1, 0), process(2, 5_001)),
            (process(2, 90_000), process(1, 0)),
        ] {
            assert_ne!(stays(&ours, &theirs), stays(&theirs, &ours), "{ours:?} {theirs:?}");
        }
        assert!(stays(&process(2, 90_000), &process(1, 0)));
    }
}
