//! As many connections as a node accepts, whose clients do nothing, do not finish their requests, or
//! do not read their replies; and as many reads as it lets wait.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use leasehold_bench::clock::{Deadline, now_ns};
use leasehold_bench::cluster::PATIENCE;
use leasehold_bench::process::{self, POLL};
use leasehold_bench::wire::{Wire, refusal};
use leasehold_protocol::command::Command;
use leasehold_protocol::conn::ClientConn;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, Mode, RequestId, ShardId};
use leasehold_protocol::limits::{
    CLIENT_BODY_MAX, HEADER_LEN, IN_FLIGHT_MAX, PAGE_LEN_MAX, VALUE_LEN_MAX,
};
use leasehold_protocol::reply::Reply;
use leasehold_protocol::request::{Freshness, Request};
use leasehold_protocol::watch::{WatchFrom, WatchRequest};
use rustix::process::{Resource, Signal, getrlimit};

use crate::bare;
use crate::rig::{Rig, TTL_MS, Witness};

/// Nearly all that a node accepts by default.
const CONNECTIONS_MAX: u64 = 9_900;
/// As many connect before the node has served them all. Of more, the kernel may drop some without a
/// word to their clients, because too many wait to be accepted.
const AT_ONCE: usize = 1_000;
/// What the test itself opens.
const OTHER_FILES: u64 = 100;
/// Clients that do not read, and pages for which each of them asks at once. All pages together are more
/// than a node's memory.
const DEAF: usize = 60;
const PAGES: usize = 15;
/// Clients that send as many reads as one connection may have in flight: together more than a node lets
/// wait.
const READERS: usize = 4;

/// Connects, says hello, and never reads.
fn connect(rig: &Rig, id: u64, hello: &[u8]) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(rig.cluster.addresses(id).client)?;
    stream.set_write_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(hello)?;
    Ok(stream)
}

/// Opens nearly as many connections as the node accepts. They stay idle.
fn crowd(rig: &Rig, id: u64) -> Vec<TcpStream> {
    process::raise_open_files().expect("raised");
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let (count, hello) = (CONNECTIONS_MAX.min(files - OTHER_FILES) as usize, hello());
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
fn fill_a_page(rig: &Rig) {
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
fn requests_for_a_page() -> [(&'static str, Request); 2] {
    let mut list = bare::list("page/");
    if let Request::List(list) = &mut list {
        list.freshness = Freshness::Stale;
    }
    let (shard, key, from) = (ShardId(0), b"page/".to_vec(), WatchFrom::State);
    let watch = Request::Watch(WatchRequest { shard, prefix: true, key, from });
    [("unread replies", list), ("unread watches", watch)]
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
    let Some(mut rig) = Rig::start(bare::calm()) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let mut crowd = crowd(&rig, leader);
    rig.check_nodes("idle connections");
    witness.check(&rig);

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
    rig.restart();
    witness.check(&rig);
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
    // All requests must arrive before the first reply stops the node from reading them.
    rig.cluster.signal(leader, Signal::STOP).expect("frozen");
    for _ in 0..UNREAD {
        late.send(&page).expect("sent");
    }
    rig.cluster.signal(leader, Signal::CONT).expect("thawed");
    witness.check(&rig);
    // Reads are answered in order, so this one comes last.
    bare::key(&mut rig.connect(leader), "any");
    let answers =
        (0..UNREAD).map_while(|_| late.recv(Deadline::after(PATIENCE)).expect("connected"));
    let refusals: Vec<_> = answers.map(|(_, reply)| refusal(&reply)).collect();
    assert_eq!((refusals.len(), refusals[0]), (UNREAD, None));
    assert!(refusals.contains(&Some(ErrorCode::BUSY)), "{refusals:?}");

    let mut deaf = connect(&rig, leader, &hello()).expect("connected");
    deaf.write_all(&repeated(&page, UNREAD)).expect("sent");
    bare::until("the node closes the connection", || is_closed(&deaf));
    assert_eq!(rig.cluster.newest_term(), term, "the reads caused an election");
    rig.restart();
    witness.check(&rig);
}

/// A renewal still finds room among reads that wait, because the leader's peers do not answer.
#[test]
fn more_reads_than_can_wait_leave_room_for_renewals() {
    let _alone = process::alone();
    // The leader must not give up while its peers are frozen.
    let spec = bare::calm().flag("election-min-ms", 2_400).flag("election-max-ms", 2_500);
    let Some(mut rig) = Rig::start(spec) else { return };
    let (mut witness, leader) = (Witness::new(&rig), rig.leader());
    let [mut first, mut last, mut renewing] = [(); 3].map(|()| rig.connect(leader));
    let lease = bare::open_lease(&mut renewing, TTL_MS);
    let (mut read, mut renewal) = (bare::get("any", Freshness::Linearizable), lease.renew());
    if let (Request::Get(get), Request::Renew(renew)) = (&mut read, &mut renewal) {
        get.timeout_ms = PATIENCE.as_millis() as u32;
        renew.timeout_ms = get.timeout_ms;
    }
    let (hello, reads) = (hello(), repeated(&read, IN_FLIGHT_MAX));
    let mut crowd: Vec<TcpStream> =
        (0..READERS).map(|_| connect(&rig, leader, &hello).expect("connected")).collect();

    let followers: Vec<u64> = rig.cluster.ids().filter(|id| *id != leader).collect();
    let mut signal = |signal| {
        let mut each = followers.iter().map(|id| rig.cluster.signal(*id, signal));
        each.all(|sent| sent.is_ok())
    };
    assert!(signal(Signal::STOP));
    first.send(&read).expect("sent");
    for stream in &mut crowd {
        stream.write_all(&reads).expect("sent");
    }
    let refused = loop {
        last.send(&read).expect("sent");
        if let Some((_, reply)) = last.recv(Deadline::after(POLL)).expect("connected") {
            break refusal(&reply);
        }
    };
    renewing.send(&renewal).expect("sent");
    let early = renewing.recv(Deadline::after(POLL)).expect("connected");
    assert!(signal(Signal::CONT));
    assert_eq!(early, None);
    assert_eq!(refused, Some(ErrorCode::BUSY));

    let answer = |wire: &mut Wire| {
        let answer = wire.recv(Deadline::after(PATIENCE)).expect("connected");
        answer.expect("an answer").1
    };
    let Reply::Renewed(renewed) = answer(&mut renewing) else { panic!("not renewed") };
    assert_eq!(renewed.results[0].error, None);
    assert_eq!(refusal(&answer(&mut first)), None);
    witness.check(&rig);
    rig.restart();
    witness.check(&rig);
}
