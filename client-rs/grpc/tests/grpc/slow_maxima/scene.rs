//! Builds a row's state and makes its step, over the bare protocol.

use std::collections::BTreeMap;

use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::{Caller, Command, Want};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{LeaseId, Mode, Number, Secret, ShardId};
use leasehold_protocol::limits::{
    IN_FLIGHT_MAX, LABEL_LEN_MAX, LEASE_CLAIMS_MAX, PERMITS_MAX, QUEUE_LEN_MAX, REASON_LEN_MAX,
    TTL_MS_MAX, WANTS_MAX,
};
use leasehold_protocol::outcome::Outcome;
use leasehold_protocol::reply::{OutcomeReply, Reply};
use leasehold_protocol::request::{AbandonRequest, CommandRequest, Request};
use leasehold_protocol::shard::shard_of;

use super::{Row, STUCK, Step};

const SECRET: Secret = Secret([7; 16]);
const TIMEOUT_MS: u32 = 60_000;

/// The requests that make the step, one for each shard.
pub(super) struct Scene(Vec<Request>);

impl Scene {
    pub(super) fn build(cluster: &Cluster, row: Row) -> Self {
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for key in (0..row.keys).map(|number| row.key(number).into_bytes()) {
            shards.entry(shard_of(&key, 2)).or_default().push(key);
        }
        Self(shards.iter().map(|(shard, keys)| fill(cluster, row, *shard, keys)).collect())
    }

    pub(super) fn step(&mut self, cluster: &Cluster) {
        succeed(cluster, self.0.drain(..));
    }
}

/// Fills one shard, and returns the request for its step.
fn fill(cluster: &Cluster, row: Row, shard: ShardId, keys: &[Vec<u8>]) -> Request {
    let acquire = |lease, mode, index: usize, keys: &[Vec<u8>]| {
        let number = Number(1 + 3 * index as u64);
        let caller = Caller { lease, secret: SECRET, number, floor: Number(0), acks: Vec::new() };
        let want =
            |key: &Vec<u8>| Want { key: key.clone(), mode, limit: row.limit, reentrant: false };
        let (wants, value) = (keys.iter().map(want).collect(), vec![b'v'; row.value_len]);
        let (wait_ms, delay_ms) = (u32::MAX, row.delay_ms);
        request(shard, Command::AcquireAll { caller, wants, own: None, value, wait_ms, delay_ms })
    };
    let acquire_all = |lease, mode| {
        keys.chunks(WANTS_MAX)
            .enumerate()
            .map(move |(index, keys)| acquire(lease, mode, index, keys))
    };
    let (owner, rivals) = (open(cluster, shard, 1)[0], open(cluster, shard, row.rivals));
    let mode = if row.limit == 0 { Mode::EXCLUSIVE } else { Mode::permits(row.limit) };
    succeed(cluster, acquire_all(owner, mode));
    succeed(cluster, rivals.iter().flat_map(|rival| acquire_all(*rival, row.rival_mode)));

    let refused = |request| refusal(&connect(cluster).call(&request, STUCK).expect("an answer"));
    if row.keys == LEASE_CLAIMS_MAX {
        let one_more = acquire(owner, mode, row.keys / WANTS_MAX, &[row.key(row.keys).into()]);
        assert_eq!(refused(one_more), Some(ErrorCode::LEASE_FULL));
    }
    if row.rivals == QUEUE_LEN_MAX {
        let one_more = acquire(open(cluster, shard, 1)[0], mode, 0, keys);
        assert_eq!(refused(one_more), Some(ErrorCode::QUEUE_FULL));
    }
    match row.step {
        Step::OwnerCloses => request(shard, Command::Close { lease: owner, secret: SECRET }),
        Step::RivalCloses => request(shard, Command::Close { lease: rivals[0], secret: SECRET }),
        Step::OwnerExpires => {
            let (cause, timeout_ms) = (vec![b'c'; REASON_LEN_MAX], TIMEOUT_MS);
            Request::Abandon(AbandonRequest {
                shard,
                lease: owner,
                secret: SECRET,
                cause,
                timeout_ms,
            })
        }
        Step::LimitRises => {
            let (key, who) = (keys[0].clone(), vec![b'w'; LABEL_LEN_MAX]);
            request(shard, Command::SetLimit { key, limit: PERMITS_MAX, who })
        }
    }
}

/// Opens sessions with the longest label and TTL.
pub(super) fn open(cluster: &Cluster, shard: ShardId, count: usize) -> Vec<LeaseId> {
    let open =
        Command::Open { ttl_ms: TTL_MS_MAX, secret: SECRET, label: vec![b'l'; LABEL_LEN_MAX] };
    let lease = |reply| match reply {
        Reply::Outcome(OutcomeReply { outcome: Outcome::Opened { lease, .. }, .. }) => lease,
        other => panic!("{other:?}"),
    };
    succeed(cluster, std::iter::repeat_n(request(shard, open), count))
        .into_iter()
        .map(lease)
        .collect()
}

pub(super) fn connect(cluster: &Cluster) -> Wire {
    Wire::connect(cluster.endpoint(1), STUCK).expect("connected")
}

const fn request(shard: ShardId, command: Command) -> Request {
    Request::Command(CommandRequest { shard, timeout_ms: TIMEOUT_MS, command })
}

/// Sends requests in batches, and returns their first replies. A wait outlasts its connection.
fn succeed(cluster: &Cluster, requests: impl Iterator<Item = Request>) -> Vec<Reply> {
    let (mut requests, mut replies) = (requests.peekable(), Vec::new());
    while requests.peek().is_some() {
        let mut wire = connect(cluster);
        let batch = requests.by_ref().take(IN_FLIGHT_MAX / 16);
        let sent: Vec<_> = batch.map(|request| wire.send(&request).expect("sent")).collect();
        for _ in sent {
            let (_, reply) = wire.recv(Deadline::after(STUCK)).expect("open").expect("an answer");
            assert_eq!(refusal(&reply), None, "{reply:?}");
            replies.push(reply);
        }
    }
    replies
}
