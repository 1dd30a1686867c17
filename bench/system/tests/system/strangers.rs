//! Strangers at both ports of real nodes. Whoever has not proved the cluster secret can stop no
//! node, change nothing but what a lock client may change, disturb no client and fill no log.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use leasehold::error::ErrorCode;
use leasehold::{Client, HoldState, Token};
use leasehold_harness::clock::Deadline;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::{Printed as _, Run as _};
use leasehold_harness::process;
use leasehold_harness::runtime;
use leasehold_protocol::codec::{self, Body};
use leasehold_protocol::frame::{self, Header, MAGIC, VERSION_MAX, VERSION_MIN};
use leasehold_protocol::ids::{ClusterId, DiskId, NodeId, RequestId, ShardId};
use leasehold_protocol::kind;
use leasehold_protocol::limits::CLIENT_BODY_MAX;
use leasehold_protocol::peer::{self, PeerHello, PeerIdentity, PeerProof, PeerRefusal};
use leasehold_protocol::request::{ClientHello, Request};
use leasehold_testkit::samples;

/// How long a stranger waits for a node's answer.
const HEARS: Duration = Duration::from_millis(20);
/// Number of concurrent conversations in one test.
const STRANGERS: usize = 16;
/// Bytes of log that all strangers of one test may cause on one node.
const LOG_LEN_MAX: usize = 16 * 1024;

fn frame_of(kind: u8, id: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let header = Header::new(kind, RequestId(id));
    frame::append(header, CLIENT_BODY_MAX, &mut bytes, |out| out.extend_from_slice(body))
        .expect("it fits");
    bytes
}

fn frame_with<T: Body>(kind: u8, body: &T) -> Vec<u8> {
    frame_of(kind, 0, &codec::encode(body))
}

/// Sends the parts and reads the answers until the connection ends or nothing more arrives.
fn say(addr: SocketAddr, parts: &[&[u8]]) {
    let mut stream = TcpStream::connect_timeout(&addr, PATIENCE).expect("anybody may connect");
    stream.set_read_timeout(Some(HEARS)).expect("a time");
    let mut answer = [0; 4096];
    for part in parts {
        // The node may already have closed the connection.
        if stream.write_all(part).is_err() {
            return;
        }
        while stream.read(&mut answer).is_ok_and(|len| len > 0) {}
    }
}

/// Runs many conversations, a few at a time.
fn say_all(addr: SocketAddr, conversations: &[Vec<&[u8]>]) {
    std::thread::scope(|scope| {
        for part in conversations.chunks(conversations.len().div_ceil(STRANGERS)) {
            scope.spawn(move || part.iter().for_each(|parts| say(addr, parts)));
        }
    });
}

/// Everything that strangers must not change.
fn standing(cluster: &Cluster) -> String {
    let leaders: Vec<_> = cluster
        .statuses()
        .into_iter()
        .flat_map(|(id, status)| status.nodes.into_iter().map(move |node| (id, node)))
        .filter(|(id, node)| node.node == NodeId(*id))
        .flat_map(|(id, node)| node.shards.into_iter().map(move |s| (id, s.term, s.role)))
        .collect();
    let mut command = cluster.command_line().expect("built");
    let members = command.args(["member", "list", "--json"]).succeeds();
    format!("{leaders:?} {}", members.stdout())
}

/// A lock that an honest client holds during the attack.
struct Bystander {
    runtime: tokio::runtime::Runtime,
    guard: leasehold::Guard,
    before: String,
    logs: Vec<usize>,
}

impl Bystander {
    fn of(cluster: &Cluster) -> Self {
        let runtime = runtime::with_workers(1);
        let guard = runtime.block_on(async {
            let client = Client::connect(&cluster.endpoint_list()).await.expect("connected");
            let session = client.session(Duration::from_secs(5)).expect("a session");
            session.lock("bystander").await.expect("granted")
        });
        // The member table is written shortly after the cluster is founded.
        let deadline = Deadline::after(PATIENCE);
        while !standing(cluster).contains("voter") {
            assert!(!deadline.passed(), "no member table");
        }
        let logs = cluster.ids().map(|id| cluster.log(id).len()).collect();
        Self { runtime, guard, before: standing(cluster), logs }
    }

    fn was_not_disturbed(self, cluster: &mut Cluster) {
        assert_eq!(self.guard.state(), HoldState::Held);
        let Self { runtime, guard, before, logs } = self;
        let held = guard.token();
        runtime.block_on(guard.release()).expect("given back");
        assert!(held > Token(0));
        assert_eq!(standing(cluster), before);
        for (id, before) in cluster.ids().zip(logs) {
            let log = cluster.log(id);
            let grown = log.len() - before;
            assert!(grown <= LOG_LEN_MAX, "{grown} bytes more: {}", &log[before..]);
        }
        // Nothing was changed on disk either: every node starts again.
        for id in cluster.ids() {
            cluster.kill(id).expect("killed");
            cluster.revive(id).expect("ready again");
        }
    }
}

#[test]
fn a_refusal_from_a_stranger_ends_no_node() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let bystander = Bystander::of(&cluster);
    let refusal = PeerRefusal { code: ErrorCode::NODE_REMOVED, message: String::new() };
    let refusal = frame_with(peer::REFUSAL, &refusal);
    for id in cluster.ids() {
        say(cluster.addresses(id).peer, &[&refusal]);
    }
    bystander.was_not_disturbed(&mut cluster);
}

/// Every kind of frame, with a valid body where it has one, in every state of the handshake.
#[test]
fn no_frame_of_a_stranger_changes_anything_at_the_peer_port() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let bystander = Bystander::of(&cluster);
    let target = cluster.addresses(1).peer;
    let of_cluster = cluster.status_of(1).expect("a status").cluster;
    let hello = frame_with(peer::HELLO, &peer_hello(of_cluster));
    let wrong = frame_with(peer::PROOF, &PeerProof { proof: [1; 32] });
    let removed = PeerRefusal { code: ErrorCode::NODE_REMOVED, message: "x".repeat(1000) };
    let frames = (0..=u8::MAX).flat_map(|kind| match kind {
        peer::HELLO => vec![hello.clone()],
        peer::PROOF => vec![wrong.clone()],
        _ => vec![frame_with(kind, &removed), frame_of(kind, 7, &[])],
    });
    let frames: Vec<_> = frames.collect();
    let states = [vec![], vec![&hello[..]], vec![&hello[..], &wrong[..]]];
    let conversation = |frame| states.iter().map(move |state| [&state[..], &[frame]].concat());
    let conversations: Vec<_> =
        frames.iter().flat_map(|frame| conversation(frame.as_slice())).collect();
    say_all(target, &conversations);
    bystander.was_not_disturbed(&mut cluster);
}

fn peer_hello(cluster: ClusterId) -> PeerHello {
    PeerHello {
        magic: MAGIC,
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        lane: 1,
        shard: ShardId(0),
        from: PeerIdentity {
            cluster,
            node: NodeId(2),
            disk: DiskId([2; 16]),
            boot: 1,
            nonce: [3; 16],
            peer_addr: "127.0.0.1:1".to_owned(),
            client_addr: "127.0.0.1:1".to_owned(),
        },
        to: NodeId(1),
        challenge: [4; 32],
    }
}

/// The same at the client port, where a stranger may only lock, wait, read and watch.
#[test]
fn no_frame_of_a_stranger_changes_more_than_a_lock_client_may() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let bystander = Bystander::of(&cluster);
    let hello = Request::Hello(ClientHello {
        magic: MAGIC,
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        cluster: ClusterId::UNKNOWN,
        features: 0,
        auth: Vec::new(),
    });
    let mut opening = Vec::new();
    hello.encode_frame(RequestId(1), &mut opening).expect("it fits");
    let mut frames: Vec<Vec<u8>> = (0..=u8::MAX).map(|kind| frame_of(kind, 2, &[])).collect();
    for (_, request) in samples::requests() {
        let mut frame = Vec::new();
        request.encode_frame(RequestId(2), &mut frame).expect("it fits");
        frames.push(frame);
    }
    for (_, reply) in samples::replies() {
        let mut body = Vec::new();
        reply.encode_body(&mut body);
        frames.push(frame_of(reply.kind(), 2, &body));
    }
    assert!(frames.len() > kind::ERROR as usize);
    let conversations: Vec<Vec<&[u8]>> =
        frames.iter().flat_map(|frame| [vec![&frame[..]], vec![&opening, frame]]).collect();
    for id in cluster.ids() {
        say_all(cluster.addresses(id).client, &conversations);
    }
    bystander.was_not_disturbed(&mut cluster);
}

/// The library, the command line and the pipe, without the secret and with it.
#[test]
fn operators_commands_need_the_cluster_secret() {
    let _slot = process::beside_others();
    let mut cluster = Cluster::start(Spec::default()).expect("a cluster");
    let bystander = Bystander::of(&cluster);
    let folder = tempfile::tempdir().expect("a directory");
    let guess = folder.path().join("guess");
    std::fs::write(&guess, "not the secret of this cluster").expect("written");
    let backup = folder.path().join("backup").display().to_string();
    let commands: [&[&str]; 6] = [
        &["member", "remove", "3"],
        &["member", "add", "9", "--peer", "127.0.0.1:1"],
        &["force-release", "bystander", "--reason", "mine", "--now"],
        &["set-limit", "pool", "3"],
        &["transfer-leader"],
        &["backup", "create", &backup],
    ];
    for (secret, code) in [(None, "proof_required"), (Some(&guess), "auth_failed")] {
        for arguments in commands {
            let mut command = cluster.command_line().expect("built");
            command.env_remove("LEASEHOLD_SECRET_FILE").arg("--json").args(arguments);
            command.envs(secret.map(|path| ("LEASEHOLD_SECRET_FILE", path)));
            let output = command.stdin(Stdio::null()).run();
            let text = output.stderr() + &output.stdout();
            assert_eq!(output.status.code(), Some(123), "{arguments:?}: {text}");
            assert!(text.contains(code), "{arguments:?}: {text}");
        }
    }
    assert!(!folder.path().join("backup").exists());
    bystander.was_not_disturbed(&mut cluster);
    let mut command = cluster.command_line().expect("built");
    command.arg("transfer-leader").succeeds();
}
