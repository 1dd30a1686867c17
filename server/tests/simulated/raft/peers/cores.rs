//! Raft's messages for a shard of another core than the one that receives them.

use std::alloc::System;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use leasehold_protocol::ids::ShardId;
use leasehold_protocol::peer::{AppendRequest, Ballot, EntryBody, LogEntry, Position};
use leasehold_server::admin::Metrics;
use leasehold_server::allocations::{self, Counting};
use leasehold_server::net::{CoreService, Hop, Hops, Router};
use leasehold_server::raft::{PeerAnswer, RaftMessage};

use super::*;

#[global_allocator]
static ALLOCATOR: Counting<System> = Counting(System);

const ENTRIES: u64 = 10_000;

/// The routers of two cores, which pass messages on at once.
#[derive(Default)]
struct Cores(OnceCell<[Rc<Router<SimEnv>>; 2]>);

impl Hops for Cores {
    fn send(&self, core: usize, hop: Hop) -> Result<(), Hop> {
        self.0.get().expect("both run")[core].hopped(hop);
        Ok(())
    }
}

/// Stands in for the shard's group, and answers with the number of entries.
struct Group;

impl PeerService for Group {
    fn handle(&self, _from: &PeerInfo, _kind: u8, _body: &[u8]) -> PeerAnswer {
        unreachable!("only entries are sent")
    }

    fn elsewhere(&self, _from: &PeerInfo, message: RaftMessage) -> PeerAnswer {
        let RaftMessage::Append(append) = message else { unreachable!("only entries are sent") };
        std::future::ready(Ok(append.entries.len().to_string().into_bytes())).boxed_local()
    }
}

/// Starts node 2 with two cores. Core 0 accepts its peers.
fn start_two_cores(net: &SimNet) {
    let service = CoreService::new(None, Metrics::new(1, 1).handle(0), SimClock);
    let cores = Rc::new(Cores::default());
    let router = |(core, listen): (usize, String)| {
        let peers = start(net, identity(2), &listen).peers;
        Router::new((core, 2), (CLUSTER, 2), Vec::new(), peers, BTreeMap::new(), cores.clone(), 0)
    };
    let [first, second] =
        cores.0.get_or_init(|| [(0, addr(2)), (1, "unused:1".into())].map(router));
    service.open(first.clone());
    first.peers().set_service(service);
    second.peers().set_service(Rc::new(Group));
}

fn entries_for_shard_1() -> Vec<u8> {
    let entry = |index| LogEntry {
        position: Position { term: 1, leader: NodeId(1), index },
        body: EntryBody::Batch(vec![7]),
    };
    let append = AppendRequest {
        shard: ShardId(1),
        vote: Ballot { term: 1, node: NodeId(1), committed: true },
        previous: None,
        committed: None,
        entries: (0..ENTRIES).map(entry).collect(),
    };
    let mut body = Vec::new();
    codec::encode_into(&append, &mut body);
    body
}

/// Decoding or copying a message allocates once for each entry.
#[test]
fn entries_for_another_core_are_decoded_once() {
    run(1, async {
        let net = net();
        let leader = start(&net, identity(1), &addr(1));
        start_two_cores(&net);
        let body = entries_for_shard_1();
        let before = allocations::of_thread();
        let answer = leader.peers.call(NodeId(2), Class::Bulk, peer::APPEND, &body, PATIENCE);
        assert_eq!(answer.await, Ok(ENTRIES.to_string().into_bytes()));
        assert_eq!((allocations::of_thread() - before) / ENTRIES, 1);
    });
}
