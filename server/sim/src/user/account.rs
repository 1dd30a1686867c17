//! At the end, without faults, the library and the cluster must agree on what a program holds and
//! waits for. A hold that only the cluster knows would be renewed for ever; one that only the
//! library knows may belong to another client.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_server::env::Clock;
use leasehold_sim_env::rt::{SimClock, SimRt};
use openraft_rt::AsyncRuntime;

use super::Program;
use crate::client::MODE_KEYS;
use crate::coverage::Seen;
use crate::node::own_words;

/// Time limit for reaching agreement. Releases and cancels may still be under way, and an unused
/// lease has yet to expire.
const LIMIT: Duration = Duration::from_secs(15);

const LOOK: Duration = Duration::from_millis(50);

impl Program {
    /// Takes a lock and compares.
    pub(super) async fn account(&self) {
        self.keep_one().await;
        let mut looks = LIMIT.as_millis() / LOOK.as_millis();
        while let Some(difference) = self.difference() {
            if looks == 0 {
                return self.user.witness.broken("G5", &format!("{}: {difference}", self.label));
            }
            looks -= 1;
            SimRt::sleep(LOOK).await;
        }
        self.user.witness.saw(Seen::HoldsCompared);
    }

    fn difference(&self) -> Option<String> {
        let valid = self.library.beliefs.valid(SimClock.now().0);
        let mine: BTreeSet<_> = valid.into_iter().collect();
        let (mut theirs, mut waits) = (BTreeSet::new(), 0);
        for shard in self.user.cluster.shards() {
            let leader = self.user.cluster.leader(shard).and_then(|leader| leader.running());
            let Some(leader) = leader else { return Some(format!("nobody leads shard {shard}")) };
            let state = leader.shard(shard).state.borrow();
            for info in state.list(MODE_KEYS, b"", usize::MAX).0 {
                let held =
                    info.holders.iter().filter(|holder| own_words(&holder.label) == self.label);
                theirs.extend(held.map(|holder| (info.key.clone().into_bytes(), holder.token)));
                waits += info
                    .waiters
                    .iter()
                    .filter(|waiter| own_words(&waiter.label) == self.label)
                    .count();
            }
        }
        (mine != theirs || waits > 0).then(|| {
            format!("its library knows the holds {mine:?} and no wait, the cluster {theirs:?} and {waits}")
        })
    }
}
