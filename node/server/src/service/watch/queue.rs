//! The bounded queue between a watcher's task and its response stream.
//!
//! Invariant: the error that ends the stream is delivered after all messages that were queued
//! before it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use meridian_proto::kv::v1 as kv;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::api_error::ApiError;
use crate::memory::{BufferAccount, BufferCharge};
use crate::support::task::AbortOnDrop;

pub(in crate::service) type WatchStream =
    Pin<Box<dyn Stream<Item = Result<kv::WatchResponse, Status>> + Send>>;

/// The sending half of a watch's response queue. It is owned by the task that reads the changes.
pub(super) struct EventSender {
    messages: mpsc::Sender<(kv::WatchResponse, BufferCharge)>,
    timeout: Duration,
    pub(super) account: Arc<BufferAccount>,
}

/// The receiving half of a watch's response queue, which becomes the gRPC response stream.
pub(super) struct EventReceiver {
    messages: mpsc::Receiver<(kv::WatchResponse, BufferCharge)>,
}

/// Creates a queue that holds at most `capacity` messages. A send fails if the queue stays full for
/// `timeout`.
pub(super) fn bounded(
    capacity: usize,
    timeout: Duration,
    account: Arc<BufferAccount>,
) -> (EventSender, EventReceiver) {
    let (sender, receiver) = mpsc::channel(capacity);
    let event_sender = EventSender {
        messages: sender,
        timeout,
        account,
    };
    (event_sender, EventReceiver { messages: receiver })
}

impl EventSender {
    /// Queues a message, waiting for free capacity if necessary. Fails if the client consumes
    /// nothing within the timeout.
    pub(super) async fn send(&self, message: kv::WatchResponse) -> Result<(), ApiError> {
        let charge = self.account.charge(message.encoded_len());
        match tokio::time::timeout(self.timeout, self.messages.send((message, charge))).await {
            Ok(Ok(())) => Ok(()),
            // The receiver has been dropped, so no client will see this error.
            Ok(Err(_)) => Err(ApiError::draining()),
            Err(_) => Err(ApiError::watch_too_slow(self.timeout)),
        }
    }

    /// Returns whether a message can be queued without waiting.
    pub(super) fn has_room(&self) -> bool {
        self.messages.capacity() > 0
    }
}

impl EventReceiver {
    /// Spawns `task`, and returns a stream of the queued messages followed by the error with which
    /// the task ended. Dropping the stream aborts the task.
    pub(super) fn into_stream(
        self,
        task: impl Future<Output = ApiError> + Send + 'static,
    ) -> WatchStream {
        let (error_sender, error_receiver) = oneshot::channel();
        let task = tokio::spawn(async move {
            // The stream may already have been dropped.
            drop(error_sender.send(task.await));
        });
        let state = WatchStreamState {
            messages: self.messages,
            end_error: Some(error_receiver),
            _task: AbortOnDrop(task),
        };
        Box::pin(futures::stream::unfold(state, |mut state| async move {
            let next = match state.messages.recv().await {
                Some((message, _charge)) => Ok(message),
                None => Err(state.end_error.take()?.await.ok()?.to_status()),
            };
            Some((next, state))
        }))
    }
}

struct WatchStreamState {
    messages: mpsc::Receiver<(kv::WatchResponse, BufferCharge)>,
    end_error: Option<oneshot::Receiver<ApiError>>,
    _task: AbortOnDrop,
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use tonic::Code;

    fn account() -> Arc<BufferAccount> {
        crate::memory::ClientBuffers::new(usize::MAX)
            .open_account(tokio_util::sync::CancellationToken::new())
    }

    fn message(n: u8) -> kv::WatchResponse {
        kv::WatchResponse {
            revision: vec![n].into(),
            ..kv::WatchResponse::default()
        }
    }

    async fn fill(event_sender: EventSender) -> ApiError {
        for n in 0.. {
            if let Err(error) = event_sender.send(message(n)).await {
                return error;
            }
        }
        ApiError::draining()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_gets_the_queued_messages_and_then_an_error() {
        let (event_sender, event_receiver) = bounded(2, Duration::from_secs(10), account());
        let mut stream = event_receiver.into_stream(fill(event_sender));
        let first = stream.next().await.unwrap().unwrap();
        assert_eq!(first, message(0));
        tokio::time::advance(Duration::from_secs(9)).await;
        assert_eq!(stream.next().await.unwrap().unwrap(), message(1));
        tokio::task::yield_now().await;
        tokio::time::sleep(Duration::from_secs(11)).await;
        let mut remaining = Vec::new();
        let status = loop {
            match stream.next().await.unwrap() {
                Ok(message) => remaining.push(message),
                Err(status) => break status,
            }
        };
        assert_eq!(remaining, [message(2), message(3)]);
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(stream.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_has_no_room() {
        let (event_sender, _receiver) = bounded(1, Duration::from_secs(10), account());
        assert!(event_sender.has_room());
        event_sender.send(message(1)).await.unwrap();
        assert!(!event_sender.has_room());
    }
}
