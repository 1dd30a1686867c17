//! What such a program does with its session, one operation at a time.

use std::time::Duration;

use leasehold::Error;
use leasehold::sans_io::{Acquire, Answer, Hold};
use leasehold_check::history::{OpKind, Outcome};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{Mode, ShardId};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Freshness;
use leasehold_protocol::shard::shard_of;
use leasehold_server::env::Clock;
use leasehold_server::env::channels::OneshotReceiver;
use leasehold_sim_env::rt::{SimClock, SimRt};
use leasehold_testkit::plain;
use openraft_rt::{AsyncRuntime, Select2};

use super::Program;
use crate::client::{ALL, DOC, POOL};
use crate::coverage::Seen;
use crate::history::{About, Call};
use crate::library::Ended;

/// The key of an election.
const LEADER: &str = "m/leader";

/// Error codes that no use of the library may cause: they are for clients that number, route or
/// encode their requests wrongly.
const FAULTS: [ErrorCode; 8] = [
    ErrorCode::MALFORMED,
    ErrorCode::WRONG_CLUSTER,
    ErrorCode::WRONG_SHARD,
    ErrorCode::NUMBER_BELOW_FLOOR,
    ErrorCode::NUMBER_BEYOND_WINDOW,
    ErrorCode::NUMBER_CONFLICT,
    ErrorCode::INTERNAL,
    ErrorCode::INTERNAL_COMMAND,
];

/// A lock to acquire, and how long to hold it.
struct Wanted {
    acquire: Acquire,
    hold_ms: u64,
}

/// A lock that was granted.
struct Taken {
    acquire: u64,
    shard: ShardId,
    key: Vec<u8>,
    hold: Hold,
}

impl Program {
    pub(super) async fn turn(&self) {
        if self.user.rng.chance(150) {
            return self.read().await;
        }
        let wanted = self.wanted();
        let Some(taken) = self.take(wanted.acquire).await else { return };
        self.hold(&taken, wanted.hold_ms).await;
        self.give_back(taken).await;
    }

    /// Acquires a key that no other client uses, and keeps it.
    pub(super) async fn keep_one(&self) {
        drop(self.take(self.lock(&[&self.own_key()], Mode::EXCLUSIVE)).await);
    }

    fn own_key(&self) -> String {
        format!("m/of {}", self.label)
    }

    fn lock(&self, keys: &[&str], mode: Mode) -> Acquire {
        Acquire {
            session: self.session,
            keys: keys.iter().map(|key| key.as_bytes().to_vec()).collect(),
            mode,
            limit: 0,
            reentrant: false,
            delay_ms: 0,
            value: vec![],
            wait: Some(Duration::ZERO),
        }
    }

    fn wanted(&self) -> Wanted {
        let rng = &self.user.rng;
        let mode = |shared| if rng.chance(shared) { Mode::SHARED } else { Mode::EXCLUSIVE };
        let usual_ms = rng.below(self.user.cluster.params.hold_ms_max + 1);
        let (acquire, hold_ms) = match rng.below(12) {
            // Sometimes for so long that only renewals keep the hold.
            0..4 => {
                let hold_ms = if rng.chance(200) { rng.below(8_000) } else { usual_ms };
                return Wanted { acquire: self.lock(&[&self.own_key()], Mode::EXCLUSIVE), hold_ms };
            }
            4..6 => {
                let campaign = self.lock(&[LEADER], Mode::EXCLUSIVE);
                let value = self.label.clone().into_bytes();
                (Acquire { value, ..campaign }, rng.below(400))
            }
            6..9 => {
                let doc = self.lock(&[DOC], mode(600));
                (Acquire { reentrant: rng.chance(200), ..doc }, usual_ms)
            }
            9..11 => {
                let limit = self.user.board.pool_limit.get().max(1);
                (Acquire { limit, ..self.lock(&[POOL], Mode::permits(1)) }, usual_ms)
            }
            _ => (self.lock(&ALL[rng.below(2) as usize..], mode(300)), usual_ms),
        };
        let wait = match rng.below(10) {
            0..2 => Some(Duration::ZERO),
            2..6 => Some(Duration::from_millis(1 + rng.below(4_000))),
            _ => None,
        };
        let delay_ms = if rng.chance(100) { 200 + rng.below(1_000) } else { 0 };
        Wanted { acquire: Acquire { wait, delay_ms, ..acquire }, hold_ms }
    }

    fn call(&self, shard: ShardId, key: &[u8], kind: OpKind) -> Call {
        let about = About { client: self.user.id, shard, key, ..About::default() };
        let call = self.user.history.call(about, kind);
        call.sent();
        call
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(key, self.user.cluster.params.shards)
    }

    /// Checks a failure that the library reported.
    fn failed(&self, call: &Call, error: &Error) {
        if FAULTS.contains(&error.code()) {
            self.user.witness.broken("library", &format!("{}: {error}", self.label));
        }
        let code = error.code().name().to_owned();
        call.ended(Outcome::Refused { code, token: None, revision: None });
    }

    async fn take(&self, acquire: Acquire) -> Option<Taken> {
        let (keys, wait) = (acquire.keys.clone(), acquire.wait);
        let shard = self.shard_of(&keys[0]);
        let wait_ms = wait.map_or(u32::MAX, |wait| wait.as_millis() as u32);
        let call = self.call(shard, &keys[0], OpKind::Acquire { wait_ms });
        let begun = self.library.begin(|core, now_ns| core.acquire(now_ns, acquire));
        let (id, end) = begun.map_err(|failure| self.failed(&call, &failure)).ok()?;
        match self.be_patient(id, end, wait_ms > 0).await? {
            Ok(Answer::Held(hold)) => {
                self.library.beliefs.add(id, shard, &keys, &hold);
                self.library.beliefs.look(SimClock.now().0);
                let token = hold.token().0;
                call.ended(Outcome::Granted { token, own_lease: None, revision: None });
                let key = keys.into_iter().next().expect("there is one");
                Some(Taken { acquire: id, shard, key, hold })
            }
            Ok(other) => panic!("{}: an acquire gave {other:?}", self.label),
            Err(failure) => {
                self.failed(&call, &failure);
                None
            }
        }
    }

    /// The result of an acquire; `None` if its user stopped waiting.
    async fn be_patient(
        &self,
        id: u64,
        mut end: OneshotReceiver<Ended>,
        waits: bool,
    ) -> Option<Ended> {
        if waits && self.user.rng.chance(100) {
            let patience = SimRt::sleep(Duration::from_millis(self.user.rng.below(1_500)));
            return match SimRt::select2(&mut end, patience).await {
                Select2::First(ended) => Some(ended.expect("every acquire ends")),
                Select2::Second(()) => {
                    let ended = end.try_recv();
                    if ended.is_none() {
                        self.library.abandon(id);
                        self.user.witness.saw(Seen::AcquireAbandoned);
                    }
                    ended
                }
            };
        }
        Some(end.await.expect("every acquire ends"))
    }

    /// Holds for a while, and sometimes changes the hold.
    async fn hold(&self, taken: &Taken, hold_ms: u64) {
        let mut left_ms = hold_ms;
        loop {
            let pause_ms = left_ms.min(200);
            SimRt::sleep(Duration::from_millis(pause_ms)).await;
            left_ms -= pause_ms;
            let ended = taken.hold.remaining(SimClock.now().0).is_zero();
            if left_ms == 0 || ended || self.user.stop.get() {
                return;
            }
            if self.user.rng.chance(100) {
                self.change(taken).await;
            }
        }
    }

    async fn change(&self, taken: &Taken) {
        let (acquire, beliefs) = (taken.acquire, &self.library.beliefs);
        if self.user.rng.chance(500) {
            let value = self.label.clone().into_bytes();
            let set = self.library.ask(|core, now_ns| core.set_value(now_ns, acquire, value));
            return drop(set.await);
        }
        let shared = taken.hold.mode() == Mode::SHARED;
        let mode = if shared { Mode::EXCLUSIVE } else { Mode::SHARED };
        beliefs.suspend(acquire);
        // The result does not matter here: the hold itself shows its mode.
        drop(self.library.ask(|core, now_ns| core.convert(now_ns, acquire, mode)).await);
        beliefs.state(acquire);
        beliefs.look(SimClock.now().0);
    }

    async fn give_back(&self, taken: Taken) {
        let Taken { acquire, shard, key, hold } = taken;
        let token = hold.token().0;
        self.library.beliefs.look(SimClock.now().0);
        self.library.beliefs.end(acquire);
        let call = self.call(shard, &key, OpKind::Release { token });
        match self.library.ask(|core, now_ns| core.release(now_ns, acquire)).await {
            Ok(_) => call.ended(Outcome::Released { token, revision: None }),
            Err(failure) => self.failed(&call, &failure),
        }
    }

    /// Reads the holders of one of the keys.
    async fn read(&self) {
        let keys = [DOC, POOL, LEADER, ALL[0]];
        let key = keys[self.user.rng.below(4) as usize].as_bytes();
        let shard = self.shard_of(key);
        let latest = self.user.witness.latest(shard);
        let get = plain::get(key, Freshness::Linearizable, 0);
        let call = self.call(shard, key, OpKind::Get);
        match self.library.ask(|core, now_ns| core.call(now_ns, Some(shard), get)).await {
            Ok(Answer::Reply(Reply::Keys(reply))) => {
                self.user.witness.is_fresh(latest, &reply);
                let token = reply.keys[0].holders.first().map(|holder| holder.token.0);
                let revision = reply.revision.0;
                call.ended(Outcome::Read { token, revision, stale: false });
            }
            Ok(other) => panic!("{}: a read gave {other:?}", self.label),
            Err(failure) => self.failed(&call, &failure),
        }
    }
}
