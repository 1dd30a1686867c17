//! Connections and signals, and what applies to every call: its size, its deadline, and room for it.

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use leasehold::Error;
use leasehold::error::ErrorCode;
use leasehold_grpc::locks_server::LocksServer;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;

use crate::pool::Pool;
use crate::service::Service;
use crate::status;
use crate::tls::Tls;

/// The longest key, value, handle and request id fit three times.
const MESSAGE_LEN_MAX: usize = 16 * 1024;
/// Calls whose request is still being read or whose access token is being checked.
const ARRIVING_MAX: usize = 16 * 1024;
/// Calls of one connection beside its waits and streams, which must never hold back a renewal.
const SHORT_CALLS_MAX: u32 = 1024;
/// Time limit for the TLS handshake, and again for the HTTP/2 preface.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// A silent caller gets a ping after this time, and as long to answer it. Then its waits end.
const PING_AFTER: Duration = Duration::from_secs(5);
/// Time limit for the calls in progress when the gateway stops, and again for leaving the queues.
const STOP_MAX: Duration = Duration::from_secs(2);

/// See the module.
pub(crate) struct Server {
    listener: TcpListener,
    tls: Option<Tls>,
    pool: Arc<Pool>,
    health: HealthReporter,
    calls: Calls,
    room: Arc<Semaphore>,
    connections: GracefulShutdown,
    /// Connections that were refused since the last warning.
    refused: u64,
}

impl Server {
    pub(crate) async fn new(listener: TcpListener, tls: Option<Tls>, pool: Arc<Pool>) -> Self {
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_serving::<LocksServer<Service>>().await;
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(leasehold_grpc::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let valid = "the descriptors were generated";
        let (v1, v1alpha) = (reflection().build_v1(), reflection().build_v1alpha());
        let locks = LocksServer::new(Service(Arc::clone(&pool)));
        let routes = Routes::new(locks.max_decoding_message_size(MESSAGE_LEN_MAX))
            .add_service(health_service.max_decoding_message_size(MESSAGE_LEN_MAX))
            .add_service(v1.expect(valid).max_decoding_message_size(MESSAGE_LEN_MAX))
            .add_service(v1alpha.expect(valid).max_decoding_message_size(MESSAGE_LEN_MAX))
            .prepare();
        let per_connection = pool.limits.waiting + pool.limits.streams + SHORT_CALLS_MAX;
        let calls = Calls { routes, room: Arc::new(Semaphore::new(ARRIVING_MAX)), per_connection };
        let room = Arc::new(Semaphore::new(pool.limits.connections as usize));
        let connections = GracefulShutdown::new();
        Self { listener, tls, pool, health, calls, room, connections, refused: 0 }
    }

    /// Serves until SIGTERM or SIGINT.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut tick = tokio::time::interval(Duration::from_secs(1));
        tracing::info!("listening on {}", self.listener.local_addr()?);
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => self.admit(stream),
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                },
                _ = tick.tick() => self.tidy(),
                _ = hangup.recv() => self.tls.iter_mut().for_each(Tls::reload),
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        self.stop().await;
        Ok(())
    }

    fn admit(&mut self, stream: TcpStream) {
        let Ok(room) = Arc::clone(&self.room).try_acquire_owned() else {
            self.refused += 1;
            return;
        };
        let (calls, watcher) = (self.calls.clone(), self.connections.watcher());
        let acceptor = self.tls.as_ref().map(|tls| tls.acceptor.clone());
        // How a connection fails is the business of its caller.
        tokio::spawn(async move {
            let _room = room;
            stream.set_nodelay(true)?;
            let Some(acceptor) = acceptor else { return calls.serve(stream, watcher).await };
            calls.serve(timeout(HANDSHAKE_MAX, acceptor.accept(stream)).await??, watcher).await
        });
    }

    fn tidy(&mut self) {
        self.pool.sweep();
        if let refused @ 1.. = std::mem::take(&mut self.refused) {
            let most = self.pool.limits.connections;
            tracing::warn!(
                "{refused} connections were refused: {most} are open (--max-connections)"
            );
        }
    }

    async fn stop(self) {
        tracing::info!("stopping; granted locks stay held");
        drop(self.listener);
        self.health.set_not_serving::<LocksServer<Service>>().await;
        self.health.set_service_status("", tonic_health::ServingStatus::NotServing).await;
        self.pool.stop();
        let _ = timeout(STOP_MAX, self.connections.shutdown()).await;
        let _ = timeout(STOP_MAX, self.pool.close()).await;
    }
}

/// Serves the calls of all connections.
#[derive(Clone)]
struct Calls {
    routes: Routes,
    room: Arc<Semaphore>,
    per_connection: u32,
}

impl Calls {
    async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        watcher: Watcher,
    ) -> io::Result<()> {
        // hyper would wait for the preface without a limit.
        let ((mut read, write), mut preface) = (tokio::io::split(stream), [0; 24]);
        timeout(HANDSHAKE_MAX, read.read_exact(&mut preface)).await??;
        let stream = TokioIo::new(tokio::io::join(Cursor::new(preface).chain(read), write));
        let connection = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_AFTER)
            .max_concurrent_streams(self.per_connection)
            .max_pending_accept_reset_streams(self.per_connection as usize)
            .auto_date_header(false)
            .serve_connection(stream, service_fn(move |request| self.call(request)));
        watcher.watch(connection).await.map_err(io::Error::other)
    }

    fn call(
        &self,
        mut request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
        let (mut routes, room) = (self.routes.clone(), Arc::clone(&self.room).try_acquire_owned());
        async move {
            let Ok(room) = room else {
                let text = format!("the gateway is reading {ARRIVING_MAX} requests already");
                return Ok(status::refusal(ErrorCode::TOO_MANY_IN_FLIGHT, text).into_http());
            };
            // It is dropped when the service takes the message out of the request.
            request.extensions_mut().insert(Arc::new(room));
            let limit = request.headers().get("grpc-timeout");
            let Some(limit) = limit.and_then(|limit| time_limit(limit.to_str().ok()?)) else {
                return routes.call(request).await;
            };
            timeout(limit, routes.call(request)).await.unwrap_or_else(|_| {
                let error = Error::from(ErrorCode::DEADLINE);
                Ok(status::with_code(Code::DeadlineExceeded, &error).into_http())
            })
        }
    }
}

/// Reads a call's `grpc-timeout`, such as `250m`. A caller that is paused cannot cancel by itself.
fn time_limit(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_read_in_each_unit_and_a_wrong_one_is_ignored() {
        let times = ["2H", "120M", "7200S", "7200000m"].map(time_limit);
        assert_eq!(times, [Some(Duration::from_hours(2)); 4]);
        assert_eq!(["5000u", "5000000n"].map(time_limit), [Some(Duration::from_millis(5)); 2]);
        assert_eq!(["", "S", "5", "-5S", "5é"].map(time_limit), [None; 5]);
    }
}
