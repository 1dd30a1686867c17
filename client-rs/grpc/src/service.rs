//! The calls of `leasehold.v1.Locks`.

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

use crate::caller::{Caller, Kind, Want};
use crate::streams::{self, Replies};
use crate::{messages, status};

const LIST_KEYS_DEFAULT: u32 = 100;
const LIST_KEYS_MAX: u32 = 256;
/// gRPC clients refuse messages above 4 MiB by default. One key takes at most 1.1 MiB.
const LIST_BYTES_MAX: usize = 3 << 20;

type Reply<T> = Result<Response<T>, Status>;

/// See the module.
pub(crate) struct Service;

/// Runs a call with the client of its sender.
async fn serve<M, T, F: Future<Output = Result<T, Error>>>(
    request: Request<M>,
    call: impl FnOnce(Arc<Caller>, M) -> F,
) -> Reply<T> {
    let caller = request.extensions().get().cloned().expect("the call was admitted");
    call(caller, request.into_inner()).await.map(Response::new).map_err(status::of)
}

#[tonic::async_trait]
impl Locks for Service {
    type WatchStream = Replies<WatchResponse>;
    type ObserveStream = Replies<ObserveResponse>;

    async fn acquire(&self, request: Request<AcquireRequest>) -> Reply<Grant> {
        serve(request, |caller, request| async move {
            let kind = messages::kind(&request)?;
            let AcquireRequest { key, ttl, wait, value, request_id, .. } = request;
            let (ttl, wait) = messages::times(ttl, wait)?;
            let want = Want { key, kind, ttl, wait, value };
            Ok(messages::grant(caller.grant(&want, request_id).await?))
        })
        .await
    }

    async fn campaign(&self, request: Request<CampaignRequest>) -> Reply<Grant> {
        serve(request, |caller, request| async move {
            let CampaignRequest { name, ttl, wait, value, request_id } = request;
            let (ttl, wait) = messages::times(ttl, wait)?;
            let want = Want { key: name, kind: Kind::Leadership, ttl, wait, value };
            Ok(messages::grant(caller.grant(&want, request_id).await?))
        })
        .await
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Reply<RenewResponse> {
        serve(request, |caller, request| async move {
            let valid_for = messages::handle(&request.handle)?.renew(&caller.client).await?;
            Ok(RenewResponse { valid_for: messages::valid_for(valid_for) })
        })
        .await
    }

    async fn release(&self, request: Request<ReleaseRequest>) -> Reply<ReleaseResponse> {
        serve(request, |caller, request| async move {
            messages::handle(&request.handle)?.release(&caller.client).await?;
            Ok(ReleaseResponse {})
        })
        .await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Reply<ProclaimResponse> {
        serve(request, |caller, request| async move {
            messages::handle(&request.handle)?.proclaim(&caller.client, &request.value).await?;
            Ok(ProclaimResponse {})
        })
        .await
    }

    async fn get(&self, request: Request<GetRequest>) -> Reply<Key> {
        serve(request, |caller, request| async move {
            Ok(messages::key(caller.client.get(request.key).await?.info))
        })
        .await
    }

    async fn list(&self, request: Request<ListRequest>) -> Reply<ListResponse> {
        serve(request, |caller, ListRequest { prefix, after, limit }| async move {
            let limit = if limit == 0 { LIST_KEYS_DEFAULT } else { limit.min(LIST_KEYS_MAX) };
            let page = caller.client.list(prefix).after(after).limit(limit as usize).await?;
            let (found, mut bytes) = (page.keys.len(), 0);
            let keys = page.keys.into_iter().map(|state| messages::key(state.info));
            let fitting = keys.take_while(|key| {
                bytes += key.encoded_len();
                bytes <= LIST_BYTES_MAX
            });
            let keys: Vec<Key> = fitting.collect();
            Ok(ListResponse { more: page.more || keys.len() < found, keys })
        })
        .await
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Reply<Self::WatchStream> {
        serve(request, |caller, request| async move {
            let target = match request.target {
                Some(Target::Key(key)) => WatchTarget::key(key),
                Some(Target::Prefix(prefix)) => WatchTarget::prefix(prefix),
                None => return Err(Error::new(ErrorCode::MALFORMED, "give a key or a prefix")),
            };
            let from = match request.cursor.as_str() {
                "" if request.with_state => WatchFrom::State,
                "" => WatchFrom::Now,
                cursor => WatchFrom::Cursor(cursor.parse()?),
            };
            let watch = caller.client.watch(target, from)?;
            Ok(streams::forward(caller, Watched { watch, no_quorum: false }))
        })
        .await
    }

    async fn observe(&self, request: Request<ObserveRequest>) -> Reply<Self::ObserveStream> {
        serve(request, |caller, request| async move {
            let observation = caller.client.election(request.name).observe()?;
            Ok(streams::forward(caller, observation.map(|item| item.map(messages::observed))))
        })
        .await
    }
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
