//! Read-only HTTP endpoints for operators: `/metrics`, `/livez`, `/readyz` and `/stopz`. They run on
//! a thread of their own with a tokio runtime, for which no core ever waits. The number of connections and their idle time are limited.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep};

use super::metrics::Metrics;
use super::render::{self, Recent};
use crate::env::Clock;
use crate::rt::clock::OsClock;

/// Maximum number of open connections; further ones are closed at once.
const CONNECTIONS_MAX: usize = 64;
/// Time for the headers of the next request.
const IDLE: Duration = Duration::from_mins(1);
/// Interval between two samples of the cores' reports.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Number of health samples between two samples of the distributions.
const SAMPLE_LOOKS: u32 = 15;
/// Pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct Shared {
    metrics: Arc<Metrics>,
    recent: Mutex<Recent>,
    data_dir: PathBuf,
}

/// Binds the address and serves it until the process ends. Returns the bound address. `data_dir` is
/// on the disk whose free space is shown.
pub fn start(
    address: SocketAddr,
    metrics: Arc<Metrics>,
    data_dir: PathBuf,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let bound = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let shared = Arc::new(Shared { metrics, recent: Mutex::default(), data_dir });
    let serve = move || {
        if let Err(error) = runtime.block_on(serve(listener, shared)) {
            tracing::error!("admin-listen {bound}: {error}");
        }
    };
    crate::threads::spawn("admin", serve);
    Ok(bound)
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(sample(shared.clone()));
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX {
            connections.spawn(connection(shared.clone(), stream));
        }
    }
}

async fn connection(shared: Arc<Shared>, stream: TcpStream) {
    let service = service_fn(|request| {
        ready(Ok::<_, Infallible>(respond(&shared, request.method(), request.uri().path())))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE);
    // A probe such as `nc -N` shuts its sending side, and still waits for the answer.
    builder.half_close(true);
    // Probes drop their connections at any time.
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

fn respond(shared: &Shared, method: &Method, path: &str) -> Response<String> {
    let mut media = "text/plain; charset=utf-8";
    let (status, text) = match path.trim_end_matches('/') {
        // HAProxy checks with `OPTIONS` unless it is told otherwise.
        _ if !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) => {
            (StatusCode::METHOD_NOT_ALLOWED, String::new())
        }
        "/metrics" => {
            media = "text/plain; version=0.0.4; charset=utf-8";
            (StatusCode::OK, render::page(&shared.metrics, &recent(shared), &shared.data_dir))
        }
        // A process whose executors make no progress is ended by the watchdog (`watchdog-ms`).
        "/livez" => (StatusCode::OK, "ok\n".to_owned()),
        // A load balancer that was given no path asks for `/` or `*`, and sends clients here after a 200.
        "/readyz" | "" | "*" => readyz(shared),
        "/stopz" => stopz(shared),
        _ => (StatusCode::NOT_FOUND, String::new()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

async fn sample(shared: Arc<Shared>) {
    let mut interval = tokio::time::interval(HEALTH_INTERVAL);
    // After a pause of this process, the cores need time for their next reports.
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for look in 0_u32.. {
        interval.tick().await;
        shared.metrics.health().sample();
        if look % SAMPLE_LOOKS == 0 {
            recent(&shared).sample(&shared.metrics);
        }
    }
}

fn recent(shared: &Shared) -> std::sync::MutexGuard<'_, Recent> {
    shared.recent.lock().expect("one thread uses it, and a panic ends that")
}

fn readyz(shared: &Shared) -> (StatusCode, String) {
    let health = shared.metrics.health();
    let reasons = health.unready();
    if reasons.is_empty() {
        (StatusCode::OK, format!("ready\n{}", health.restrictions()))
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, reasons)
    }
}

/// Answers whether the other nodes would keep the quorum if this one stopped.
fn stopz(shared: &Shared) -> (StatusCode, String) {
    let health = shared.metrics.health();
    let Err(why) = health.may_stop(OsClock.now()) else {
        return (StatusCode::OK, "may stop\n".to_owned());
    };
    let published = health.wait_for_published();
    let problems = published.iter().flat_map(|published| &published.diagnosis.reply.problems);
    let first = format!("the quorum needs this node\n{why}\n");
    (StatusCode::SERVICE_UNAVAILABLE, problems.fold(first, |text, it| text + &it.text + "\n"))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpStream};

    use super::*;
    use crate::admin::{Phase, ShardReport};
    use leasehold_protocol::ids::NodeId;

    fn ask(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        reply
    }

    fn server() -> (SocketAddr, Arc<Metrics>) {
        let metrics = Metrics::new(1, 1);
        let address = "127.0.0.1:0".parse().unwrap();
        (start(address, metrics.clone(), "/".into()).unwrap(), metrics)
    }

    fn make_ready(metrics: &Metrics) {
        metrics.health().enter(Phase::Running);
        let leader = Some(NodeId(1));
        let (begun, has_caught_up, votes) = (true, true, true);
        let report = ShardReport { leader, begun, has_caught_up, votes, ..ShardReport::default() };
        metrics.health().report(0, &report);
    }

    /// Sends these bytes, shuts the sending side, and returns the answer's status, if there is one.
    fn status_of(address: SocketAddr, request: &str) -> Option<u16> {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        reply.split(' ').nth(1)?.parse().ok()
    }

    #[test]
    fn the_checks_of_common_proxies_and_tools_learn_whether_the_node_is_ready() {
        let checks = [
            ("HAProxy's default", "OPTIONS / HTTP/1.0\r\n\r\n"),
            ("HAProxy with a path", "OPTIONS /readyz HTTP/1.0\r\ncontent-length: 0\r\n\r\n"),
            ("the whole server", "OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("a load balancer without a path", "GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("only the head", "HEAD /readyz HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("HTTP/1.0 without a host", "GET /readyz HTTP/1.0\r\n\r\n"),
            ("HTTP/1.1 without a host", "GET /readyz HTTP/1.1\r\n\r\n"),
            ("lines from echo", "GET /readyz HTTP/1.0\n\n"),
            ("a query", "GET /readyz?verbose=1 HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("a last slash", "GET /readyz/ HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("an absolute target", "GET http://x:7402/readyz HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("an absolute target without a path", "GET http://x:7402 HTTP/1.1\r\n\r\n"),
            (
                "an offer of HTTP/2",
                "GET /readyz HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n",
            ),
        ];
        let (address, metrics) = server();
        for (name, request) in checks {
            assert_eq!(status_of(address, request), Some(503), "{name}");
        }
        for (name, request) in checks {
            // Readiness lasts only as long as reports come.
            make_ready(&metrics);
            assert_eq!(status_of(address, request), Some(200), "{name}");
        }
        assert_eq!(status_of(address, "POST /readyz HTTP/1.0\r\n\r\n"), Some(405));
    }

    /// The end of the input races with the answer, so one probe would prove little.
    #[test]
    fn every_probe_that_shuts_its_sending_side_is_answered() {
        let (address, _metrics) = server();
        for probe in 0..250 {
            assert_eq!(status_of(address, "GET /livez HTTP/1.0\r\n\r\n"), Some(200), "{probe}");
        }
    }

    #[test]
    fn a_node_lives_from_the_start_and_is_ready_when_its_shards_are() {
        let (address, metrics) = server();
        assert!(ask(address, "/livez").starts_with("HTTP/1.1 200"));
        let reply = ask(address, "/readyz");
        assert!(reply.starts_with("HTTP/1.1 503") && reply.contains("starting"), "{reply}");
        make_ready(&metrics);
        let reply = ask(address, "/readyz");
        assert!(reply.starts_with("HTTP/1.1 200") && reply.ends_with("ready\n"), "{reply}");
        assert!(ask(address, "/metrics").contains("leasehold_build_info{version="));
        assert!(ask(address, "/nothing").starts_with("HTTP/1.1 404"));
    }

    #[test]
    fn a_second_server_on_the_address_is_refused() {
        let (address, metrics) = server();
        let error = start(address, metrics, "/".into()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn connections_beyond_the_limit_are_closed_and_the_others_are_served() {
        let (address, _metrics) = server();
        let held: Vec<_> = (0..CONNECTIONS_MAX)
            .map(|_| {
                let mut stream = TcpStream::connect(address).unwrap();
                write!(stream, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
                let mut reply = [0; 12];
                stream.read_exact(&mut reply).unwrap();
                assert_eq!(&reply, b"HTTP/1.1 200");
                stream
            })
            .collect();
        let mut extra = TcpStream::connect(address).unwrap();
        // Closed without a reply, by an end of stream or a reset, but long before `IDLE`.
        extra.set_read_timeout(Some(IDLE / 4)).unwrap();
        let end = extra.read(&mut [0; 1]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{end:?}");
        drop(held);
        while !TcpStream::connect(address).is_ok_and(|mut stream| {
            let asked = write!(stream, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n");
            asked.is_ok() && matches!(stream.read(&mut [0; 1]), Ok(1))
        }) {}
    }
}
