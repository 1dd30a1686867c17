//! What a seed decides. Each program has only some features, so that no feature always hides another.

use std::time::Duration;

use leasehold_protocol::ids::{Mode, ShardId};
use leasehold_protocol::shard::shard_of;

use crate::core::limit::Limit;
use crate::core::rng::Rng;
use crate::core::tests::rig::ms;
use crate::core::{Options, Patience, Wait};

/// The TTL of a hold's own lease, and the length of a minimum hold.
pub(super) const OWN_TTL_MS: u64 = 1_000;
pub(super) const PROGRESS_TIMEOUT: Duration = ms(200);
/// It sorts after all other keys.
const SEMAPHORE: &str = "semaphore";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Readers,
    Permits,
    SeveralKeys,
    Reentry,
    OwnLeases,
    MinimumHolds,
    LockDelays,
    ProgressTimeouts,
    Pools,
    /// Each process has a second session, which only keeps a lock. Their renewals can share a message.
    Bystanders,
    /// Requests for several keys wait until the last phase, and so fill the side sessions.
    LongWaits,
    Rivals,
    Cancels,
    Closes,
    Hangs,
    Pauses,
    SwitchOvers,
    ForcedReleases,
    Shortages,
    /// A node loses track of its waits, so all are sent again at once.
    Resyncs,
    Storms,
    /// A task detaches a lock with a fixed TTL, and takes it over as another process would.
    Handovers,
    /// Tasks change the modes and values of their locks, and ask for renewals.
    Changes,
    Watches,
}

/// Each feature, with the percentage of programs that have it.
const FEATURES: [(Feature, u64); 24] = [
    (Feature::Readers, 50),
    (Feature::Permits, 50),
    (Feature::SeveralKeys, 70),
    (Feature::Reentry, 50),
    (Feature::OwnLeases, 50),
    (Feature::MinimumHolds, 40),
    (Feature::LockDelays, 60),
    (Feature::ProgressTimeouts, 60),
    (Feature::Pools, 40),
    (Feature::Bystanders, 40),
    (Feature::LongWaits, 15),
    (Feature::Rivals, 30),
    (Feature::Cancels, 60),
    (Feature::Closes, 60),
    (Feature::Hangs, 50),
    (Feature::Pauses, 30),
    (Feature::SwitchOvers, 40),
    (Feature::ForcedReleases, 25),
    (Feature::Shortages, 35),
    (Feature::Resyncs, 35),
    (Feature::Storms, 35),
    (Feature::Handovers, 50),
    (Feature::Changes, 40),
    (Feature::Watches, 30),
];

/// Each limit, the percentage of programs that lower it, and the sizes from which they choose.
const LIMITS: [(Limit, u64, &[usize]); 8] = [
    (Limit::Window, 40, &[1, 1, 2, 3, 4]),
    (Limit::RequestsPerConn, 15, &[2, 4]),
    (Limit::RenewalBatch, 15, &[1, 2]),
    (Limit::Numbers, 15, &[12, 30]),
    (Limit::OpenWaits, 15, &[2, 4]),
    (Limit::Acks, 15, &[1]),
    (Limit::KeysPerMember, 25, &[1, 2]),
    (Limit::LobbyMoves, 25, &[1]),
];
/// Each session has one of these.
pub(super) const TTLS: [Duration; 3] = [ms(1_000), ms(1_500), ms(3_000)];

/// One request of a task.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub(super) keys: Vec<String>,
    pub(super) options: Options,
    pub(super) wait: Wait,
    pub(super) has_own_lease: bool,
}

impl Wish {
    pub(super) const fn plain(keys: Vec<String>) -> Self {
        Self { keys, options: Options::PLAIN, wait: Wait::Unlimited, has_own_lease: false }
    }

    pub(super) const fn has_fixed_ttl(&self) -> bool {
        self.has_own_lease && !self.options.min_hold
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    features: Vec<Feature>,
    pub(super) limits: [(Limit, Option<usize>); LIMITS.len()],
    pub(super) shards: u32,
    pub(super) processes: u64,
    pub(super) longest_work: Duration,
    /// The keys that tasks compete for, in byte order.
    pub(super) keys: Vec<String>,
    /// The keys that stay taken. They sort before all others.
    pub(super) blocked_keys: Vec<String>,
}

pub(super) fn pick<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize].clone()
}

impl Plan {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let chosen = FEATURES.iter().filter(|(_, percent)| rng.below(100) < *percent);
        let features = chosen.map(|(feature, _)| *feature).collect();
        let shards = pick(rng, &[1, 1, 2]);
        // Keys can be requested together only within a shard.
        let in_first_shard = |prefix: &str, count: u64| {
            let keys = (10..).map(|number| format!("{prefix}{number}"));
            let keys = keys.filter(|key| shard_of(key.as_bytes(), shards) == ShardId(0));
            keys.take(count as usize).collect()
        };
        Self {
            features,
            limits: LIMITS.map(|(limit, percent, sizes)| {
                (limit, (rng.below(100) < percent).then(|| pick(rng, sizes)))
            }),
            shards,
            processes: 1 + rng.below(3),
            longest_work: ms(pick(rng, &[40, 200, 400])),
            keys: in_first_shard("k", 2 + rng.below(5)),
            blocked_keys: in_first_shard("a", 3 + rng.below(4)),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn lowers_open_waits(&self) -> bool {
        self.limits.iter().any(|limit| matches!(limit, (Limit::OpenWaits, Some(_))))
    }

    /// Whether every request of the library gets its answer at once.
    pub(super) fn is_punctual(&self) -> bool {
        !self.has(Feature::Storms) && !self.has(Feature::Pauses)
    }

    fn uses(&self, rng: &mut Rng, feature: Feature, percent: u64) -> bool {
        self.has(feature) && rng.below(100) < percent
    }

    /// Returns the requests for one piece of work, in byte order.
    pub(super) fn wishes(&self, rng: &mut Rng, is_pooled: bool) -> Vec<Wish> {
        let mut groups: Vec<Vec<String>> = Vec::new();
        let mut index = rng.below(self.keys.len() as u64) as usize;
        while let Some(key) = self.keys.get(index).cloned() {
            match groups.last_mut() {
                Some(last) if !is_pooled && self.uses(rng, Feature::SeveralKeys, 60) => {
                    last.push(key);
                }
                _ => groups.push(vec![key]),
            }
            index += 1 + rng.below(5) as usize;
        }
        if self.uses(rng, Feature::Permits, 30) {
            groups.push(vec![SEMAPHORE.to_owned()]);
        }
        let mut wishes = Vec::new();
        for keys in groups {
            let mut wish = self.wish(rng, keys);
            let may_reenter = !is_pooled && !wish.has_own_lease;
            wishes.push(wish.clone());
            if may_reenter && self.uses(rng, Feature::Reentry, 25) {
                wish.keys = wish.keys.split_off(wish.keys.len() - 1);
                wish.options.reentrant = true;
                wishes.push(wish);
            }
        }
        wishes
    }

    fn wish(&self, rng: &mut Rng, keys: Vec<String>) -> Wish {
        let mut wish = Wish::plain(keys);
        if wish.keys[0] == SEMAPHORE {
            wish.options.mode = Mode::permits(pick(rng, &[1, 2]));
            wish.options.limit = 3;
        } else if self.uses(rng, Feature::Readers, 40) {
            wish.options.mode = Mode::SHARED;
        }
        if wish.keys.len() == 1 {
            wish.options.min_hold = self.uses(rng, Feature::MinimumHolds, 15);
            wish.has_own_lease = wish.options.min_hold || self.uses(rng, Feature::OwnLeases, 25);
        }
        if self.uses(rng, Feature::LockDelays, 50) {
            wish.options.delay_ms = pick(rng, &[100, 100, 300, 1_500]);
        }
        if !wish.has_fixed_ttl() && self.uses(rng, Feature::ProgressTimeouts, 30) {
            wish.options.progress_timeout = Some(PROGRESS_TIMEOUT);
        }
        wish.options.patience = pick(rng, &[Patience::None, Patience::Pauses, Patience::Full]);
        if self.uses(rng, Feature::Cancels, 30) {
            wish.wait = pick(rng, &[Wait::Try, Wait::For(ms(5)), Wait::For(ms(300))]);
        }
        wish
    }
}
