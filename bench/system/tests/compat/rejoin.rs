//! The bytes that a rejoin needs: the canvass, and the batch that forgets old ids.

use data_encoding::HEXLOWER;
use leasehold_core::Batch;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::beside_others;
use leasehold_harness::proxy::Recording;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::command::Command;
use leasehold_protocol::frame::Decoder;
use leasehold_protocol::limits::PEER_BODY_MAX;
use leasehold_protocol::member::MemberCommand;
use leasehold_protocol::peer::{self, envelope};

use crate::commands::leasehold;
use crate::listing::Listing;
use crate::run::{run, spec};

pub(crate) fn hex(body: &impl Body) -> String {
    HEXLOWER.encode(&codec::encode(body))
}

#[test]
fn batch_4_keeps_its_bytes() {
    let mut listing = Listing::default();
    let batch = Batch { wall_ms: 1_000, commands: vec![Command::Member(MemberCommand::Forget)] };
    listing.add("batch that forgets ids", HEXLOWER.encode(&batch.encode()));
    assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    listing.check("rejoin-bodies");
}

#[test]
fn nodes_canvass_with_the_same_bytes() {
    let _slot = beside_others();
    let spec = Spec { proxied_peers: true, ..spec(3) };
    let cluster = Cluster::start_with(spec, |cluster| {
        cluster.links().peers().for_each(|(_, proxy)| proxy.record());
        Ok(())
    });
    let (cluster, mut listing) = (cluster.expect("a cluster"), Listing::default());
    until("a canvass that passes", || {
        run(leasehold(&cluster, "transfer-leader"));
        recordings(&cluster).any(|it| add_canvass(&mut listing, &it).is_some())
    });
    listing.check("rejoin-frames");
}

pub(crate) fn recordings(cluster: &Cluster) -> impl Iterator<Item = Recording> {
    cluster.links().peers().flat_map(|(_, proxy)| proxy.recordings())
}

/// Returns the id and the body of each frame of a kind.
pub(crate) fn frames(bytes: &[u8], kind: u8) -> Vec<(u64, Vec<u8>)> {
    let (mut decoder, mut frames) = (Decoder::new(PEER_BODY_MAX), Vec::new());
    decoder.feed(bytes);
    while let Some(frame) = decoder.next().expect("valid frames") {
        frames.extend((frame.kind == kind).then(|| (frame.id.0, frame.body.to_vec())));
    }
    frames
}

/// Lists the connection's last canvass, if it has passed.
fn add_canvass(listing: &mut Listing, recording: &Recording) -> Option<()> {
    let is_canvass = |body: &[u8]| envelope::open(body).is_some_and(|it| it.0 == envelope::CANVASS);
    let (id, question) =
        frames(&recording.to_server, peer::ENVELOPE).into_iter().rfind(|it| is_canvass(&it.1))?;
    let (_, answer) =
        frames(&recording.to_client, peer::REPLY).into_iter().find(|it| it.0 == id)?;
    codec::decode::<Option<String>>(&answer).expect("a refusal or none").is_none().then(|| {
        listing.add("canvass", format!("question: {}", HEXLOWER.encode(&question)));
        listing.add("canvass", format!("answer: {}", HEXLOWER.encode(&answer)));
    })
}
