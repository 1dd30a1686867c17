//! Idle sessions, other tenants and late calls keep no request from being served.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use leasehold_grpc::{AcquireRequest, CampaignRequest};
use leasehold_harness::cluster::{PATIENCE, Spec, token_hash};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::rig::{Caller, Rig, eventually, lock};
use crate::security::RED;
use crate::streams::{prefix, watch};

const NEW_RED: &str = "the-next-access-token-of-the-red-tenant";

pub(crate) fn tenant(quota: &str) -> (Rig, Caller) {
    let hashes = [RED, NEW_RED].map(token_hash);
    let permissions = Some(format!("[red]\nlock = ['*']\n{quota}\ntoken-sha256 = {hashes:?}"));
    let rig = Rig::of(Spec { nodes: 1, shards: 1, permissions, ..Spec::default() }, &[]);
    let red = rig.caller.with(RED);
    (rig, red)
}

#[tokio::test]
async fn more_waiters_than_sessions_are_served_even_if_no_session_becomes_idle() {
    let (_rig, red) = tenant("sessions = 2");
    red.acquire(lock("busy")).await.expect("free");
    let holder = red.acquire(lock("k")).await.expect("free");
    let _busy = [red.queue(lock("busy"), 1).await, red.queue(lock("busy"), 2).await];
    let calls = vec![red.clone(); 20].into_iter().map(|red| async move {
        let grant = red.acquire(lock("k")).await.expect("granted");
        red.release(&grant.handle).await.expect("held");
    });
    let calls: JoinSet<_> = calls.collect();
    red.until("k", |key| key.waiter_count == 2).await;
    sleep(Duration::from_millis(100)).await;
    red.release(&holder.handle).await.expect("held");
    timeout(PATIENCE, calls.join_all()).await.expect("all are served");
}

#[tokio::test]
async fn an_idle_session_gives_way_to_another_program_and_to_a_candidate() {
    let (rig, red) = tenant("sessions = 1");
    let (_gateway, other) = rig.another();
    let first = other.with(RED).acquire(lock("a")).await.expect("free");
    timeout(PATIENCE, red.acquire(lock("b"))).await.expect("served").expect("free");
    let campaign = red.signed(CampaignRequest { name: "c".into(), ..CampaignRequest::default() });
    timeout(PATIENCE, red.locks().campaign(campaign)).await.expect("served").expect("vacant");
    red.renew(&first.handle).await.expect("a lock outlives its session");
}

#[tokio::test]
async fn a_new_token_renews_while_the_old_one_fills_the_quota() {
    let (_rig, red) = tenant("connections = 2");
    let grant = red.acquire(lock("k")).await.expect("free");
    red.renew(&grant.handle).await.expect("held");
    red.with(NEW_RED).renew(&grant.handle).await.expect("a renewal needs no slot");
}

#[tokio::test]
async fn other_tokens_keep_no_renewal_out() {
    let rig = Rig::start(&["--max-tokens=1"]);
    let (holder, newcomer) = (rig.caller.with("holder"), rig.caller.with("newcomer"));
    let request = AcquireRequest { request_id: "an id of sixteen bytes".into(), ..lock("k") };
    let grant = holder.acquire(request.clone()).await.expect("free");
    let stream = watch(&rig.caller.with("watcher"), prefix("")).await.expect("room");
    holder.renew(&grant.handle).await.expect("between two renewals");
    newcomer.renew(&grant.handle).await.expect("as after the failure of another gateway");
    drop(stream);
    eventually("room", async || holder.get("k").await.is_ok()).await;
    let repeated = timeout(PATIENCE, holder.acquire(request)).await.expect("the id is remembered");
    assert_eq!(repeated.expect("granted").token, grant.token);
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// HTTP/2 by hand: our client library sends no body after a reply, but that of Node.js does.
struct LateCaller(TcpStream);

impl LateCaller {
    fn connect(rig: &Rig) -> Self {
        let mut caller = Self(TcpStream::connect(rig.gateway.address).expect("it listens"));
        caller.0.set_read_timeout(Some(PATIENCE)).expect("set");
        caller.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        caller.send(&frame(SETTINGS, 0, 0, &[]));
        caller
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the connection is open");
    }

    /// Begins calls, and waits until the gateway has ended them at their deadline.
    fn miss_deadlines(&mut self, streams: &[u32]) {
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/leasehold.v1.Locks/Acquire"),
            ("grpc-timeout", "1m"),
        ];
        let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
        let headers = headers.map(|(name, value)| [vec![0], text(name), text(value)].concat());
        for stream in streams {
            self.send(&frame(HEADERS, END_HEADERS, *stream, &headers.concat()));
        }
        let mut open = streams.len();
        while open > 0 {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).expect("the connection is open");
            let mut body = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
            self.0.read_exact(&mut body).expect("a whole frame");
            assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&body));
            let is_ours = streams.iter().any(|stream| head[5..] == stream.to_be_bytes());
            open -= usize::from(head[3] == RESET && is_ours);
        }
    }
}

#[tokio::test]
async fn bodies_that_arrive_after_their_deadline_leave_the_connection_open() {
    let rig = Rig::start(&[]);
    let mut caller = LateCaller::connect(&rig);
    for burst in (1..5_000).step_by(2).collect::<Vec<_>>().chunks(500) {
        caller.miss_deadlines(burst);
        for stream in burst {
            caller.send(&frame(DATA, END_STREAM, *stream, &[0; 5]));
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_caller_that_reads_no_resets_is_not_read_either() {
    let rig = Rig::start(&[]);
    let mut caller = LateCaller::connect(&rig);
    caller.miss_deadlines(&[u32::MAX >> 1]);
    caller.0.set_write_timeout(Some(Duration::from_secs(3))).expect("set");
    // More than the kernel's buffers hold.
    let sent = (0..4_000).try_for_each(|burst| {
        let late = |call: u32| frame(DATA, END_STREAM, 2 * (1_000 * burst + call) + 1, &[0; 5]);
        caller.0.write_all(&(0..1_000).flat_map(late).collect::<Vec<_>>())
    });
    let end = sent.expect_err("each frame queues a reset").kind();
    assert!(
        matches!(end, ErrorKind::WouldBlock | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe),
        "{end}"
    );
    rig.caller.get("k").await.expect("others are served");
}
