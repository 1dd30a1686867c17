//! The bytes that a rejoin needs: the question about a seat, the canvass, and the batch that
//! forgets old ids.

use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use data_encoding::{BASE64, HEXLOWER};
use leasehold_core::Batch;
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, Spec};
use leasehold_harness::process::beside_others;
use leasehold_harness::proxy::Recording;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::command::Command;
use leasehold_protocol::frame::{Decoder, Header};
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, RequestId};
use leasehold_protocol::limits::PEER_BODY_MAX;
use leasehold_protocol::member::MemberCommand;
use leasehold_protocol::peer::{self, PeerHello, PeerIdentity, PeerReady, envelope};
use leasehold_server::identity::Kept;
use leasehold_server::raft::peers::{Seat, SeatAnswer};

use crate::commands::leasehold;
use crate::listing::Listing;
use crate::run::{run, spec};

const RELEASE: &str = "188f71dd";

pub(crate) fn hex(body: &impl Body) -> String {
    HEXLOWER.encode(&codec::encode(body))
}

#[test]
fn answers_about_seats_and_batch_4_keep_their_bytes() {
    let mut listing = Listing::default();
    let cluster = ClusterId([7; 16]);
    let kept = Kept { name: "golden".into(), cluster, token_base: 1 << 60, ttl_ms: 30_000 };
    for (name, seat, kept) in [
        ("blank, with kept", Seat::Blank, Some(kept)),
        ("unchanged", Seat::Unchanged, None),
        ("next", Seat::Next(NodeId(1003)), None),
    ] {
        let bytes = hex(&SeatAnswer { seat, kept });
        listing.add("answer about a seat", format!("{name}: {bytes}"));
    }
    let batch = Batch { wall_ms: 1_000, commands: vec![Command::Member(MemberCommand::Forget)] };
    listing.add("batch that forgets ids", HEXLOWER.encode(&batch.encode()));
    assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    listing.check_since(RELEASE, "rejoin-bodies");
}

#[test]
fn nodes_canvass_and_ask_about_seats_with_the_same_bytes() {
    let _slot = beside_others();
    let spec = Spec { proxied_peers: true, ..spec(3) };
    let spec = spec.flag("rejoin", true).flag("first-start-file", "missing");
    let cluster = Cluster::start_with(spec, |cluster| {
        cluster.links().peers().for_each(|(_, proxy)| proxy.record());
        Ok(())
    });
    let (mut cluster, mut listing) = (cluster.expect("a cluster"), Listing::default());
    until("a canvass that passes", || {
        run(leasehold(&cluster, "transfer-leader"));
        recordings(&cluster).any(|it| add_canvass(&mut listing, &it).is_some())
    });
    cluster.kill(3).expect("it ends");
    std::fs::remove_dir_all(cluster.data_dir(3)).expect("removed");
    let (usual, peer) =
        (cluster.command(3).expect("a command"), cluster.links().peer_addr(3, 1).expect("a proxy"));
    let (old, mut command) =
        (without_inquiries(peer).to_string(), std::process::Command::new(usual.get_program()));
    command.args(usual.get_args().map(|it| it.to_string_lossy().replace(&peer.to_string(), &old)));
    cluster.spawn_as(3, command).expect("it starts");
    until("a new id", || recordings(&cluster).any(|it| add_seat(&mut listing, &it).is_some()));
    listing.check_since(RELEASE, "rejoin-frames");
}

/// Returns an address at which a node, like one of 0.6.0, does not know the lane of typed questions.
fn without_inquiries(node: SocketAddr) -> SocketAddr {
    let relay = move |mut caller: TcpStream| {
        let (mut bytes, mut changed) = (vec![0; 4], Vec::new());
        caller.read_exact(&mut bytes)?;
        let len = u32::from_le_bytes(bytes[..].try_into().expect("four bytes"));
        (&caller).take(len.into()).read_to_end(&mut bytes)?;
        let (id, body) = frames(&bytes, peer::HELLO).remove(0);
        let mut hello: PeerHello = codec::decode(&body).expect("a hello");
        if hello.lane == 4 {
            hello.lane = 99;
        }
        codec::encode_frame(
            Header::new(peer::HELLO, RequestId(id)),
            &hello,
            PEER_BODY_MAX,
            &mut changed,
        )
        .expect("it fits");
        let node = TcpStream::connect(node)?;
        std::thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut changed.chain(&caller), &mut &node));
            io::copy(&mut &node, &mut &caller)
        })
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            std::thread::spawn(move || relay(caller));
        }
    });
    address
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

/// Lists the connection's handshake, if it has given node 3 a new id.
fn add_seat(listing: &mut Listing, recording: &Recording) -> Option<()> {
    let hello: PeerHello =
        codec::decode(&frames(&recording.to_server, peer::HELLO).pop()?.1).ok()?;
    let ready: PeerReady =
        codec::decode(&frames(&recording.to_client, peer::READY).pop()?.1).ok()?;
    let refusal = ready.refusal?;
    let answer = BASE64.decode(refusal.message.strip_prefix("seat:")?.as_bytes()).ok()?;
    let seat = codec::decode::<SeatAnswer>(&answer).ok()?.seat;
    (hello.from.boot == 3 && seat == Seat::Next(NodeId(1003))).then(|| {
        // These fields differ from run to run.
        let (disk, peer_addr) = (DiskId::UNKNOWN, String::new());
        let from = PeerIdentity { disk, nonce: [0; 16], peer_addr, ..hello.from };
        listing.add("seat", format!("question on lane {}: {}", hello.lane, hex(&from)));
        listing.add("seat", format!("answer with code {}", refusal.code.0));
    })
}
