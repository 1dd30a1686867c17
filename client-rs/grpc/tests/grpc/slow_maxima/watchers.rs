//! The consumers that follow a step: watches and observations, native and through the gateway.

use leasehold::Client;
use leasehold::election::{Observation, Observed};
use leasehold::watch::{EventKind, Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold_grpc::event::Kind;
use leasehold_grpc::{ObserveRequest, ObserveResponse, WatchRequest, WatchResponse};
use leasehold_harness::clock::Deadline;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_protocol::shard::shard_of;
use leasehold_protocol::watch as bare;
use tokio::task::JoinSet;
use tonic::Streaming;

use super::scene::connect;
use super::{Counts, Row, STUCK, Step, completes, name};
use crate::rig::{Rig, lock};
use crate::streams::prefix;

enum Source {
    Native(Watch),
    Gateway(Box<Streaming<WatchResponse>>),
}

/// What a watcher has concluded from its items.
#[derive(Clone, Default)]
struct Mirror {
    counts: Counts,
    /// Empty within a state or a step.
    cursor: String,
    states: usize,
}

impl Mirror {
    async fn follow(&mut self, source: &mut Source, until: &Counts) {
        while self.cursor.is_empty() || self.counts != *until {
            match source {
                Source::Native(watch) => {
                    self.take_item(watch.next().await.expect("no end").expect("no error"));
                    self.cursor = watch.cursor().map_or_default(|it| it.to_string());
                }
                Source::Gateway(stream) => {
                    self.take_message(stream.message().await.expect("no error").expect("no end"));
                }
            }
        }
    }

    fn take_item(&mut self, item: WatchItem) {
        match item {
            WatchItem::State { shard, keys, first, .. } => {
                let keys =
                    keys.into_iter().map(|it| (it.key, (it.holders_total, it.waiters_total)));
                self.page(shard.0, first, keys);
            }
            WatchItem::Change { events, .. } => {
                for event in events {
                    let (key, kind) = match event.kind {
                        EventKind::Granted { key, .. } => (key, Kind::Granted),
                        EventKind::Ended { key, .. } => (key, Kind::Ended),
                        EventKind::WaitEnded { key, .. } => (key, Kind::WaitEnded),
                        _ => continue,
                    };
                    self.event(str::from_utf8(&key).expect("text"), kind);
                }
            }
            _ => {}
        }
    }

    fn take_message(&mut self, message: WatchResponse) {
        assert!(!message.more || message.cursor.is_empty(), "a cursor within a step");
        if let Some(state) = message.state {
            let keys =
                state.keys.into_iter().map(|it| (it.key, (it.holder_count, it.waiter_count)));
            self.page(message.shard, state.first, keys);
        }
        for event in message.events {
            self.event(&event.key, event.kind());
        }
        self.cursor = message.cursor;
    }

    fn page(&mut self, shard: u32, first: bool, keys: impl Iterator<Item = (String, (u32, u32))>) {
        if first {
            self.states += 1;
            self.counts.0.retain(|key, _| shard_of(key.as_bytes(), 2).0 != shard);
        }
        keys.for_each(|(key, counts)| self.counts.set(&key, counts));
    }

    fn event(&mut self, key: &str, kind: Kind) {
        let (holders, waiters) = self.counts.0.get(key).copied().unwrap_or_default();
        match kind {
            _ if !key.ends_with('#') => {}
            Kind::Granted => self.counts.set(key, (holders + 1, waiters)),
            Kind::Ended => self.counts.set(key, (holders - 1, waiters)),
            Kind::WaitEnded => self.counts.set(key, (holders, waiters - 1)),
            _ => {}
        }
    }
}

/// Opens a watch of each kind, at a cursor or with the state.
async fn sources(rig: &Rig, client: &Client, cursor: &str) -> [Source; 2] {
    let from = cursor.parse().map_or(WatchFrom::State, WatchFrom::Cursor);
    let watch = client.watch(WatchTarget::prefix(name()), from).expect("a watch");
    let request = WatchRequest { cursor: cursor.into(), with_state: true, ..prefix(&name()) };
    let stream = rig.caller.locks().watch(request).await.expect("a watch").into_inner();
    [Source::Gateway(Box::new(stream)), Source::Native(watch)]
}

/// Consumers that have seen the state before the step.
pub(super) struct Watchers {
    before: Mirror,
    /// Each ends when it has seen the step and a later change.
    following: JoinSet<()>,
    observation: Observation,
    observed: Streaming<ObserveResponse>,
}

impl Watchers {
    pub(super) async fn begin(rig: &Rig, client: &Client, row: Row) -> Self {
        let (mut before, mut following) = (Mirror::default(), JoinSet::new());
        for mut source in sources(rig, client, "").await {
            before = Mirror::default();
            before.follow(&mut source, &row.counts((1, row.rivals as u32))).await;
            following.spawn(follow_step(before.clone(), source, row));
        }
        let mut observation = client.election(row.key(0)).observe().expect("a stream");
        while !matches!(observation.next().await.expect("no end"), Ok(Observed::Leader(_))) {}
        let observed = rig.caller.locks().observe(ObserveRequest { name: row.key(0) }).await;
        let mut observed = observed.expect("a stream").into_inner();
        while observed.message().await.expect("no error").expect("no end").leader.is_none() {}
        Self { before, following, observation, observed }
    }

    pub(super) async fn check(mut self, rig: &Rig, client: &Client, row: Row) {
        let later = rig.caller.acquire(lock(&row.key(row.keys))).await.expect("free");
        // Watches that share a connection must not cut off each other's steps.
        for _ in 0..if row.is_delivered { 4 } else { 1 } {
            for source in sources(rig, client, &self.before.cursor).await {
                self.following.spawn(follow_step(self.before.clone(), source, row));
            }
        }
        completes("a watch", self.following.join_all()).await;
        bare_watch_advances(rig, row, &self.before.cursor);
        rig.caller.release(&later.handle).await.expect("held");
        if let Step::OwnerCloses | Step::OwnerExpires = row.step {
            let observing = async {
                while self.observation.next().await.expect("no end").expect("no error")
                    == Observed::NoQuorum
                {}
                while self.observed.message().await.expect("no error").expect("no end").no_quorum {}
            };
            completes("an observation", observing).await;
        }
    }
}

async fn follow_step(mut mirror: Mirror, mut source: Source, row: Row) {
    let (mut expected, states) = (row.counts(row.result), mirror.states);
    expected.set(&row.key(row.keys), (1, 0));
    mirror.follow(&mut source, &expected).await;
    assert!(!row.is_delivered || mirror.states == states, "a state replaced a step that fits");
}

/// Clients before 0.3.0 only repeat their request, so the node's first answer must get past the step.
fn bare_watch_advances(rig: &Rig, row: Row, cursor: &str) {
    let (shard, cursor) =
        (shard_of(row.key(0).as_bytes(), 2), bare::Cursor::parse(cursor).expect("a cursor"));
    let from = bare::WatchFrom::Cursor { cursor: cursor.encode() };
    let request =
        Request::Watch(bare::WatchRequest { shard, prefix: true, key: name().into(), from });
    let mut wire = connect(&rig.cluster);
    wire.send(&request).expect("sent");
    let position = loop {
        match wire.recv(Deadline::after(STUCK)).expect("open").expect("an answer").1 {
            Reply::WatchEvents(frame) if frame.more => {}
            Reply::WatchEvents(frame) => break frame.revision,
            Reply::WatchState(page) => break page.revision,
            other => panic!("a watch made no progress: {other:?}"),
        }
    };
    assert!(position > cursor.positions[&shard], "a state from before the step");
}
