//! Sends a stream of the library to a caller, who may stop reading.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold::Error;
use leasehold::error::ErrorCode;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::caller::Caller;
use crate::status;

/// How long a message waits for its reader. Meanwhile the library queues a bounded number of items.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Starts a task that forwards the items of a stream.
pub(crate) fn forward<T: Send + 'static>(
    caller: Arc<Caller>,
    items: impl Stream<Item = Result<T, Error>> + Send + 'static,
) -> ReceiverStream<Result<T, Status>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let error = tokio::select! {
            error = copy(items, &sender) => error,
            error = caller.stopped() => Some(error),
            () = sender.closed() => None,
        };
        if let Some(error) = error {
            let _ = sender.send(Err(status::of(error))).await;
        }
    });
    ReceiverStream::new(receiver)
}

/// Returns the error that ends the stream, unless its reader has gone.
async fn copy<T>(
    items: impl Stream<Item = Result<T, Error>>,
    sender: &mpsc::Sender<Result<T, Status>>,
) -> Option<Error> {
    let mut items = pin!(items);
    loop {
        let item = match items.next().await? {
            Ok(item) => item,
            Err(error) => return Some(error),
        };
        let Ok(room) = tokio::time::timeout(STALL_MAX, sender.reserve()).await else {
            let text = format!("the stream was not read for {STALL_MAX:?}; resume at its cursor");
            return Some(Error::new(ErrorCode::TOO_MANY_IN_FLIGHT, text));
        };
        room.ok()?.send(Ok(item));
    }
}
