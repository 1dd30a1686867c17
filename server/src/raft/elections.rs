//! Elections: when a silent leader is replaced.
//!
//! openraft counts votes and establishes leaders. This module decides when a node stands for
//! election:
//!
//! 1. A node that misses its leader (`silence`) waits for its turn, and then asks the other
//!    voters whether they would vote for it. They consent if they miss the leader too and their
//!    logs are no longer than its own. That changes nothing, so a node that is cut off disturbs
//!    nobody.
//! 2. With the consent of a majority it starts an election.
//!
//! All voters miss a leader at almost the same time, so they take turns by rank. They miss it at once if
//! its process is gone (`peers::gone`). If that elects nobody, later attempts follow random pauses.
//!
//! Safety does not depend on this module: a node may stand at any time, and the rules for votes are
//! openraft's.
//!
//! Of two simultaneous candidates, the longer log wins, or else the higher id. Each failed election doubles the
//! wait, up to four seconds.
//!
//! # Why openraft's timer is off
//!
//! On fast hardware, a leader that is silent for 150 ms has failed. With syncs of 100 ms or round trips of
//! 120 ms, the same limit lets no leader last. openraft's timers are fixed when a group opens, and also limit
//! heartbeats, votes and a leader's writes. So no values are both quick and patient, and we set its limits to
//! several seconds. Reopening a group with other timers would cost the leader its memory each time.
//!
//! We also shorten openraft's refusal to vote while it trusts a leader. That refusal avoids needless elections,
//! and protects openraft's lease reads, which we do not use. Renewals and reads rely on `rounds`, and not on
//! election times.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::{Ballot, VoteRequest};
use openraft::async_runtime::WatchReceiver;
use openraft::{AsyncRuntime, Instant};
use rand::RngExt;

use super::convert;
use super::group::{Group, until_stopped};
use super::silence::Silence;
use super::spec::Timings;
use super::types::Member;
use crate::env::Env;

/// How long the result of an election is awaited, only to report it.
const RESULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of turns in a heartbeat interval. On fast hardware, asking takes less than one.
const TURNS: u32 = 10;

/// Why a node stands for election.
#[derive(Clone, Copy)]
enum Cause {
    /// It has not heard a leader for long enough.
    Silence,
    /// The process of this node, its leader, is gone.
    Gone(NodeId),
}

/// Returns whether `nodes` are a majority of each set of voters.
fn is_majority(voters: &[BTreeSet<u64>], nodes: &BTreeSet<u64>) -> bool {
    voters.iter().all(|set| 2 * set.intersection(nodes).count() > set.len())
}

impl<E: Env> Group<E> {
    /// Stands for election, because there has been no leader for long enough.
    pub(super) fn replace_silent_leader(self: &Rc<Self>) {
        self.start_standing(Cause::Silence);
    }

    /// Stands for election if this node follows one whose process is `gone`.
    pub(super) fn replace_gone_leader(self: &Rc<Self>, gone: NodeId) {
        if self.rounds.drop_leader(gone) {
            self.start_standing(Cause::Gone(gone));
        }
    }

    fn start_standing(self: &Rc<Self>, cause: Cause) {
        drop(E::Rt::spawn(until_stopped::<E>(self.stopped.clone(), self.clone().stand(cause))));
    }

    /// Asks the other voters for their consent, and starts an election if a majority gives it.
    async fn stand(self: Rc<Self>, cause: Cause) {
        let membership = self.log.membership();
        let voters = membership.membership().get_joint_config();
        let me = self.spec.node.0;
        if !self.is_voter(voters) {
            return;
        }
        if voters.iter().flatten().any(|voter| *voter != me) {
            E::Rt::sleep(self.pause(cause, voters)).await;
            let term = self.status().term;
            if !self.rounds.silence(Silence::asks) || !self.is_wanted(voters).await {
                return;
            }
            // Meanwhile the leader may have returned, this node may have given way, or another
            // election may have begun, which needs its time.
            let is_settled = self.rounds.has_leader() || self.status().term != term;
            if is_settled || !self.rounds.silence(Silence::elects) {
                return;
            }
        }
        self.elect(cause).await;
    }

    /// Returns how long to wait before asking the other voters, so that two rarely ask at once.
    fn pause(&self, cause: Cause, voters: &[BTreeSet<u64>]) -> Duration {
        let Timings { heartbeat, election_min, election_max } = self.spec.timings;
        let silent = self.status().leader.filter(|_| self.rounds.silence(|it| it.takes_turns()));
        let (NodeId(lost), first_turn) = match (cause, silent) {
            (Cause::Gone(gone), _) => (gone, Duration::ZERO),
            // The other voters' ticks may come up to one interval later.
            (Cause::Silence, Some(silent)) => (silent, heartbeat),
            (Cause::Silence, None) => {
                return E::Rt::thread_rng().random_range(election_min..election_max);
            }
        };
        let left: BTreeSet<_> = voters.iter().flatten().filter(|voter| **voter != lost).collect();
        let higher = left.iter().filter(|voter| ***voter > self.spec.node.0).count();
        // The order differs from shard to shard, so that one node does not inherit all of them.
        let place = (higher + self.spec.shard.0 as usize) % left.len().max(1);
        first_turn + self.turn() * place as u32
    }

    fn turn(&self) -> Duration {
        self.spec.timings.heartbeat / TURNS
    }

    /// Returns whether this node may vote. One that the latest membership no longer contains still
    /// may until that membership is committed.
    fn is_voter(&self, voters: &[BTreeSet<u64>]) -> bool {
        let me = self.spec.node.0;
        let metrics = self.raft.server_metrics();
        let committed = metrics.borrow_watched().committed_membership_config.clone();
        voters.iter().flatten().any(|voter| *voter == me)
            || committed.voter_ids().any(|voter| voter == me)
    }

    /// Returns whether a majority of each set of voters would vote for this node.
    async fn is_wanted(&self, voters: &[BTreeSet<u64>]) -> bool {
        let request = self.pre_vote_request(false);
        let mut consenting = BTreeSet::from([self.spec.node.0]);
        let members = self.members();
        let others = members.iter().filter(|(node, _)| **node != self.spec.node);
        let mut asked: FuturesUnordered<_> =
            others.map(|(node, member)| self.consents(*node, member, &request)).collect();
        while let Some(answer) = asked.next().await {
            consenting.extend(answer);
            if is_majority(voters, &consenting) {
                return true;
            }
        }
        false
    }

    /// Returns the question whether a node would vote for this one, in a `transfer` or otherwise.
    pub(super) fn pre_vote_request(&self, transfer: bool) -> VoteRequest {
        VoteRequest {
            shard: self.spec.shard,
            vote: Ballot { term: self.status().term + 1, node: self.spec.node, committed: false },
            last: self.log.last().as_ref().map(convert::position),
            transfer,
        }
    }

    /// Asks one node for its consent, and returns the node if it gives it.
    async fn consents(&self, node: NodeId, member: &Member, request: &VoteRequest) -> Option<u64> {
        let hurries = || self.rounds.silence(|silence| silence.hurries());
        loop {
            let answer = self.network.pre_vote(node, member, request).await;
            let consenting = answer.is_ok_and(|answer| answer.granted).then_some(node.0);
            if consenting.is_some() || !hurries() {
                return consenting;
            }
            E::Rt::sleep(self.turn()).await;
            // A node that has given way meanwhile must not make another one give way.
            if !hurries() {
                return None;
            }
        }
    }

    /// Starts an election and reports how it ends.
    async fn elect(&self, cause: Cause) {
        let (shard, former) = (self.spec.shard.0, self.status());
        let silent_ms = self.rounds.silent_for().as_millis() as u64;
        let term = former.term + 1;
        if let Cause::Gone(NodeId(leader)) = cause {
            tracing::info!(shard, term, leader, "the leader's process is gone: election");
        } else if let Some(NodeId(leader)) = former.leader {
            tracing::info!(shard, term, leader, silent_ms, "the leader is silent: election");
        } else {
            tracing::info!(shard, term, "there is no leader: election");
        }
        let began = <E::Rt as AsyncRuntime>::Instant::now();
        if self.raft.trigger().elect(false).await.is_err() {
            return;
        }
        let decided = async {
            loop {
                let changed = self.leadership_changed();
                let now = self.status();
                if now.term > term {
                    return None;
                }
                if let Some(leader) = now.leader.filter(|_| now.term == term) {
                    return Some(leader);
                }
                changed.await;
            }
        };
        let decided = E::Rt::timeout(RESULT_TIMEOUT, decided).await;
        let took_ms = began.elapsed().as_millis() as u64;
        if let Ok(Some(NodeId(leader))) = decided {
            tracing::info!(shard, term, leader, took_ms, "elected");
        } else {
            tracing::warn!(shard, term, took_ms, "nobody was elected");
        }
    }
}
