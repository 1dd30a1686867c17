//! A semaphore that an operator resizes, beside workers that state other capacities.

use leasehold_core::State;
use leasehold_protocol::command::{Caller, Command, Level, Want};
use leasehold_protocol::ids::{Mode, Number, Secret, ShardId, Token};
use leasehold_protocol::limits::RESIZED_MAX;
use leasehold_protocol::outcome::Outcome;

use crate::common::{outcome_name, through_snapshot};

struct Shard(State);

impl Shard {
    fn new(level: Level) -> Self {
        let mut shard = Self(State::new(ShardId(0)));
        shard.apply(&Command::Begin { token_base: Token(0) });
        shard.apply(&Command::Upgrade { to: level });
        shard
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.0.apply(0, command, &mut Vec::new())
    }

    fn take(&mut self, keys: &[&str], permits: u32, limit: u32) -> &'static str {
        let (secret, mode) = (Secret::default(), Mode::permits(permits));
        let open = Command::Open { ttl_ms: 5_000, secret, label: Vec::new() };
        let Outcome::Opened { lease, .. } = self.apply(&open) else { panic!("no session") };
        let want =
            |key: &&str| Want { key: key.as_bytes().to_vec(), mode, limit, reentrant: false };
        outcome_name(&self.apply(&Command::AcquireAll {
            caller: Caller { lease, secret, number: Number(1), floor: Number(0), acks: Vec::new() },
            wants: keys.iter().map(want).collect(),
            own: None,
            value: Vec::new(),
            wait_ms: 0,
            delay_ms: 0,
        }))
    }

    fn resize(&mut self, key: &str, limit: u32) {
        let outcome = self.apply(&Command::SetLimit { key: key.into(), limit, who: Vec::new() });
        assert_eq!(outcome_name(&outcome), "changed");
    }

    /// Empties the key, and returns how many workers that state this capacity then get a permit.
    fn capacity_for(&mut self, key: &str, stated: u32) -> usize {
        self.empty();
        (0..10).take_while(|_| self.take(&[key], 1, stated) == "granted").count()
    }

    fn empty(&mut self) {
        for (lease, _) in self.0.clone().leases() {
            self.apply(&Command::Expire { lease });
        }
        self.0 = through_snapshot(&self.0).expect("a sound state");
    }
}

#[test]
fn a_new_capacity_applies_to_old_and_new_workers_and_outlasts_them() {
    let mut shard = Shard::new(Level::V2);
    assert_eq!([3, 4].map(|it| shard.take(&["s"], 1, it)), ["granted", "limit_mismatch"]);
    shard.resize("s", 4);
    assert_eq!([3, 9].map(|it| shard.take(&["s"], 1, it)), ["granted"; 2]);
    assert_eq!([4, 4].map(|it| shard.take(&["s", "t"], 1, it)), ["granted", "held"]);
    assert_eq!([3, 4, 7].map(|it| shard.capacity_for("s", it)), [4, 4, 7]);
    shard.empty();
    shard.resize("s", 2);
    assert_eq!(shard.take(&["s"], 3, 3), "permits_above_limit");
    assert_eq!(shard.take(&["t", "s"], 3, 3), "permits_above_limit");
    assert_eq!([2, 3, 4].map(|it| shard.capacity_for("s", it)), [2; 3]);
}

#[test]
fn a_group_and_a_released_log_keep_refusing_other_capacities() {
    for (level, key) in [(Level::V2, "orders/{group}/size"), (Level::V1, "s")] {
        let mut shard = Shard::new(level);
        shard.take(&[key], 1, 3);
        shard.resize(key, 4);
        assert_eq!(shard.take(&[key], 1, 3), "limit_mismatch");
        assert_eq!(shard.capacity_for(key, 3), 3);
    }
}

#[test]
fn the_oldest_change_makes_room() {
    let mut shard = Shard::new(Level::V2);
    for key in (0..=RESIZED_MAX).map(|number| number.to_string()) {
        shard.take(&[&key], 1, 3);
        shard.resize(&key, 4);
    }
    assert_eq!(["0", "1"].map(|key| shard.capacity_for(key, 3)), [3, 4]);
}
