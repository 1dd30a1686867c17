//! Large answers that arrive slowly.

use leasehold_protocol::ids::Revision;
use leasehold_protocol::reply::{KeysReply, Reply};
use leasehold_protocol::request::{Freshness, ListRequest, Request};

use super::super::{Event, SessionId, Wait};
use super::rig::*;

/// A page that was asked for, and the bytes of its answer that have not arrived yet.
struct Page {
    sent: Sent,
    rest: Vec<u8>,
}

impl Page {
    /// Lets one byte arrive in every 10 ms.
    fn trickle(&mut self, rig: &mut Rig, bytes: usize) {
        for byte in self.rest.drain(..bytes) {
            rig.core.feed(rig.now, self.sent.conn, &[byte]);
            rig.turn();
            rig.advance(ms(10));
        }
    }
}

fn take_list(rig: &mut Rig) -> Option<Sent> {
    rig.find(|request| matches!(request, Request::List(_)))
}

fn listing() -> (Rig, SessionId, Page) {
    let (mut rig, session, _, _) = Rig::with_hold();
    rig.advance(ms(1_100));
    let list = ListRequest {
        shard: SHARD,
        prefix: Vec::new(),
        after: Vec::new(),
        limit: 256,
        freshness: Freshness::Linearizable,
        timeout_ms: 0,
    };
    rig.call(Some(SHARD), Request::List(list), ms(10_000));
    rig.turn();
    let sent = take_list(&mut rig).expect("it is connected");
    let reply = KeysReply {
        shard: SHARD,
        revision: Revision(1),
        stale: false,
        age_ms: None,
        keys: vec![vacant(&"k".repeat(400))],
        more: false,
    };
    let rest = frame(sent.id, &Reply::Keys(reply));
    // Nothing else comes on this connection, because pings and probes are behind the page.
    rig.failed.insert(rig.conns[&sent.conn].clone());
    (rig, session, Page { sent, rest })
}

#[test]
fn a_page_that_is_arriving_is_not_asked_for_again() {
    let (mut rig, _, mut page) = listing();
    let connects = rig.connects.len();
    page.trickle(&mut rig, 100);
    assert_eq!(rig.connects.len(), connects, "no other node is tried");
    // Beyond the time of one attempt.
    page.trickle(&mut rig, 200);
    assert!(take_list(&mut rig).is_none());
    rig.core.feed(rig.now, page.sent.conn, &page.rest);
    rig.turn();
    assert!(rig.events.iter().any(|event| matches!(event, Event::Answered { result: Ok(_), .. })));
}

#[test]
fn a_page_that_stops_arriving_is_asked_for_elsewhere() {
    let (mut rig, _, mut page) = listing();
    page.trickle(&mut rig, 5);
    rig.leader = 3;
    rig.advance(ms(400));
    let copy = take_list(&mut rig).expect("the node is silent");
    assert_ne!(rig.conns[&copy.conn], "n1:1");
}

#[test]
fn an_acquire_behind_a_page_is_copied_without_the_page() {
    let (mut rig, session, mut page) = listing();
    rig.acquire(session, "other", Wait::Unlimited);
    let first = rig.take_acquire();
    page.trickle(&mut rig, 50);
    assert_ne!(rig.take_acquire().conn, first.conn);
    assert!(take_list(&mut rig).is_none());
}
