//! A new node asks an old one for its capabilities, and then sends nothing that the old one lacks.
//! The test reads the frames between the nodes, while each version leads.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_harness::bare::calm;
use leasehold_harness::cluster::Spec;
use leasehold_harness::proxy::{Proxy, Recording};
use leasehold_protocol::codec;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::frame::Decoder;
use leasehold_protocol::limits::PEER_BODY_MAX;
use leasehold_protocol::peer::envelope::{
    self, CANVASS, CAPABILITIES, Capabilities, DEADLINES, ROLL_CALL, SNAPSHOT_PLACE,
};
use leasehold_protocol::peer::{self, PeerRefusal};

use crate::holds::LongHolds;
use crate::load::Load;
use crate::rig::Rig;
use crate::version::Version;
use crate::{commands, guard};

const NEW: u64 = 2;

fn proxies_of_new_node(rig: &Rig) -> impl Iterator<Item = &Proxy> {
    rig.cluster.links().peers().filter_map(|((from, _), proxy)| (from == NEW).then_some(proxy))
}

/// Returns the id, the kind and the body of each complete frame.
fn frames(bytes: &[u8]) -> Vec<(u64, u8, Vec<u8>)> {
    let (mut decoder, mut frames) = (Decoder::new(PEER_BODY_MAX), Vec::new());
    decoder.feed(bytes);
    while let Some(frame) = decoder.next().expect("valid frames") {
        frames.push((frame.id.0, frame.kind, frame.body.to_vec()));
    }
    frames
}

/// Returns the capabilities with which the old node has answered a connection's first envelope.
fn announced(recording: &Recording) -> Capabilities {
    let exchange = frames(&recording.to_server).into_iter().find(|it| it.1 == peer::ENVELOPE);
    let answer = frames(&recording.to_client).into_iter().find(|(id, kind, _)| {
        *kind == peer::REPLY && exchange.as_ref().is_some_and(|exchange| exchange.0 == *id)
    });
    answer.map_or(Capabilities(0), |(.., body)| codec::decode(&body).expect("capabilities"))
}

/// Returns the kinds of a connection's requests, and those that were refused as unknown or malformed.
fn sent_and_refused(recording: &Recording) -> (BTreeSet<u8>, BTreeSet<u8>) {
    let mut requests = frames(&recording.to_server);
    requests.retain(|(_, kind, _)| {
        !(peer::HELLO..=peer::REFUSAL).contains(kind) && *kind != peer::REPLY
    });
    let announced = announced(recording);
    for (index, (_, kind, body)) in requests.iter().enumerate() {
        let subkind = envelope::open(body).filter(|_| *kind == peer::ENVELOPE).map(|it| it.0);
        let is_allowed = match (index, subkind) {
            (0, _) => subkind == Some(CAPABILITIES),
            (_, None | Some(CAPABILITIES)) => true,
            (_, Some(DEADLINES)) => announced.contains(Capabilities::DEADLINES),
            (_, Some(SNAPSHOT_PLACE)) => announced.contains(Capabilities::SNAPSHOT_PLACE),
            (_, Some(CANVASS)) => announced.contains(Capabilities::CANVASS),
            (_, Some(ROLL_CALL)) => announced.contains(Capabilities::LEVEL_2),
            (_, Some(_)) => false,
        };
        assert!(is_allowed, "request {index}, of kind {kind} and {subkind:?}, with {announced:?}");
    }
    let kinds: BTreeMap<u64, u8> = requests.iter().map(|(id, kind, _)| (*id, *kind)).collect();
    let refused = frames(&recording.to_client).into_iter().filter(|(_, kind, body)| {
        let code = || codec::decode::<PeerRefusal>(body).expect("a refusal").code;
        *kind == peer::ERROR && [ErrorCode::UNKNOWN_KIND, ErrorCode::MALFORMED].contains(&code())
    });
    (kinds.values().copied().collect(), refused.map(|(id, ..)| kinds[&id]).collect())
}

#[test]
fn a_new_node_sends_no_message_that_an_old_one_lacks() {
    let mut rig = Rig::start(Version::Old, Spec { proxied_peers: true, ..calm() });
    rig.replace(NEW, Version::New);
    // The second start makes new connections, which are recorded from their first byte.
    proxies_of_new_node(&rig).for_each(Proxy::record);
    rig.replace(NEW, Version::New);

    let mut holds = LongHolds::take(&mut rig);
    let load = Load::start(&mut rig);
    rig.transfer(3, NEW);
    guard::crash_all(&mut rig, Version::New);
    rig.send_snapshot(NEW, 3);
    rig.transfer(NEW, 3);
    commands::run_all(&mut rig, Version::New);
    load.await_enough();
    holds.assert_unchanged();
    println!("{}", load.judge(&rig, Vec::new()));

    let (mut sent, mut refused) = (BTreeSet::new(), BTreeSet::new());
    let mut has_announced = false;
    for recording in proxies_of_new_node(&rig).flat_map(Proxy::recordings) {
        let (kinds, unknown) = sent_and_refused(&recording);
        sent.extend(kinds);
        refused.extend(unknown);
        has_announced |= announced(&recording).contains(Capabilities::POLICY);
    }
    println!("kinds sent: {sent:?}; refused: {refused:?}");
    assert!(has_announced);
    assert_eq!(refused, BTreeSet::new());
    let expected = [
        peer::APPEND,
        peer::VOTE,
        peer::TRANSFER,
        peer::SNAPSHOT_CHUNK,
        peer::FORWARD,
        peer::NOTICE,
        peer::REPORTS,
        peer::SUCCESSION,
    ];
    assert!(sent.is_superset(&expected.into()), "{sent:?}");
}
