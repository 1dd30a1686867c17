//! Locks, waits and watches of both versions that last for the whole run.

use serde_json::{Value, json};

use crate::rig::Rig;
use crate::version::Version;
use leasehold_harness::bare::until;
use leasehold_harness::pipe::Pipe;

/// The keys that the holders hold, in the order of [`Version::BOTH`].
const KEYS: [&str; 2] = ["long/old", "long/new"];

/// Each version holds one key, and a client of each version waits for both keys and watches them.
pub(crate) struct LongHolds {
    holders: [Pipe; 2],
    waiters: [Pipe; 2],
    /// For each key, the waiters in the order of the queue, with the ids of their requests.
    queues: [Vec<(usize, u64)>; 2],
    /// For each key, its holders and waiters at the start.
    states: [Value; 2],
}

impl LongHolds {
    pub(crate) fn take(rig: &mut Rig) -> Self {
        let mut holders = Version::BOTH.map(|version| rig.pipe(version));
        let mut waiters = Version::BOTH.map(|version| rig.pipe(version));
        for waiter in &mut waiters {
            waiter.send(json!({ "op": "watch", "prefix": "long/", "from": "state" }));
            waiter.news("state");
        }
        let queues = [0, 1].map(|index| {
            let (holder, key) = (&mut holders[index], KEYS[index]);
            holder.done(json!({ "op": "acquire", "key": key, "value": "kept" }));
            let mut queue = Vec::new();
            for waiter in [1 - index, index] {
                queue.push((waiter, waiters[waiter].send(json!({ "op": "acquire", "key": key }))));
                until("the client waits", || state(holder, key)["waiters_total"] == queue.len());
            }
            queue
        });
        let states = [0, 1].map(|index| state(&mut holders[index], KEYS[index]));
        Self { holders, waiters, queues, states }
    }

    /// Asserts that the cluster and the holders still agree on everything.
    pub(crate) fn assert_unchanged(&mut self) {
        for ((holder, key), before) in self.holders.iter_mut().zip(KEYS).zip(&self.states) {
            assert_eq!(&state(holder, key), before);
            let hold = holder.done(json!({ "op": "remaining", "key": key }));
            assert_ne!(hold["state"], "lost", "{key}: {hold}");
        }
    }

    /// Releases both keys. Each waiter must get them in turn, and each watch must report that.
    pub(crate) fn pass_on(mut self) {
        for ((holder, key), queue) in self.holders.iter_mut().zip(KEYS).zip(self.queues) {
            let release = json!({ "op": "release", "key": key });
            let mut token = holder.done(release.clone())["token"].as_u64();
            for (waiter, request) in queue {
                let grant = self.waiters[waiter].reply(request);
                assert!(grant["token"].as_u64() > token, "{grant} follows token {token:?}");
                token = grant["token"].as_u64();
                for watcher in &mut self.waiters {
                    watcher.until("report of the grant", |line| {
                        let mut events = line["events"].as_array().into_iter().flatten();
                        events.any(|event| event["token"] == grant["token"])
                    });
                }
                self.waiters[waiter].done(release.clone());
            }
        }
    }
}

/// Returns the parts of a key's state that do not change with time.
fn state(pipe: &mut Pipe, key: &str) -> Value {
    let mut state = pipe.done(json!({ "op": "get", "key": key }));
    for holder in state["holders"].as_array_mut().into_iter().flatten() {
        holder["remaining_ms"].take();
    }
    // Only a leader of 0.7.0 or later knows these.
    for waiter in
        state["waiters"].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut)
    {
        waiter.retain(|field, _| field != "value" && field != "remaining_ms");
    }
    state["id"].take();
    state["revision"].take();
    state
}
