//! Tries whether voters could commit under a certain leader, just before that matters.
//!
//! The would-be leader reaches each voter on the connection for entries, and asks it for a pre-vote. The
//! voter answers with the end of its log, after a sync. `quorum` judges the results.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::NodeId;
use leasehold_protocol::peer::envelope::CANVASS;
use openraft::AsyncRuntime;

use super::convert;
use super::group::Group;
use super::message::Canvass;
use super::types::LogId;
use crate::env::{Env, within};
use crate::quorum::{self, Flaw, Refusal};

/// The least time that the voters get. With `ANSWER_TIME`, a refusal still arrives within the 2 s that a
/// client allows for one attempt.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// The time for the question to another node, and for its answer.
const ANSWER_TIME: Duration = Duration::from_millis(300);

impl<E: Env> Group<E> {
    /// Returns the first of the `candidates` under which `voters` could commit, or why there is none.
    pub async fn find_leader(
        &self,
        candidates: &BTreeSet<NodeId>,
        voters: &[BTreeSet<NodeId>],
    ) -> Result<NodeId, String> {
        let ask = |&node| async move { (node, self.ask_to_canvass(node, voters).await) };
        let mut answers: FuturesUnordered<_> = candidates.iter().map(ask).collect();
        let mut refusals = BTreeMap::new();
        while let Some((node, answer)) = answers.next().await {
            let Err(why) = answer else { return Ok(node) };
            refusals.insert(node, format!("under node {node}, {why}"));
        }
        Err(refusals.into_values().collect::<Vec<_>>().join("; "))
    }

    async fn ask_to_canvass(
        &self,
        leader: NodeId,
        voters: &[BTreeSet<NodeId>],
    ) -> Result<(), String> {
        if leader != self.spec.node {
            let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
            let question = Canvass { shard: self.spec.shard, voters };
            let call = self.peers.call_in_envelope(leader, CANVASS, &question);
            let answer = within::<E, _>(self.patience() + ANSWER_TIME, call).await;
            let silent = || Flaw::Silent(leader).to_string();
            let answer = answer.and_then(Result::ok).ok_or_else(silent)?;
            let refusal: Option<String> = codec::decode(&answer).map_err(|_| silent())?;
            return refusal.map_or(Ok(()), Err);
        }
        self.canvass(leader, voters).await.map_err(|refusal| refusal.to_string())
    }

    /// Answers another node's `ask_to_canvass`, with the text of the refusal if there is one.
    pub(super) async fn answer_canvass(
        &self,
        question: Canvass,
    ) -> Result<Option<String>, ErrorCode> {
        let voters: Vec<_> = question.voters.into_iter().map(BTreeSet::from_iter).collect();
        // All subsets are tried, so the sets must be as small as real ones.
        if voters.len() > 2 || quorum::all_of(&voters).len() > self.members().len() + 1 {
            return Err(ErrorCode::MALFORMED);
        }
        Ok(self.canvass(self.spec.node, &voters).await.err().map(|refusal| refusal.to_string()))
    }

    fn patience(&self) -> Duration {
        PATIENCE.max(self.failover())
    }

    /// Tries the voters from this node. One that is no member yet counts, because it has just been met.
    pub async fn canvass(
        &self,
        leader: NodeId,
        voters: &[BTreeSet<NodeId>],
    ) -> Result<(), Refusal> {
        self.canvass_with(leader, voters, |_| true).await
    }

    /// The same, but a voter counts only once `is_acceptable` holds for the end of its log.
    pub(super) async fn canvass_with(
        &self,
        leader: NodeId,
        voters: &[BTreeSet<NodeId>],
        is_acceptable: impl Fn(Option<LogId>) -> bool,
    ) -> Result<(), Refusal> {
        // Of the newest committed entry, a follower may know only the index.
        let (committed, newest) = (self.log.committed(), self.committed.get());
        let mut nodes = quorum::all_of(voters);
        nodes.retain(|node| self.members().contains_key(node));
        // Until a voter has passed, its flaw is the step that it is at.
        let flaws = &RefCell::new(
            nodes.iter().map(|it| (*it, Flaw::Silent(*it))).collect::<BTreeMap<_, _>>(),
        );
        let is_acceptable = &is_acceptable;
        let try_voter = |&node| async move {
            let step = |flaw| flaws.borrow_mut().insert(node, flaw);
            if node != self.spec.node && !self.peers.can_send_entries(node).await {
                return;
            }
            step(Flaw::Disk(node));
            while let Some(last) = self.last_entry_of_voter(node).await {
                let has_all = last >= committed && last.map_or(0, |it| it.index) >= newest;
                if has_all && is_acceptable(last) {
                    flaws.borrow_mut().remove(&node);
                    return;
                }
                step(Flaw::Behind(node));
                E::Rt::sleep(self.spec.timings.heartbeat).await;
            }
            step(Flaw::Silent(node));
        };
        let verdict = || {
            let flaws: Vec<Flaw> = flaws.borrow().values().copied().collect();
            quorum::can_commit(voters, Some(leader), &flaws)
        };
        let mut trials: FuturesUnordered<_> = nodes.iter().map(try_voter).collect();
        let passed = async { while verdict().is_err() && trials.next().await.is_some() {} };
        within::<E, _>(self.patience(), passed).await;
        verdict()
    }

    /// Returns the last entry of a voter's log, once that voter has shown that its disk works.
    async fn last_entry_of_voter(&self, node: NodeId) -> Option<Option<LogId>> {
        if node == self.spec.node {
            return self.sync_log().await.ok().map(|()| self.log.last());
        }
        let member = self.members().remove(&node)?;
        let answer = self.network.pre_vote(node, &member, &self.pre_vote_request(true)).await;
        Some(answer.ok()?.last.as_ref().map(convert::log_id))
    }

    /// Writes to the log, and waits for the disk.
    pub(super) async fn sync_log(&self) -> Result<(), ErrorCode> {
        self.touch_log();
        self.log.wal().flush().await.map_err(|_| ErrorCode::STORAGE_FAILED)
    }
}
