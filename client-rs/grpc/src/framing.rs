//! A call's messages in HTTP bodies. Buffers start small: tonic's default is 16 KiB for each call.

use hyper::Response;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderMap};
use prost::Message;
use prost::bytes::BufMut as _;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody, EncodeBuf, Encoder};
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataValue};
use tonic::{Status, Streaming};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The longest valid request has less than 6 KiB.
pub(crate) const MESSAGE_LEN_MAX: usize = 16 * 1024;

/// A stream's messages are sent together, up to 32 KiB.
fn buffers() -> BufferSettings {
    BufferSettings::new(256, 32 * 1024)
}

/// Refuses a compressed request as gRPC prescribes.
pub(crate) fn check_encoding(headers: &HeaderMap) -> Result<(), Status> {
    if headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity") {
        return Ok(());
    }
    let mut status = Status::unimplemented("the gateway accepts no compressed requests");
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("identity"));
    Err(status)
}

/// Reads a request to its end, and returns its message.
pub(crate) async fn read<T: Message + Default + 'static>(body: Incoming) -> Result<T, Status> {
    let decoder = ProstDecoder::new(buffers());
    let mut messages = Streaming::new_request(decoder, body, None, Some(MESSAGE_LEN_MAX));
    let message = messages.message().await?;
    messages.trailers().await?;
    message.ok_or_else(|| Status::internal("the request has no message"))
}

/// Returns a response with one message.
pub(crate) fn one(message: impl Message + 'static) -> Response<Body> {
    many(tokio_stream::once(Ok(message)))
}

/// Returns a response with the messages of a stream.
pub(crate) fn many<T: Message + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> Response<Body> {
    respond(ProstEncoder::new(buffers()), messages)
}

/// Returns a response with one message that is encoded already.
pub(crate) fn encoded(message: Vec<u8>) -> Response<Body> {
    respond(Verbatim, tokio_stream::once(Ok(message)))
}

struct Verbatim;

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

fn respond<E: Encoder<Error = Status> + Send + 'static>(
    encoder: E,
    messages: impl Stream<Item = Result<E::Item, Status>> + Send + 'static,
) -> Response<Body> {
    let body = EncodeBody::new_server(encoder, messages, None, <_>::default(), None);
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}
