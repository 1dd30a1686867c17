//! The frames of clients and peers.

use leasehold_protocol::conn::{ClientConn, ServerConn, ServerEvent};
use leasehold_protocol::ids::RequestId;
use leasehold_protocol::limits::{CLIENT_BODY_MAX, PEER_BODY_MAX};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::Request;
use leasehold_server::identity::Report;
use leasehold_testkit::hostile::frames::{Tally, check_as, decode_within_bound, seal};
use leasehold_testkit::hostile::peers;
use leasehold_testkit::samples::{CLUSTER, acquire, replies, requests, server_hello};

/// The id of a client's first request after its hello.
const ID: RequestId = RequestId(2);

pub(crate) fn of_clients() -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for (_, request) in requests() {
        request.encode_frame(ID, frames.push_mut(Vec::new())).expect("it fits");
    }
    for (_, reply) in replies() {
        reply.encode_frame(ID, frames.push_mut(Vec::new())).expect("it fits");
    }
    frames
}

/// Feeds the input to both ends of a connection, and also decodes it as one frame.
pub(crate) fn check_client(input: &[u8]) -> bool {
    serve(&mut ServerConn::new(CLUSTER, 0), input);
    let mut server = ServerConn::new(CLUSTER, 0);
    let mut client = ClientConn::new(CLUSTER, Vec::new(), 0).expect("a valid hello");
    serve(&mut server, &client.take_output(Vec::new()));
    client.feed(&server.take_output(Vec::new()), 0);
    client.poll_event().expect("the server's hello");
    client.request(&acquire()).expect("the connection is open");

    serve(&mut server, input);
    client.feed(input, 0);
    while client.poll_event().is_some() {}
    check_frame(input, CLIENT_BODY_MAX, |kind, body| {
        decode_within_bound(body, |body| Request::decode(kind, body)).is_ok()
            | decode_within_bound(body, |body| Reply::decode(kind, body)).is_ok()
    })
}

fn serve(server: &mut ServerConn, input: &[u8]) {
    server.feed(input, 0);
    while let Some(event) = server.poll_event() {
        if let ServerEvent::Hello(_) = event {
            server.accept(server_hello());
        }
    }
}

pub(crate) fn check_peer(input: &[u8]) -> bool {
    check_frame(input, PEER_BODY_MAX, |kind, body| {
        peers::decode(kind, body) | check_as::<Report>(body)
    })
}

fn check_frame(input: &[u8], body_max: usize, decode: fn(u8, &[u8]) -> bool) -> bool {
    let (mut frame, mut tally) = (input.to_vec(), Tally::default());
    seal(&mut frame);
    tally.take(&frame, body_max, decode);
    tally.accepted > 0
}
