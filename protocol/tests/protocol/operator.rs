//! Operators' requests are accepted only with a proof of the cluster secret for the same connection
//! and request.

#![allow(clippy::unwrap_used, reason = "the helpers of a test are part of it")]

use std::sync::Arc;

use leasehold_protocol::conn::{ClientConn, ClientEvent, ServerConn, ServerEvent};
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{ProvedRequest, Request};
use leasehold_testkit::samples::{requests, server_hello};

use crate::conn::{frame_of, handshake};

const SECRET: &[u8] = b"the cluster secret";
const NONCE: [u8; 32] = [7; 32];

fn server(secret: &[u8], nonce: [u8; 32]) -> ServerConn {
    ServerConn::new(server_hello().cluster, 0).with_operators(Arc::from(secret), nonce)
}

/// Both sides after the handshake.
fn open(client_secret: &[u8], server: ServerConn) -> (ClientConn, ServerConn) {
    let mut client = ClientConn::new(server_hello().cluster, vec![], 0).unwrap();
    client.prove(client_secret);
    handshake(client, server)
}

type Requests = Vec<(RequestId, Request)>;
type Replies = Vec<(RequestId, Reply)>;

/// Exchanges all output until nothing is left to send. Returns what each side received.
fn settle(client: &mut ClientConn, server: &mut ServerConn) -> (Requests, Replies) {
    let (mut asked, mut answered) = (vec![], vec![]);
    loop {
        let there = client.take_output(vec![]);
        server.feed(&there, 0);
        while let Some(event) = server.poll_event() {
            let ServerEvent::Request { id, request, .. } = event else { panic!("{event:?}") };
            asked.push((id, request));
        }
        let back = server.take_output(vec![]);
        client.feed(&back, 0);
        while let Some(event) = client.poll_event() {
            let ClientEvent::Reply { id, reply } = event else { panic!("{event:?}") };
            answered.push((id, reply));
        }
        if there.is_empty() && back.is_empty() {
            return (asked, answered);
        }
    }
}

fn operators() -> Vec<Request> {
    let all = requests().into_iter().map(|(_, request)| request);
    let found: Vec<_> = all.filter(Request::is_operator).collect();
    assert_eq!(
        found.len(),
        18,
        "transfer, members, backup, forced release, limit, quarantine, access: {found:?}"
    );
    found
}

fn code_of(reply: &Reply) -> ErrorCode {
    match reply {
        Reply::Error(error) => error.code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn who_proves_the_secret_is_heard_and_needs_one_nonce() {
    let (mut client, mut server) = open(SECRET, server(SECRET, NONCE));
    let mut sent = vec![];
    for request in operators() {
        sent.push((client.request(&request).unwrap(), request));
    }
    let (asked, answered) = settle(&mut client, &mut server);
    assert_eq!(asked, sent);
    assert!(answered.is_empty());
    // The nonce is known now, so further requests are sent at once.
    let before = client.counters().frames_out;
    let request = operators().remove(0);
    let id = client.request(&request).unwrap();
    assert_eq!(client.counters().frames_out, before + 1);
    assert_eq!(settle(&mut client, &mut server).0, [(id, request)]);
}

#[test]
fn without_a_proof_nothing_of_an_operator_is_heard() {
    let cases = [
        (&b""[..], SECRET, ErrorCode::PROOF_REQUIRED),
        (b"a guess", SECRET, ErrorCode::AUTH_FAILED),
        // A node without a secret accepts no operators, whatever they prove.
        (b"", b"", ErrorCode::PROOF_REQUIRED),
        (SECRET, b"", ErrorCode::PROOF_REQUIRED),
    ];
    for (theirs, ours, code) in cases {
        let (mut client, mut server) = open(theirs, server(ours, NONCE));
        for request in operators() {
            let id = client.request(&request).unwrap();
            let (asked, answered) = settle(&mut client, &mut server);
            assert!(asked.is_empty(), "{asked:?}");
            assert_eq!(answered.len(), 1);
            assert_eq!((answered[0].0, code_of(&answered[0].1)), (id, code));
        }
    }
}

#[test]
fn a_proof_counts_once_and_on_its_own_connection() {
    let request = operators().remove(0);
    let proved = |id| Request::Proved(ProvedRequest::new(SECRET, &NONCE, id, &request));
    // A client without a secret sends these frames unchanged.
    let (mut client, mut server) = open(b"", server(SECRET, NONCE));
    let id = client.request(&proved(RequestId(2))).unwrap();
    assert_eq!(id, RequestId(2), "the first after the hello");
    assert_eq!(settle(&mut client, &mut server).0, [(id, request.clone())]);
    // The same proof again, under the next id.
    client.request(&proved(RequestId(2))).unwrap();
    let (asked, answered) = settle(&mut client, &mut server);
    assert!(asked.is_empty());
    assert_eq!(code_of(&answered[0].1), ErrorCode::AUTH_FAILED);
    // The whole frame again, under its own id, after that id has become free.
    server.reply(id, &Reply::Transferred);
    server.feed(&frame_of(&proved(id), id.0), 0);
    assert_eq!(server.poll_event(), None);
    // The same frame on another connection of the node.
    let (mut client, mut other) = open(b"", self::server(SECRET, [8; 32]));
    client.request(&proved(RequestId(2))).unwrap();
    let (asked, answered) = settle(&mut client, &mut other);
    assert!(asked.is_empty());
    assert_eq!(code_of(&answered[0].1), ErrorCode::AUTH_FAILED);
}

#[test]
fn only_operators_requests_are_proved() {
    let (mut client, mut server) = open(b"", server(SECRET, NONCE));
    let others = requests().into_iter().map(|(_, request)| request);
    let others = others.filter(|request| !request.is_operator());
    for request in others {
        let id = RequestId(client.counters().frames_out + 1);
        let proved = ProvedRequest::new(SECRET, &NONCE, id, &request);
        assert_eq!(client.request(&Request::Proved(proved)).unwrap(), id);
        let (asked, answered) = settle(&mut client, &mut server);
        assert!(asked.is_empty(), "{asked:?}");
        assert_eq!(code_of(&answered[0].1), ErrorCode::MALFORMED, "{request:?}");
    }
}
