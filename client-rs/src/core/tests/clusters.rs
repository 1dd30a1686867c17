//! Which cluster a client belongs to, and what an address of another cluster can do to it.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;

use super::super::transport::GONE_AFTER;
use super::super::{Event, SessionId, Wait};
use super::rig::*;
use crate::error::Failure;

/// Answers pings until the client has connected or failed, for at most this long.
fn connected(rig: &mut Rig, within: u64) -> Option<Result<(), Failure>> {
    rig.core.connect(rig.now).expect("room");
    for _ in 0..within {
        rig.turn();
        while let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
            rig.answer(&ping, &Reply::Pong);
        }
        match rig.events.pop_front() {
            Some(Event::Answered { result, .. }) => return Some(result.map(|_| ())),
            Some(other) => panic!("{other:?}"),
            None => rig.advance(ms(1)),
        }
    }
    None
}

fn ping(rig: &mut Rig) -> Option<Result<Reply, Failure>> {
    rig.call(None, Request::Ping, ms(10_000));
    rig.advance(ms(500));
    if let Some(ping) = rig.find(|request| matches!(request, Request::Ping)) {
        rig.answer(&ping, &Reply::Pong);
    }
    rig.events.drain(..).find_map(|event| match event {
        Event::Answered { result, .. } => Some(result),
        _ => None,
    })
}

#[test]
fn endpoints_of_two_clusters_are_refused_by_the_names_of_both() {
    // The result must not depend on which one answers first.
    for foreign in ["n1:1", "n2:1", "n3:1"] {
        let mut rig = Rig::unconnected();
        rig.nodes.insert(foreign.to_owned(), Node::Foreign);
        let failure = connected(&mut rig, 10).expect("at once").expect_err("two clusters");
        assert_eq!(failure.code, ErrorCode::WRONG_CLUSTER);
        for part in [foreign, "\"ours\"", "\"theirs\"", "--cluster"] {
            assert!(failure.message.contains(part), "{part} is not in: {failure}");
        }
        assert_eq!(failure.message.matches(":1 belongs to").count(), 1, "{failure}");
    }
}

#[test]
fn a_named_cluster_is_found_among_others() {
    for name in ["ours", "07070707070707070707070707070707"] {
        let mut rig = Rig::unconnected();
        rig.nodes.insert("n1:1".to_owned(), Node::Foreign);
        rig.nodes.insert("n3:1".to_owned(), Node::Foreign);
        rig.core.expect_cluster(name);
        connected(&mut rig, 1_000).expect("in time").expect(name);
        assert_eq!(rig.core.cluster(), CLUSTER);
    }
}

#[test]
fn a_cluster_that_no_endpoint_belongs_to_is_named() {
    let mut rig = Rig::unconnected();
    rig.core.expect_cluster("prod");
    let failure = connected(&mut rig, 1_000).expect("in time").expect_err("no such cluster");
    assert_eq!(failure.code, ErrorCode::WRONG_CLUSTER);
    assert!(failure.message.contains("\"ours\"") && failure.message.contains("\"prod\""));
}

#[test]
fn dead_endpoints_delay_a_connect_hardly_at_all() {
    let mut rig = Rig::unconnected();
    rig.nodes.insert("n2:1".to_owned(), Node::Down);
    connected(&mut rig, 1).expect("at once").expect("two nodes are there");
    let mut rig = Rig::unconnected();
    rig.nodes.insert("n1:1".to_owned(), Node::Black);
    connected(&mut rig, 102).expect("soon").expect("two nodes are there");
}

#[test]
fn an_address_that_comes_to_belong_to_another_cluster_is_left_alone() {
    let mut rig = Rig::unconnected();
    connected(&mut rig, 1).expect("at once").expect("one cluster");
    rig.nodes.insert("n2:1".to_owned(), Node::Foreign);
    rig.nodes.insert("n3:1".to_owned(), Node::Foreign);
    rig.break_all();
    for _ in 0..5 {
        ping(&mut rig).expect("answered").expect("node 1 is there");
        rig.advance(ms(1_000));
    }
}

/// Like a proxy whose server is still starting. The client was configured with one address and has
/// learned of others.
#[test]
fn one_odd_answer_does_not_end_a_client() {
    let mut rig = Rig::given(&["n1:1"]);
    connected(&mut rig, 1).expect("at once").expect("one cluster");
    rig.nodes.insert("n1:1".to_owned(), Node::Foreign);
    rig.break_all();
    for _ in 0..3 {
        ping(&mut rig).expect("answered").expect("the others are there");
    }
}

#[test]
fn a_refusal_counts_only_for_a_while() {
    let mut rig = Rig::given(&["n1:1"]);
    connected(&mut rig, 1).expect("at once").expect("one cluster");
    rig.all_nodes(Node::Foreign);
    rig.break_all();
    let failure = ping(&mut rig).expect("answered").expect_err("no node of ours");
    assert_eq!(failure.code, ErrorCode::WRONG_CLUSTER);
    rig.nodes.extend((1..=3).map(|n| (format!("n{n}:1"), Node::Up(n))));
    rig.advance(ms(3_000));
    ping(&mut rig).expect("answered").expect("they are back");
}

/// What takes a node's place.
type Replacement = fn(u64) -> Node;

/// Connects a client that was configured with `name`, lets it take a lock, and replaces the nodes.
fn replaced(name: Option<&str>, by: Replacement) -> (Rig, SessionId) {
    let mut rig = Rig::unconnected();
    if let Some(name) = name {
        rig.core.expect_cluster(name);
    }
    connected(&mut rig, 200).expect("soon").expect("one cluster");
    let (session, ..) = rig.holding();
    rig.nodes.extend((1..=3).map(|n| (format!("n{n}:1"), by(n))));
    rig.break_all();
    (rig, session)
}

/// Lets time pass, in which the client makes a call now and then.
fn call_for(rig: &mut Rig, time: Duration) -> Option<ErrorCode> {
    let until = rig.now.after(time);
    let mut refused = None;
    while rig.now < until {
        rig.events.clear();
        refused = ping(rig).and_then(Result::err).map(|failure| failure.code);
        rig.advance(ms(500));
    }
    refused
}

#[test]
fn a_client_follows_its_clusters_name_once_it_has_no_lease_in_the_old_one() {
    let (mut rig, session) = replaced(Some("ours"), Node::Restored);
    rig.call(None, Request::Ping, TTL / 2);
    rig.advance(TTL / 2);
    rig.events.retain(|event| matches!(event, Event::Answered { .. }));
    assert_eq!(rig.failed_call().code, ErrorCode::UNREACHABLE, "it has a lock");
    assert_eq!(call_for(&mut rig, TTL + 2 * GONE_AFTER), None);
    assert_eq!(rig.core.cluster(), RESTORED_CLUSTER);
    let nodes: BTreeSet<_> = rig.conns.values().collect();
    assert!(nodes.len() > 1, "there is none in reserve");
    rig.events.clear();
    let again = rig.acquire(session, "k", Wait::Unlimited);
    rig.opened();
    rig.grant_next(9, 0);
    rig.acquired(again).expect("the new cluster grants it");
}

#[test]
fn a_client_follows_only_a_name_and_only_to_a_restored_cluster() {
    let (id, name) = ("07070707070707070707070707070707", "ours");
    let cases: [(_, Replacement); 3] =
        [(None, Node::Restored), (Some(id), Node::Restored), (Some(name), Node::Namesake)];
    for (name, by) in cases {
        let (mut rig, _) = replaced(name, by);
        let refused = call_for(&mut rig, TTL + 2 * GONE_AFTER);
        assert_eq!(refused, Some(ErrorCode::WRONG_CLUSTER), "{name:?}");
    }
}

/// A node of the old cluster that comes back has nothing to say, even if that one was restored, too.
#[test]
fn a_client_never_returns_to_a_cluster_that_it_has_left() {
    let (mut rig, _) = replaced(Some("ours"), Node::Restored);
    call_for(&mut rig, TTL + 2 * GONE_AFTER);
    assert_eq!(rig.core.cluster(), RESTORED_CLUSTER);
    rig.all_nodes(Node::Former(1));
    rig.break_all();
    assert_eq!(call_for(&mut rig, 2 * GONE_AFTER), Some(ErrorCode::WRONG_CLUSTER));
    assert_eq!(rig.core.cluster(), RESTORED_CLUSTER);
}

#[test]
fn a_client_stays_while_any_node_of_its_cluster_answers() {
    let (mut rig, _) = replaced(Some("ours"), Node::Restored);
    rig.nodes.insert("n2:1".to_owned(), Node::Up(2));
    call_for(&mut rig, TTL + 2 * GONE_AFTER);
    // The others have refused it for long, but not while this one was away.
    rig.nodes.insert("n2:1".to_owned(), Node::Down);
    rig.break_all();
    call_for(&mut rig, GONE_AFTER / 2);
    assert_eq!(rig.core.cluster(), CLUSTER);
}
