//! As many connections as a node accepts, whose clients do nothing, do not finish their requests, or
//! do not read their replies.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::process;
use leasehold_harness::wire::{Wire, refusal};
use leasehold_protocol::command::Command;
use leasehold_protocol::conn::ClientConn;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, Mode, RequestId, ShardId};
use leasehold_protocol::limits::{CLIENT_BODY_MAX, HEADER_LEN, PAGE_LEN_MAX, VALUE_LEN_MAX};
use leasehold_protocol::request::{Freshness, Request};
use leasehold_protocol::watch::{WatchFrom, WatchRequest};
use rustix::process::{Resource, getrlimit};

use crate::memory::rig::{Rig, TTL_MS, Witness, receive};
use leasehold_harness::bare;

/// What a node accepts by default.
const CONNECTIONS_MAX: usize = 10_000;
/// Connections that a crowd leaves to others.
const SPARE: usize = 100;
/// As many connect before the node has served them all. Of more, the kernel may drop some without a
/// word to their clients, because too many wait to be accepted.
const AT_ONCE: usize = 1_000;
/// Open files that the test or a node needs besides these connections.
const OTHER_FILES: usize = 500;
/// Clients that do not read, and pages for which each of them asks at once. All pages together are more
/// than a node's memory.
const DEAF: usize = 60;
const PAGES: usize = 15;

/// Connects, says hello, and never reads.
fn connect(rig: &Rig, id: u64, hello: &[u8]) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(rig.cluster.addresses(id).client)?;
    stream.set_write_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(hello)?;
    Ok(stream)
}

/// Opens nearly as many connections as the node accepts. They stay idle.
fn crowd(rig: &Rig, id: u64) -> Vec<TcpStream> {
    let (count, hello) = (CONNECTIONS_MAX - SPARE, hello());
    let mut crowd = Vec::new();
    while crowd.len() < count {
        let more = AT_ONCE.min(count - crowd.len());
        crowd.extend((0..more).map(|_| connect(rig, id, &hello).expect("connected")));
        bare::until("all are served", || {
            let open = rig.cluster.metric(id, "leasehold_connections", "port=\"client\"");
            open.is_ok_and(|open| open >= crowd.len() as f64)
        });
    }
    crowd
}

/// Takes the places that a crowd has left, and one more at the cost of an idle connection.
fn take_last_places(rig: &Rig, id: u64) -> Vec<Wire> {
    let take = |_| bare::occupy(bare::connect(rig.cluster.addresses(id).client));
    let last = (0..=SPARE).map(take).collect();
    bare::until("the node is at its limit", || {
        let open = rig.cluster.metric(id, "leasehold_connections", "port=\"client\"");
        open.is_ok_and(|open| open as usize == CONNECTIONS_MAX)
    });
    last
}

/// Returns whether the node has closed the connection, without reading from it.
fn is_closed(mut stream: &TcpStream) -> bool {
    let mut ping = Vec::new();
    Request::Ping.encode_frame(RequestId(u64::MAX), &mut ping).expect("it is short");
    stream.write_all(&ping).is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
}

fn hello() -> Vec<u8> {
    let conn = ClientConn::new(ClusterId::UNKNOWN, Vec::new(), now_ns());
    conn.expect("a hello fits").take_output(Vec::new())
}

/// Makes the largest page, about 1 MiB: a key with as many holders as it shows, with the longest values.
pub(crate) fn fill_a_page(rig: &Rig) {
    let mut wire = rig.connect(rig.leader());
    for _ in 0..PAGE_LEN_MAX {
        let acquire = bare::command(Command::Acquire {
            caller: bare::open_lease(&mut wire, TTL_MS).caller(1),
            key: b"page/large".to_vec(),
            mode: Mode::SHARED,
            own: None,
            value: vec![7; VALUE_LEN_MAX],
            wait_ms: 0,
        });
        bare::outcome(&mut wire, &acquire);
    }
}

/// Two ways to ask for the same page.
pub(crate) fn requests_for_a_page() -> [(&'static str, Request); 2] {
    let mut list = bare::list("page/");
    if let Request::List(list) = &mut list {
        list.freshness = Freshness::Stale;
    }
    let (shard, key, from) = (ShardId(0), b"page/".to_vec(), WatchFrom::State);
    let watch = Request::Watch(WatchRequest { shard, prefix: true, key, from });
    [("unread replies", list), ("unread watches", watch)]
}

/// Checks that the first of so many replies is no refusal, that some are `busy`, and none anything else.
pub(crate) fn assert_served_or_busy(wire: &mut Wire, count: usize) {
    let refusals: Vec<_> = (0..count).map(|_| refusal(&receive(wire).1)).collect();
    assert_eq!(refusals[0], None);
    let mut codes: Vec<_> = refusals.into_iter().flatten().collect();
    codes.dedup();
    assert_eq!(codes, [ErrorCode::BUSY]);
}

/// The same request, many times at once.
fn repeated(request: &Request, times: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for id in 1..=times as u64 {
        request.encode_frame(RequestId(id), &mut bytes).expect("it is short");
    }
    bytes
}

#[test]
fn neither_idle_nor_rude_clients_take_all_memory() {
    let _alone = process::alone();
    process::raise_open_files().expect("raised");
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    if files < (CONNECTIONS_MAX + OTHER_FILES) as u64 {
        return leasehold_harness::skip::skipped(&format!(
            "a process may open only {files} files here"
        ));
    }
    let Some(mut rig) = Rig::start(bare::calm()) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let mut crowd = crowd(&rig, leader);
    rig.check_nodes("idle connections");
    witness.check_on(&mut take_last_places(&rig, leader)[0], || {});

    let mut half = ((HEADER_LEN + CLIENT_BODY_MAX) as u32).to_le_bytes().to_vec();
    half.resize(CLIENT_BODY_MAX, 0);
    // The node ends some of these connections.
    let sent = crowd.iter_mut().filter_map(|stream| stream.write_all(&half).ok()).count();
    println!("{sent} of {} clients sent half a request", crowd.len());
    bare::until("the connections that buffer most are closed", || {
        rig.cluster.log(leader).contains("closed the connections that buffered most")
    });
    rig.check_nodes("half requests");
    witness.check(&rig);
    drop(crowd);

    fill_a_page(&rig);
    let hello = hello();
    for (what, request) in requests_for_a_page() {
        let pages = repeated(&request, PAGES);
        let deaf = (0..DEAF).map(|_| {
            let mut stream = connect(&rig, leader, &hello).expect("connected");
            stream.write_all(&pages).map(|()| stream).expect("sent")
        });
        let deaf: Vec<TcpStream> = deaf.collect();
        witness.check(&rig);
        bare::until("most of them are closed", || {
            deaf.iter().filter(|stream| is_closed(stream)).count() > DEAF / 2
        });
        rig.check_nodes(what);
        drop(deaf);
    }
    witness.check_restart(&mut rig);
}

#[test]
fn a_client_that_does_not_read_is_refused_and_then_disconnected() {
    // Far more than the node and the kernel buffer for one connection.
    const UNREAD: usize = 100;
    let _alone = process::alone();
    let Some(mut rig) = Rig::start(bare::calm()) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    fill_a_page(&rig);
    let (page, term) = (bare::list("page/"), rig.cluster.newest_term());
    let mut late = rig.connect(leader);
    let refusals = |rig: &Rig| {
        rig.cluster.metric(leader, "leasehold_errors_total", "retryable").expect("a page")
    };
    let before = refusals(&rig);
    // All requests must arrive before the first reply stops the node from reading them.
    rig.freeze(&[leader]);
    for _ in 0..UNREAD {
        late.send(&page).expect("sent");
    }
    rig.thaw(&[leader]);
    witness.check(&rig);
    // Reads are answered in order, so this one comes last.
    bare::key(&mut rig.connect(leader), "any");
    assert_served_or_busy(&mut late, UNREAD);
    // The metric counts only reads that were refused before their reply was computed.
    bare::until("the refusals are counted", || refusals(&rig) >= before + UNREAD as f64 / 4.0);

    let mut deaf = connect(&rig, leader, &hello()).expect("connected");
    deaf.write_all(&repeated(&page, UNREAD)).expect("sent");
    bare::until("the node closes the connection", || is_closed(&deaf));
    assert_eq!(rig.cluster.newest_term(), term, "the reads caused an election");
    witness.check_restart(&mut rig);
}
