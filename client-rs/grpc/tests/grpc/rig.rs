//! A cluster with a gateway, and short forms of calls.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_grpc::locks_client::LocksClient;
use leasehold_grpc::{AcquireRequest, GetRequest, Grant, Key, ReleaseRequest, RenewRequest};
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::gateway::Gateway;
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

pub(crate) struct Rig {
    pub(crate) gateway: Gateway,
    pub(crate) cluster: Cluster,
    pub(crate) caller: Caller,
}

impl Rig {
    /// One node, and a gateway with these arguments.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::of(Spec { nodes: 1, ..Spec::default() }, arguments)
    }

    pub(crate) fn of(spec: Spec, arguments: &[&str]) -> Self {
        let cluster = Cluster::start(spec).expect("a cluster");
        let gateway = Gateway::start(&cluster, arguments).expect("a gateway");
        Self { caller: Caller::at(gateway.address), gateway, cluster }
    }

    /// Starts a second gateway.
    pub(crate) fn another(&self) -> (Gateway, Caller) {
        let gateway = Gateway::start(&self.cluster, &[]).expect("a gateway");
        let caller = Caller::at(gateway.address);
        (gateway, caller)
    }
}

/// A connection to a gateway, with an access token or none.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) channel: Channel,
    pub(crate) token: &'static str,
}

impl Caller {
    pub(crate) fn at(address: SocketAddr) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
        Self { channel: endpoint.connect_lazy(), token: "" }
    }

    pub(crate) fn with(&self, token: &'static str) -> Self {
        Self { token, ..self.clone() }
    }

    pub(crate) fn locks(&self) -> LocksClient<Channel> {
        LocksClient::new(self.channel.clone())
    }

    pub(crate) fn signed<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if !self.token.is_empty() {
            let value = format!("Bearer {}", self.token).parse().expect("ASCII");
            request.metadata_mut().insert("authorization", value);
        }
        request
    }

    pub(crate) async fn acquire(&self, request: AcquireRequest) -> Result<Grant, Status> {
        self.locks().acquire(self.signed(request)).await.map(Response::into_inner)
    }

    /// Begins an acquire, and returns when the key has this many waiters.
    pub(crate) async fn queue(
        &self,
        request: AcquireRequest,
        waiters: u32,
    ) -> JoinHandle<Result<Grant, Status>> {
        let (caller, key) = (self.clone(), request.key.clone());
        let call = tokio::spawn(async move { caller.acquire(request).await });
        self.until(&key, |key| key.waiter_count == waiters).await;
        call
    }

    pub(crate) async fn renew(&self, handle: &str) -> Result<Duration, Status> {
        let reply = self.locks().renew(self.signed(RenewRequest { handle: handle.into() })).await?;
        Ok(duration(reply.into_inner().valid_for))
    }

    pub(crate) async fn release(&self, handle: &str) -> Result<(), Status> {
        self.locks()
            .release(self.signed(ReleaseRequest {
                handle: handle.into(),
                lost: false,
                failed: false,
            }))
            .await
            .map(drop)
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Key, Status> {
        let request = self.signed(GetRequest { key: key.into() });
        self.locks().get(request).await.map(Response::into_inner)
    }

    pub(crate) async fn until(&self, key: &str, fits: impl Fn(&Key) -> bool) {
        eventually(key, async || fits(&self.get(key).await.expect("readable"))).await;
    }
}

/// A request with the longest TTL, so that no test depends on its speed.
pub(crate) fn lock(key: &str) -> AcquireRequest {
    AcquireRequest { key: key.into(), ttl: millis(600_000), ..AcquireRequest::default() }
}

pub(crate) fn try_lock(key: &str) -> AcquireRequest {
    AcquireRequest { wait: millis(0), ..lock(key) }
}

pub(crate) fn millis(count: u64) -> Option<prost_types::Duration> {
    Duration::from_millis(count).try_into().ok()
}

pub(crate) fn duration(time: Option<prost_types::Duration>) -> Duration {
    time.expect("present").try_into().expect("not negative")
}

/// Returns the status code and our own.
#[track_caller]
pub(crate) fn refusal<T>(result: Result<T, Status>) -> (Code, String) {
    let status = result.err().expect("refused");
    (status.code(), trailer(&status, "leasehold-code").to_owned())
}

pub(crate) fn trailer<'a>(status: &'a Status, name: &str) -> &'a str {
    status.metadata().get(name).map_or("", |value| value.to_str().expect("ASCII"))
}

pub(crate) async fn eventually(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let looking = async {
        while !done().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, looking).await.is_ok(), "never came: {what}");
}
