//! Ends one proxied call when its client is evicted. The connection belongs to the proxying node, and carries the calls
//! of other clients too.
//!
//! The HTTP/2 server does not poll a response whose receiver has stalled, so the response cannot end itself. A task
//! therefore owns it, and passes on small copies that keep none of its buffers alive.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use crate::limits::CHUNK_BYTES_MAX;

type Frames = mpsc::Sender<Result<Frame<Bytes>, Status>>;

/// Returns a body with the contents of `body`, which is dropped as soon as `eviction` is cancelled.
pub(super) fn until_evicted(body: Body, eviction: CancellationToken) -> Body {
    let (sender, mut receiver) = mpsc::channel(1);
    let evicted = eviction.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = pass_on(body, &sender) => {}
            () = sender.closed() => {}
            () = evicted.cancelled() => {}
        }
    });

    let frames = stream::poll_fn(move |context| receiver.poll_recv(context));
    let end = stream::once(async move { eviction.is_cancelled().then(|| Err(eviction_status())) });
    Body::new(StreamBody::new(
        frames.chain(end.filter_map(std::future::ready)),
    ))
}

pub(super) fn eviction_status() -> Status {
    Status::unavailable(
        "the call was ended because its client has stalled, and may have taken effect",
    )
}

/// Returns `None` if the receiver has gone.
async fn pass_on(mut body: Body, sender: &Frames) -> Option<()> {
    while let Some(frame) = body.frame().await {
        match frame.map(Frame::into_data) {
            Ok(Ok(data)) => {
                for chunk in data.chunks(CHUNK_BYTES_MAX) {
                    sender
                        .send(Ok(Frame::data(Bytes::copy_from_slice(chunk))))
                        .await
                        .ok()?;
                }
            }
            Ok(Err(trailers)) => sender.send(Ok(trailers)).await.ok()?,
            Err(status) => return sender.send(Err(status)).await.ok(),
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a body that has 100,000 bytes and then stalls, and a receiver that ends when the body is dropped.
    fn stalling() -> (Body, tokio::sync::oneshot::Receiver<()>) {
        let (alive, dropped) = tokio::sync::oneshot::channel();
        let first = stream::iter([Ok::<_, Status>(Frame::data(Bytes::from(vec![7; 100_000])))]);
        let frames = first
            .chain(stream::pending())
            .inspect(move |_| assert!(!alive.is_closed()));
        (Body::new(StreamBody::new(frames)), dropped)
    }

    #[tokio::test]
    async fn body_of_a_client_that_is_not_evicted_arrives_whole() {
        let data = Bytes::from(vec![7; 100_000]);
        let body = until_evicted(
            Body::new(http_body_util::Full::new(data.clone())),
            CancellationToken::new(),
        );
        assert_eq!(body.collect().await.unwrap().to_bytes(), data);
    }

    #[tokio::test]
    async fn eviction_frees_a_body_that_is_not_polled_and_fails_the_call() {
        let ((inner, dropped), eviction) = (stalling(), CancellationToken::new());
        let body = until_evicted(inner, eviction.clone());

        eviction.cancel();

        dropped.await.unwrap_err();
        body.collect().await.unwrap_err();
    }

    #[tokio::test]
    async fn body_is_freed_when_the_call_is_cancelled() {
        let (inner, dropped) = stalling();
        drop(until_evicted(inner, CancellationToken::new()));
        dropped.await.unwrap_err();
    }
}
