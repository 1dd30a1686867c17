//! The calls of `leasehold.v1.Locks`. Each runs with the client of its sender.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use leasehold::Error;
use leasehold::error::ErrorCode;
use leasehold::watch::{Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold_grpc::locks_server::Locks;
use leasehold_grpc::watch_request::Target;
use leasehold_grpc::{
    AcquireRequest, CampaignRequest, GetRequest, Grant, Key, ListRequest, ListResponse,
    ObserveRequest, ObserveResponse, ProclaimRequest, ProclaimResponse, ReleaseRequest,
    ReleaseResponse, RenewRequest, RenewResponse, WatchRequest, WatchResponse,
};
use prost::Message as _;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use crate::caller::Caller;
use crate::streams::{self, Replies};
use crate::{messages, status};

const LIST_KEYS_DEFAULT: u32 = 100;
const LIST_KEYS_MAX: u32 = 256;
/// gRPC clients refuse messages above 4 MiB by default. One key takes at most 1.1 MiB.
const LIST_BYTES_MAX: usize = 3 << 20;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Locks for Caller {
    type WatchStream = Replies<WatchResponse>;
    type ObserveStream = Replies<ObserveResponse>;

    async fn acquire(self: Arc<Self>, request: Request<AcquireRequest>) -> Reply<Grant> {
        let want = messages::acquire(request.into_inner())?;
        reply(self.grant(&want).await.map(messages::grant))
    }

    async fn campaign(self: Arc<Self>, request: Request<CampaignRequest>) -> Reply<Grant> {
        let want = messages::campaign(request.into_inner())?;
        reply(self.grant(&want).await.map(messages::grant))
    }

    async fn renew(self: Arc<Self>, request: Request<RenewRequest>) -> Reply<RenewResponse> {
        let hold = messages::handle(&request.into_inner().handle)?;
        let valid_for = hold.renew(&self.client).await.map_err(status::of)?;
        Ok(Response::new(RenewResponse { valid_for: messages::valid_for(valid_for) }))
    }

    async fn release(self: Arc<Self>, request: Request<ReleaseRequest>) -> Reply<ReleaseResponse> {
        let hold = messages::handle(&request.into_inner().handle)?;
        reply(hold.release(&self.client).await.map(|()| ReleaseResponse {}))
    }

    async fn proclaim(
        self: Arc<Self>,
        request: Request<ProclaimRequest>,
    ) -> Reply<ProclaimResponse> {
        let ProclaimRequest { handle, value } = request.into_inner();
        let hold = messages::handle(&handle)?;
        reply(hold.proclaim(&self.client, &value).await.map(|()| ProclaimResponse {}))
    }

    async fn get(self: Arc<Self>, request: Request<GetRequest>) -> Reply<Key> {
        let state = self.client.get(request.into_inner().key).await;
        reply(state.map(|state| messages::key(state.info)))
    }

    async fn list(self: Arc<Self>, request: Request<ListRequest>) -> Reply<ListResponse> {
        let ListRequest { prefix, after, limit } = request.into_inner();
        let limit = if limit == 0 { LIST_KEYS_DEFAULT } else { limit.min(LIST_KEYS_MAX) };
        let page = self.client.list(prefix).after(after).limit(limit as usize);
        let page = page.await.map_err(status::of)?;
        let (found, mut bytes) = (page.keys.len(), 0);
        let keys = page.keys.into_iter().map(|state| messages::key(state.info));
        let fitting = keys.take_while(|key| {
            bytes += key.encoded_len();
            bytes <= LIST_BYTES_MAX
        });
        let keys: Vec<Key> = fitting.collect();
        Ok(Response::new(ListResponse { more: page.more || keys.len() < found, keys }))
    }

    async fn watch(self: Arc<Self>, request: Request<WatchRequest>) -> Reply<Self::WatchStream> {
        let request = request.into_inner();
        let target = match request.target {
            Some(Target::Key(key)) => WatchTarget::key(key),
            Some(Target::Prefix(prefix)) => WatchTarget::prefix(prefix),
            None => return Err(status::refusal(ErrorCode::MALFORMED, "give a key or a prefix")),
        };
        let from = match request.cursor.as_str() {
            "" if request.with_state => WatchFrom::State,
            "" => WatchFrom::Now,
            cursor => WatchFrom::Cursor(cursor.parse().map_err(status::of)?),
        };
        let watch = self.client.watch(target, from);
        reply(watch.map(|watch| streams::forward(self, Watched { watch, no_quorum: false })))
    }

    async fn observe(
        self: Arc<Self>,
        request: Request<ObserveRequest>,
    ) -> Reply<Self::ObserveStream> {
        let observation = self.client.election(request.into_inner().name).observe();
        let items = observation.map_err(status::of)?.map(|item| item.map(messages::observed));
        Ok(Response::new(streams::forward(self, items)))
    }
}

fn reply<T>(result: Result<T, Error>) -> Reply<T> {
    result.map(Response::new).map_err(status::of)
}

/// The items of a watch, each with the position after it.
struct Watched {
    watch: Watch,
    no_quorum: bool,
}

impl Stream for Watched {
    type Item = Result<WatchResponse, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.watch).poll_next(context).map_ok(|item| {
            if let WatchItem::NoQuorum | WatchItem::Quorum = item {
                self.no_quorum = item == WatchItem::NoQuorum;
            }
            messages::watched(item, self.watch.cursor(), self.no_quorum)
        })
    }
}
