//! Counts the encoded messages of a gRPC response against the budget for client buffers, until they are sent.

use std::convert::Infallible;
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::{Response, Status};

use crate::memory::{BufferAccount, BufferCharge};

type MessageStream<T> = BoxStream<'static, Result<T, Status>>;

/// Size of the gRPC prefix of a message: a compression flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;

/// The body that replaces the one that tonic builds. It travels in the response's extensions.
#[derive(Clone)]
struct EncodedBody(Arc<Mutex<Body>>);

struct ChargedBytes {
    bytes: Bytes,
    _charge: BufferCharge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the response of a long-lived stream, for a service whose responses pass through [`charge_to`].
///
/// Each message gets an allocation of its own. tonic's encoder would keep one as large as the largest message
/// for as long as the stream is open, which is a gigabyte for a thousand watchers of one large value.
pub(super) fn streamed<T: Message + 'static>(
    messages: MessageStream<T>,
) -> Response<MessageStream<T>> {
    let frames = stream::unfold(Some(messages), |messages| async {
        let mut messages = messages?;
        let next = messages.next().await.unwrap_or_else(|| Err(Status::ok("")));
        Some(match next.and_then(|message| encode(&message)) {
            Ok(bytes) => (Frame::data(bytes), Some(messages)),
            Err(status) => (trailers(status), None),
        })
    });
    let body = Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Infallible>)));

    let mut response = Response::new(stream::empty().boxed());
    response
        .extensions_mut()
        .insert(EncodedBody(Arc::new(Mutex::new(body))));
    response
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + len);
    bytes.push(0);
    bytes.extend(len.saturating_as::<u32>().to_be_bytes());
    message
        .encode(&mut bytes)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(bytes.into())
}

pub(super) fn trailers(status: Status) -> Frame<Bytes> {
    let mut headers = status.into_http::<()>().into_parts().0.headers;
    headers.remove(http::header::CONTENT_TYPE);
    Frame::trailers(headers)
}

/// Charges each part of the response's body to `account`, until HTTP/2 has written it to the socket.
pub(super) fn charge_to(
    account: Arc<BufferAccount>,
    mut response: http::Response<Body>,
) -> http::Response<Body> {
    if let Some(EncodedBody(body)) = response.extensions_mut().remove() {
        *response.body_mut() = std::mem::take(&mut *body.lock());
    }

    let charge = move |bytes: Bytes| {
        Bytes::from_owner(ChargedBytes {
            _charge: account.charge(bytes.len()),
            bytes,
        })
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&charge))))
}
