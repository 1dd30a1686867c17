//! Hostile bytes on the peer port: mutations of every frame that nodes send each other, including
//! those of the handshake and of a cluster's birth. The server's tests cover the handshake itself.

use leasehold_protocol::limits::PEER_BODY_MAX;
use leasehold_testkit::hostile::Random;
use leasehold_testkit::hostile::frames::Tally;
use leasehold_testkit::hostile::peers::{all_frames, decode};

use crate::hostile::mutate;

#[test]
fn every_frame_of_a_peer_decodes_as_what_it_is() {
    let frames = all_frames();
    let mut tally = Tally::default();
    for bytes in &frames {
        tally.take(bytes, PEER_BODY_MAX, decode);
    }
    assert_eq!(tally.accepted, frames.len() as u64, "{tally:?}");
}

#[test]
fn mutated_frames_of_peers_are_refused_or_are_values() {
    mutate(("peer", PEER_BODY_MAX), &all_frames(), Random::of_test(4), 250_000, decode);
}
