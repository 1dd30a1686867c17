//! What the library reports about its user's holds, recorded at each change: how long they are
//! valid, and how they end.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use leasehold::LossCause;
use leasehold::sans_io::Hold;
use leasehold_protocol::ids::{ShardId, Token};
use leasehold_sim_env::rt::SimWorld;

use crate::coverage::Seen;
use crate::history::{Held, History};
use crate::witness::Witness;

/// The reported holds of one machine.
pub(crate) struct Beliefs {
    pub(crate) client: u64,
    /// The rate error of the machine's clock.
    pub(crate) rate_ppm: i32,
    pub(crate) history: Rc<History>,
    pub(crate) witness: Rc<Witness>,
    holds: RefCell<BTreeMap<u64, Belief>>,
}

/// One hold, identified by its acquire.
struct Belief {
    shard: ShardId,
    keys: Vec<Vec<u8>>,
    hold: Hold,
    /// The records for the checkers, one per key. Empty while the hold changes.
    stated: Vec<Rc<Held>>,
}

impl Beliefs {
    pub(crate) fn new(
        client: u64,
        rate_ppm: i32,
        history: &Rc<History>,
        witness: &Rc<Witness>,
    ) -> Self {
        let (history, witness) = (history.clone(), witness.clone());
        Self { client, rate_ppm, history, witness, holds: RefCell::default() }
    }

    /// Adds a hold that was reported.
    pub(crate) fn add(&self, acquire: u64, shard: ShardId, keys: &[Vec<u8>], hold: &Hold) {
        let (keys, hold) = (keys.to_vec(), hold.clone());
        let belief = Belief { shard, keys, hold, stated: vec![] };
        self.holds.borrow_mut().insert(acquire, belief);
        self.state(acquire);
    }

    /// Records the current state of a hold, on which its user relies.
    pub(crate) fn state(&self, acquire: u64) {
        if let Some(belief) = self.holds.borrow_mut().get_mut(&acquire) {
            let (mode, first) = (belief.hold.mode(), belief.hold.token().0);
            let held = |(token, key): (u64, &Vec<u8>)| {
                let held = Held::new(self.client as u32, (key.clone(), Token(token), mode), 0);
                self.history.holds(&held);
                held
            };
            belief.stated = (first..).zip(&belief.keys).map(held).collect();
        }
    }

    /// The user is about to change the hold, and does not rely on it until the change is complete.
    pub(crate) fn suspend(&self, acquire: u64) {
        if let Some(belief) = self.holds.borrow_mut().get_mut(&acquire) {
            belief.stated.drain(..).for_each(|held| held.end());
        }
    }

    /// The user is about to release the hold.
    pub(crate) fn end(&self, acquire: u64) {
        self.suspend(acquire);
        self.holds.borrow_mut().remove(&acquire);
    }

    /// The library reported that the hold is lost.
    pub(crate) fn lost(&self, acquire: u64, cause: LossCause) {
        let Some(belief) = self.holds.borrow_mut().remove(&acquire) else { return };
        belief.stated.iter().for_each(|held| held.end());
        self.witness.saw(Seen::HoldLost);
        let (shard, key, token) = (belief.shard, &belief.keys[0], belief.hold.token());
        self.history.hold_lost(self.client, (shard, key, token), cause.name());
    }

    /// The library reported that the hold is at risk.
    pub(crate) fn at_risk(&self, acquire: u64) {
        if self.holds.borrow().contains_key(&acquire) {
            self.witness.saw(Seen::HoldAtRisk);
        }
    }

    /// Updates until when each hold is valid.
    pub(crate) fn look(&self, now_ns: u64) {
        for belief in self.holds.borrow().values() {
            let local_ns = belief.hold.remaining(now_ns).as_nanos() as i128;
            let true_ns = local_ns * 1_000_000 / (1_000_000 + i128::from(self.rate_ppm));
            if true_ns > 0 {
                let until_ns = SimWorld::current().now_ns() + true_ns as u64;
                belief.stated.iter().for_each(|held| held.extend(until_ns));
            }
        }
    }

    /// The held keys with their tokens.
    pub(crate) fn valid(&self, now_ns: u64) -> Vec<(Vec<u8>, Token)> {
        let holds = self.holds.borrow();
        let valid = holds.values().filter(|belief| !belief.hold.remaining(now_ns).is_zero());
        let keys = valid.flat_map(|belief| {
            (belief.hold.token().0..)
                .zip(&belief.keys)
                .map(|(token, key)| (key.clone(), Token(token)))
        });
        keys.collect()
    }
}
