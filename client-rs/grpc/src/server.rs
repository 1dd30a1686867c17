//! The gateway's services, its connections and its signals.
//!
//! The gateway drives hyper itself. Tonic's server cannot limit connections or reload a certificate, and
//! answers a passed deadline with `CANCELLED`.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::mem;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use leasehold_dial::{Link, in_turns, shorten_retransmission_timeout};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::admission::{Admission, Calls};
use crate::framing::MESSAGE_LEN_MAX;
use crate::pool::Pool;
use crate::tls::Tls;
use crate::{service, transport};

/// Time limit for the TLS handshake, and again for the HTTP/2 preface.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// A silent caller gets a ping after this time, and as long to answer it. Then its waits end.
const PING_AFTER: Duration = Duration::from_secs(5);
/// Time limit for the calls in progress when the gateway stops, and again for leaving the queues.
const STOP_MAX: Duration = Duration::from_secs(2);

/// See the module.
pub(crate) struct Server {
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    pool: Arc<Pool>,
    health: HealthReporter,
    admission: Arc<Admission>,
    room: Arc<Semaphore>,
    connections: GracefulShutdown,
    refusals: Refusals,
}

/// The connections that were refused since the last warning: how many, and why the last one was.
#[derive(Clone, Default)]
struct Refusals(Arc<Mutex<(u64, String)>>);

impl Refusals {
    fn add(&self, peer: SocketAddr, why: impl Display) {
        let mut refusals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *refusals = (refusals.0 + 1, format!("{peer}: {why}"));
    }

    fn log(&self) {
        let (count, last) = mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if count > 0 {
            tracing::warn!(count, "refused a connection from {last}");
        }
    }
}

impl Server {
    pub(crate) async fn new(listener: TcpListener, tls: Option<Arc<Tls>>, pool: Arc<Pool>) -> Self {
        shorten_retransmission_timeout(&listener, Link::Client);
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_service_status(service::NAME, ServingStatus::Serving).await;
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(leasehold_grpc::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let valid = "the descriptors were generated";
        let (v1, v1alpha) = (reflection().build_v1(), reflection().build_v1alpha());
        let routes = Routes::new(health_service.max_decoding_message_size(MESSAGE_LEN_MAX))
            .add_service(v1.expect(valid).max_decoding_message_size(MESSAGE_LEN_MAX))
            .add_service(v1alpha.expect(valid).max_decoding_message_size(MESSAGE_LEN_MAX))
            .prepare();
        let admission = Arc::new(Admission::new(routes, Arc::clone(&pool)));
        let room = Arc::new(Semaphore::new(pool.limits.connections as usize));
        let connections = GracefulShutdown::new();
        Self {
            listener,
            tls,
            pool,
            health,
            admission,
            room,
            connections,
            refusals: Refusals::default(),
        }
    }

    /// Serves until SIGTERM or SIGINT.
    pub(crate) async fn run(self) -> io::Result<()> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        #[cfg(target_os = "linux")]
        leasehold_dial::reserve_descriptors(self.pool.limits.open_files());
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let mut tick = tokio::time::interval(Duration::from_secs(1));
        tracing::info!(tls = self.tls.is_some(), "listening on {}", self.listener.local_addr()?);
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, peer)) => self.admit(stream, peer),
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                },
                _ = tick.tick() => {
                    self.pool.sweep();
                    self.refusals.log();
                }
                _ = hangup.recv() => self.tls.iter().for_each(|tls| tls.reload()),
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        self.stop().await;
        Ok(())
    }

    fn admit(&self, stream: TcpStream, peer: SocketAddr) {
        let Ok(room) = Arc::clone(&self.room).try_acquire_owned() else {
            let most = self.pool.limits.connections;
            return self.refusals.add(peer, format_args!("{most} are open (--max-connections)"));
        };
        let calls = Arc::new(Calls::new(Arc::clone(&self.admission)));
        let (watcher, refusals) = (self.connections.watcher(), self.refusals.clone());
        let tls = self.tls.clone();
        let serving = async move {
            stream.set_nodelay(true)?;
            let Some(tls) = tls else { return serve(stream, calls, watcher).await };
            let handshake = in_turns(tls.acceptor().await.accept(stream));
            let stream = timeout(HANDSHAKE_MAX, handshake).await?;
            let about = |why: io::Error| io::Error::new(why.kind(), format!("TLS failed: {why}"));
            serve(stream.map_err(about)?, calls, watcher).await
        };
        tokio::spawn(async move {
            // Other errors only mean that the caller has gone.
            if let Err(error) = serving.await
                && error.kind() == ErrorKind::InvalidData
            {
                refusals.add(peer, error);
            }
            drop(room);
        });
    }

    async fn stop(self) {
        tracing::info!("stopping; granted locks stay held");
        drop(self.listener);
        self.health.set_service_status(service::NAME, ServingStatus::NotServing).await;
        self.health.set_service_status("", ServingStatus::NotServing).await;
        self.pool.stop();
        let _ = timeout(STOP_MAX, self.connections.shutdown()).await;
        let _ = timeout(STOP_MAX, self.pool.close()).await;
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    calls: Arc<Calls>,
    watcher: Watcher,
) -> io::Result<()> {
    let stream = timeout(HANDSHAKE_MAX, transport::open(stream)).await??;
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_AFTER)
        .max_concurrent_streams(calls.most)
        .max_pending_accept_reset_streams(calls.most as usize)
        // h2 counts the late body of a call that was answered early as an error, for the life of the
        // connection. `transport` bounds the unsent resets instead.
        .max_local_error_reset_streams(None)
        .auto_date_header(false)
        .serve_connection(
            stream,
            service_fn(move |request| Arc::clone(&calls).answer(Box::new(request))),
        );
    watcher.watch(connection).await.map_err(io::Error::other)
}
