//! The calls of `leasehold.v1.Locks`. Each runs with the client of its sender.
//!
//! `Renew` checks only the lease and its secret. Checking the key would add a read, only to protect callers who
//! edit their handles.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::Response;
use hyper::body::Incoming;
use leasehold::error::ErrorCode;
use leasehold::keys::KeyState;
use leasehold::watch::{Watch, WatchFrom, WatchItem, WatchTarget};
use leasehold::{Client, Error};
use leasehold_grpc::watch_request::Target;
use leasehold_grpc::{
    GetRequest, ListRequest, ListResponse, ObserveRequest, ProclaimRequest, ProclaimResponse,
    ReleaseLaterRequest, ReleaseRequest, ReleaseResponse, RenewRequest, RenewResponse,
    WatchRequest, WatchResponse, WithdrawRequest, WithdrawResponse,
};
use prost::Message as _;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;
use tonic::body::Body;

use crate::caller::Caller;
use crate::framing::{encoded, many, one, read};
use crate::streams::forward;
use crate::{messages, status};

/// The service's name, which health checks use too.
pub(crate) const NAME: &str = "leasehold.v1.Locks";
const LIST_KEYS_DEFAULT: u32 = 100;
/// gRPC clients refuse messages above 4 MiB by default. One key takes at most 1.1 MiB.
const LIST_BYTES_MAX: usize = 3 << 20;

/// Reads the request for a method, and carries it out.
pub(crate) async fn call(
    caller: &Arc<Caller>,
    method: &str,
    body: Incoming,
) -> Result<Response<Body>, Status> {
    let client = &caller.client;
    let response = match method {
        "Acquire" => {
            let want = messages::acquire(read(body).await?)?;
            caller.grant(&want).await.map(|granted| one(messages::grant(&want, granted)))
        }
        "Campaign" => {
            let want = messages::campaign(read(body).await?)?;
            caller.grant(&want).await.map(|granted| one(messages::grant(&want, granted)))
        }
        "Withdraw" => {
            let WithdrawRequest { request_id } = read(body).await?;
            caller.withdraw(&request_id).await.map(|()| one(WithdrawResponse {}))
        }
        "Renew" => {
            let RenewRequest { handle } = read(body).await?;
            let valid_for = messages::handle(&handle)?.renew(client).await;
            valid_for.map(|time| one(RenewResponse { valid_for: messages::valid_for(time) }))
        }
        "Release" => {
            let ReleaseRequest { handle, lost, failed } = read(body).await?;
            let hold = messages::handle(&handle)?;
            let ended = if lost {
                hold.expire(client).await
            } else if failed {
                hold.abandon_after(client, Duration::ZERO).await
            } else {
                hold.release(client).await
            };
            ended.map(|()| one(ReleaseResponse {}))
        }
        "ReleaseLater" => {
            let ReleaseLaterRequest { handle, delay, abandon_after } = read(body).await?;
            let delay = messages::duration("delay", delay, Duration::ZERO)?;
            let hold = messages::handle(&handle)?;
            let ended = if abandon_after.is_some() {
                let after = messages::duration("abandon_after", abandon_after, Duration::ZERO)?;
                hold.abandon_after(client, after).await
            } else {
                hold.release_after(client, delay).await
            };
            ended.map(|()| one(ReleaseResponse {}))
        }
        "Proclaim" => {
            let ProclaimRequest { handle, value } = read(body).await?;
            let hold = messages::handle(&handle)?;
            Box::pin(hold.proclaim(client, &value)).await.map(|()| one(ProclaimResponse {}))
        }
        "Get" => {
            let GetRequest { key } = read(body).await?;
            client.get(key).await.map(|state| one(messages::key(state.info)))
        }
        "List" => list(client, read(body).await?).await.map(encoded),
        "Watch" => {
            let items = watch(client, read(body).await?);
            items.map(|items| many(forward(Arc::clone(caller), items)))
        }
        "Observe" => {
            let ObserveRequest { name } = read(body).await?;
            let observation = client.election(name).observe();
            let items = observation.map(|it| it.map(|item| item.map(messages::observed)));
            items.map(|items| many(forward(Arc::clone(caller), items)))
        }
        _ => return Err(Status::unimplemented(format!("{NAME} has no such method"))),
    };
    response.map_err(status::of)
}

/// Returns an encoded `ListResponse`, which takes a fraction of the memory of its keys.
async fn list(client: &Client, request: ListRequest) -> Result<Vec<u8>, Error> {
    let ListRequest { prefix, after, limit } = request;
    let limit = if limit == 0 { LIST_KEYS_DEFAULT } else { limit };
    // Protobuf reads messages that follow each other as one, and joins their lists.
    let mut response = Vec::new();
    let add = |state: KeyState| {
        let part = ListResponse { keys: vec![messages::key(state.info)], more: false };
        let len_before = response.len();
        part.encode(&mut response).expect("a vector grows");
        if response.len() > LIST_BYTES_MAX {
            response.truncate(len_before);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    let more = client.list(prefix).after(after).limit(limit as usize).for_each(add).await?;
    ListResponse { keys: Vec::new(), more }.encode(&mut response).expect("a vector grows");
    Ok(response)
}

fn watch(client: &Client, request: WatchRequest) -> Result<Watched, Error> {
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
    Ok(Watched {
        watch: client.watch(target, from)?,
        no_quorum: false,
        parts: Vec::new().into_iter(),
    })
}

/// The items of a watch, each with the position after it.
struct Watched {
    watch: Watch,
    no_quorum: bool,
    /// The remaining messages of the last item.
    parts: std::vec::IntoIter<WatchResponse>,
}

impl Stream for Watched {
    type Item = Result<WatchResponse, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.parts.len() == 0
            && let Some(item) = ready!(Pin::new(&mut self.watch).poll_next(context)?)
        {
            if let WatchItem::NoQuorum | WatchItem::Quorum = item {
                self.no_quorum = item == WatchItem::NoQuorum;
            }
            self.parts = messages::watched(item, self.watch.cursor(), self.no_quorum).into_iter();
        }
        Poll::Ready(self.parts.next().map(Ok))
    }
}
