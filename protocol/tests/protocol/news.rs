//! A hello that a node sends again because the cluster's nodes changed.

#![allow(clippy::unwrap_used, reason = "the helpers of a test are part of it")]

use leasehold_protocol::conn::{ClientConn, ClientEvent, ServerConn, ServerEvent};
use leasehold_protocol::ids::{ClusterId, NodeId};
use leasehold_protocol::limits::OUTPUT_LEN_HIGH;
use leasehold_protocol::reply::{NodeAddress, Reply, ServerHello};
use leasehold_testkit::samples::{CLUSTER, acquire, granted, server_hello};

use crate::conn::{assert_refuses, handshake, reply_frame};

/// Returns a client that expects `cluster`, and its server, after a handshake at time 0.
fn open_pair(cluster: ClusterId) -> (ClientConn, ServerConn) {
    handshake(ClientConn::new(cluster, vec![], 0).unwrap(), ServerConn::new(CLUSTER, 0))
}

fn changed() -> ServerHello {
    let node = NodeAddress { node: NodeId(9), client_addr: "new.example:7650".to_owned() };
    ServerHello { nodes: vec![node], ..server_hello() }
}

#[test]
fn a_hello_that_is_said_again_is_news_and_answers_nothing() {
    let (mut client, mut server) = open_pair(CLUSTER);
    let id = client.request(&acquire()).unwrap();
    server.feed(&client.take_output(Vec::new()), 0);
    assert!(matches!(server.poll_event(), Some(ServerEvent::Request { .. })));
    // The connection keeps its version, whatever the new hello states.
    assert!(server.news(ServerHello { version: 0, ..changed() }));
    server.reply(id, &granted());
    client.feed(&server.take_output(Vec::new()), 0);
    assert_eq!(client.poll_event(), Some(ClientEvent::News(changed())));
    assert_eq!(client.poll_event(), Some(ClientEvent::Reply { id, reply: granted() }));
    assert_eq!(client.poll_event(), None);
}

#[test]
fn news_wait_for_the_handshake_and_for_a_client_that_reads() {
    let mut early = ServerConn::new(CLUSTER, 0);
    assert!(!early.news(changed()) && early.output_len() == 0);
    let (mut client, mut server) = open_pair(CLUSTER);
    while server.output_len() < OUTPUT_LEN_HIGH {
        assert!(server.news(changed()));
    }
    let full = server.output_len();
    assert!(!server.news(changed()) && server.output_len() == full);
    client.feed(&server.take_output(Vec::new()), 0);
    assert!(server.news(changed()));
}

#[test]
fn a_node_does_not_change_its_cluster_on_an_open_connection() {
    // This also holds for a client that accepted any cluster at first: it is now bound to this one.
    for expected in [CLUSTER, ClusterId::UNKNOWN] {
        for hello in [
            ServerHello { cluster: ClusterId(*b"another cluster!"), ..changed() },
            ServerHello { shards: 0, ..changed() },
            ServerHello { key_hash: 2, ..changed() },
        ] {
            let (mut client, _) = open_pair(expected);
            client.feed(&reply_frame(&Reply::Hello(hello), 0), 0);
            assert_refuses(&mut client);
        }
    }
}
