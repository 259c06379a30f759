//! Assembles the messages of a gRPC request, and counts a large one against the budget for client buffers while it arrives.

use std::sync::Arc;

use az::SaturatingAs;
use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use super::response_body::PREFIX_BYTES;
use crate::api_error::ApiError;
use crate::limits::{REQUEST_BYTES_MAX, UNCOUNTED_REQUEST_BYTES_MAX};
use crate::memory::BufferAccount;

/// The messages of one call.
pub(super) struct RequestMessages {
    body: Body,
    account: Arc<BufferAccount>,
    /// The rest of the last HTTP/2 frame.
    unread: Bytes,
}

/// Carries the messages past tonic's decoder, in the request's extensions.
#[derive(Clone)]
struct UndecodedMessages(Arc<Mutex<Option<RequestMessages>>>);

impl RequestMessages {
    pub(super) fn new(body: Body, account: &Arc<BufferAccount>) -> Self {
        Self {
            body,
            account: Arc::clone(account),
            unread: Bytes::new(),
        }
    }

    /// Returns a body for tonic that has one complete message per frame.
    pub(super) fn into_body(self) -> Body {
        let messages = stream::try_unfold(self, |mut messages| async {
            Ok::<_, Status>(
                messages
                    .next_encoded()
                    .await?
                    .map(|message| (message, messages)),
            )
        });
        Body::new(StreamBody::new(messages.map_ok(Frame::data).fuse()))
    }

    /// Leaves the messages of a long-lived stream to [`Self::take_from`]. tonic's decoder would keep a buffer as large as
    /// the largest message for as long as the stream is open.
    pub(super) fn attach_to(self, extensions: &mut http::Extensions) {
        extensions.insert(UndecodedMessages(Arc::new(Mutex::new(Some(self)))));
    }

    pub(super) fn take_from(extensions: &http::Extensions) -> Result<Self, Status> {
        let attached = extensions.get::<UndecodedMessages>();
        let messages = attached.and_then(|slot| slot.0.lock().take());
        messages.ok_or_else(|| Status::internal("the call has no request stream"))
    }

    pub(super) async fn next<T: Message + Default>(&mut self) -> Result<Option<T>, Status> {
        let message = self
            .next_encoded()
            .await?
            .map(|message| T::decode(message.slice(PREFIX_BYTES..)));
        message
            .transpose()
            .map_err(|error| Status::internal(error.to_string()))
    }

    /// Returns the next message with its prefix, in an allocation of its own.
    async fn next_encoded(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.has_input().await? {
            return Ok(None);
        }

        let mut message = Vec::new();
        self.fill(&mut message, PREFIX_BYTES).await?;
        let len = declared_len(&message)?;
        self.fill(&mut message, PREFIX_BYTES + len).await?;
        Ok(Some(message.into()))
    }

    /// Reads until `message` has `len` bytes.
    async fn fill(&mut self, message: &mut Vec<u8>, len: usize) -> Result<(), Status> {
        message.reserve_exact(len - message.len());
        while message.len() < len {
            // Each new charge shows that the client has not stalled.
            let _charge = if message.len() <= UNCOUNTED_REQUEST_BYTES_MAX {
                None
            } else if self.account.buffers().is_full() {
                // Waiting would free nothing: the rest of the message would arrive in the flow-control window.
                let what = "the memory for client buffers".to_owned();
                return Err(
                    ApiError::from_core(meridian_core::Error::Overloaded { what }).to_status(),
                );
            } else {
                Some(self.account.charge(message.len()))
            };

            if !self.has_input().await? {
                return Err(Status::internal("the request ends within a message"));
            }
            message.extend_from_slice(
                &self
                    .unread
                    .split_to(self.unread.len().min(len - message.len())),
            );
        }
        Ok(())
    }

    /// Waits for input. Returns false at the end of the request.
    async fn has_input(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            match self.body.frame().await {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                Some(Err(status)) if status.code() != Code::Cancelled => return Err(status),
                Some(Err(_)) | None => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn declared_len(mut prefix: &[u8]) -> Result<usize, Status> {
    match (prefix.get_u8(), prefix.get_u32().saturating_as::<usize>()) {
        (0, len) if len <= REQUEST_BYTES_MAX => Ok(len),
        (0, len) => Err(Status::out_of_range(format!(
            "request of {len} bytes exceeds the limit of {REQUEST_BYTES_MAX}"
        ))),
        _ => Err(Status::internal("compressed requests are not supported")),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::memory::ClientBuffers;

    fn encoded(len: u32) -> Vec<u8> {
        [&[0][..], &len.to_be_bytes(), &vec![7; len as usize]].concat()
    }

    /// A request that receives `input` in frames of `frame_len` bytes, and then stalls.
    fn stalling(buffers: &Arc<ClientBuffers>, input: &[u8], frame_len: usize) -> RequestMessages {
        let frames: Vec<Result<_, Status>> = input
            .chunks(frame_len)
            .map(|chunk| Ok(Frame::data(Bytes::copy_from_slice(chunk))))
            .collect();
        let body = Body::new(StreamBody::new(
            stream::iter(frames).chain(stream::pending()),
        ));
        RequestMessages::new(body, &buffers.open_account(CancellationToken::new()))
    }

    fn next(messages: &mut RequestMessages) -> Result<Vec<u8>, Code> {
        let message = messages.next_encoded().now_or_never().unwrap();
        message
            .map(|message| message.unwrap().into())
            .map_err(|status| status.code())
    }

    #[test]
    fn messages_are_assembled_from_frames_of_any_size_even_if_larger_than_the_budget() {
        let (buffers, sent) = (ClientBuffers::new(1000), [0, 3, 100_000, 0].map(encoded));
        for frame_len in [1, 7, 16_384, 1 << 20] {
            let mut messages = stalling(&buffers, &sent.concat(), frame_len);
            assert!(
                sent.iter()
                    .all(|message| next(&mut messages).unwrap() == *message)
            );
            assert_eq!(buffers.used_bytes(), 0);
        }
    }

    #[test]
    fn partly_received_message_counts_and_only_large_ones_are_rejected_meanwhile() {
        let buffers = ClientBuffers::new(200_000);
        let mut stalled = stalling(&buffers, &encoded(300_000)[..250_000], 1000);
        let mut waiting = Box::pin(stalled.next_encoded());
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(buffers.used_bytes(), 250_000);

        let send = |len| next(&mut stalling(&buffers, &encoded(len), 1000)).err();
        assert_eq!(
            (send(10_000), send(100_000)),
            (None, Some(Code::ResourceExhausted))
        );
        drop(waiting);
        assert_eq!(send(100_000), None);
    }

    #[test]
    fn oversized_compressed_and_truncated_messages_are_rejected() {
        let account = ClientBuffers::new(1000).open_account(CancellationToken::new());
        for (input, code) in [
            ("\0\x7f\0\0\0", Code::OutOfRange),
            ("\x01\0\0\0\0", Code::Internal),
            ("\0\0\0\0\x02a", Code::Internal),
            ("\0\0", Code::Internal),
        ] {
            assert_eq!(
                next(&mut RequestMessages::new(
                    Body::new(input.to_owned()),
                    &account
                )),
                Err(code)
            );
        }
    }
}
