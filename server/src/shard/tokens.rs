//! Keeps the token counter from falling (G2): before a leader's first grant, and after a quarantine, it raises the
//! counter to the clock. No shard grants as fast as the clock counts. So the next token is above all earlier ones,
//! even if the state is an old copy, or has waited while another cluster ran.
//!
//! The time is the latest that a quorum's clocks have reached, so one wrong clock cannot move the counter.
//!
//! A cluster of one node has no such protection. If most clocks are ahead, the tokens stay ahead, and `status`
//! names a `token-floor`.
//!
//! The command travels in front of the first request. So an idle shard writes nothing, and no request waits for
//! another commit. A new leader's first request waits for one round trip, and up to 50 ms more if clocks differ
//! by over a second. Tokens jump at each change of leader.
//!
//! An old copy of the state still forgets locks and revocations. A quarantine after every restart of all nodes
//! would protect those locks, but would turn each power cut into ten minutes without grants.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_protocol::command::Level;
use leasehold_protocol::ids::{NodeId, Token};
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::Shard;
use crate::env::{Clock, Env, within};
use crate::identity::{agreed_wall_ms, least_counter, token_base};
use crate::raft::Leadership;

/// Clocks that are this close count as right. No old copy is put back so quickly.
const CLOCKS_AGREE_MS: u64 = 1_000;
/// How long the other voters may take to outvote a clock that disagrees. The last leader may never answer.
const TIE_BREAK: Duration = Duration::from_millis(50);
/// The pause before a voter that was not reached is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// What this node has learnt from the clocks.
pub(super) struct Tokens {
    /// The key `token-floor`.
    floor: u64,
    /// The least value of the counter, and the leadership for which it was found.
    least: Cell<Option<(Leadership, Token)>>,
}

impl Tokens {
    pub(super) const fn new(floor: u64) -> Self {
        Self { floor, least: Cell::new(None) }
    }

    /// Makes the next proposal read the clocks again.
    pub(super) fn forget_clocks(&self) {
        self.least.set(None);
    }
}

impl<E: Env> Shard<E> {
    /// Returns the value to which the next entry must raise the counter. Nothing may be awaited between this and
    /// the proposal. Takes one round trip under a new leadership, and no time otherwise.
    pub(super) async fn least_token(&self) -> Token {
        loop {
            let is_possible = self.level() >= Level::V3;
            let Some(leadership) = self.leads().filter(|_| is_possible) else { return Token(0) };
            if let Some((known_under, least)) = self.tokens.least.get()
                && known_under == leadership
            {
                return least;
            }
            let has_ended = async {
                while self.group.leadership() == Some(leadership) {
                    self.group.leadership_changed().await;
                }
            };
            // Boxed, because it is large and rare.
            let read = Box::pin(E::Rt::select2(self.read_clocks(), has_ended));
            if let Select2::First((wall_ms, latest_ms)) = read.await {
                self.tokens.least.set(Some((leadership, self.least_token_at(wall_ms, latest_ms))));
            }
        }
    }

    fn least_token_at(&self, wall_ms: u64, latest_ms: u64) -> Token {
        let (counter, floor) = (self.state.borrow().last_token().0, self.tokens.floor);
        // A cluster that has yet to grant its first key may follow any other, like a new one.
        let is_new = self.still_quarantined();
        Token(if is_new {
            token_base(wall_ms, floor)
        } else {
            least_counter(counter, wall_ms, latest_ms, floor)
        })
    }

    /// Returns the agreed time, and the latest one that a voter has named.
    async fn read_clocks(&self) -> (u64, u64) {
        let (me, members) = (self.peers.node(), self.group.membership());
        let others = members.nodes.keys().filter(|node| **node != me && members.votes(**node));
        let mut answers: FuturesUnordered<_> = others.map(|node| self.clock_of(*node)).collect();
        let mut clocks = BTreeMap::from([(me, self.clock.wall_ms())]);
        let agreed = |clocks: &_| agreed_wall_ms(clocks, |nodes| members.is_quorum(nodes));
        loop {
            let Some(wall_ms) = agreed(&clocks) else {
                let (node, its_ms) = answers.next().await.expect("all voters are a quorum");
                clocks.insert(node, its_ms);
                continue;
            };
            let latest_ms = clocks.values().copied().fold(wall_ms, u64::max);
            let is_disputed = latest_ms > wall_ms.saturating_add(CLOCKS_AGREE_MS);
            if is_disputed
                && let Some(Some((node, its_ms))) = within::<E, _>(TIE_BREAK, answers.next()).await
            {
                clocks.insert(node, its_ms);
                continue;
            }
            return (wall_ms, latest_ms);
        }
    }

    async fn clock_of(&self, node: NodeId) -> (NodeId, u64) {
        loop {
            match self.peers.wall_ms_of(node).await {
                Ok(wall_ms) => return (node, wall_ms),
                Err(_) => E::Rt::sleep(ASK_AGAIN_AFTER).await,
            }
        }
    }
}
