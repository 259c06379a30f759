//! The receiving side of a framed connection. See `framed_writer` for the format.

use std::io;
use std::time::Duration;

use meridian_proto::peer::v1::Batch;
use prost::Message as _;
use tokio::io::AsyncRead;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_stream::StreamExt as _;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tonic::Status;

use crate::limits::LINK_MESSAGE_BYTES_MAX;

/// The connection counts as dead if no batch arrives in one such interval. A peer sends its clock
/// readings every second.
const SILENCE_INTERVAL: Duration = Duration::from_secs(10);

/// A decoder of the batches on a framed connection.
pub(crate) struct FramedReader<S> {
    frames: FramedRead<S, LengthDelimitedCodec>,
    silence_check: Interval,
    has_received: bool,
}

impl<S: AsyncRead + Unpin> FramedReader<S> {
    pub(crate) fn new(stream: S) -> Self {
        let mut silence_check = interval_at(Instant::now() + SILENCE_INTERVAL, SILENCE_INTERVAL);
        silence_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut codec = LengthDelimitedCodec::builder();
        Self {
            frames: codec
                .max_frame_length(LINK_MESSAGE_BYTES_MAX)
                .new_read(stream),
            silence_check,
            has_received: false,
        }
    }

    /// Returns the next batch, or `None` once the peer has closed the connection. A malformed frame is
    /// an `InvalidArgument` error.
    pub(crate) async fn next(&mut self) -> Result<Option<Batch>, Status> {
        let frame = loop {
            tokio::select! {
                biased;
                frame = self.frames.next() => break frame.transpose(),
                _ = self.silence_check.tick() => if !std::mem::take(&mut self.has_received) {
                    return Err(Status::unavailable("the framed connection is silent"));
                }
            }
        };
        self.has_received = true;
        let frame = frame.map_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                Status::invalid_argument(error.to_string())
            } else {
                Status::unavailable(error.to_string())
            }
        })?;
        let batch = frame.map(|frame| Batch::decode(frame.freeze())).transpose();
        batch.map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn oversized_and_undecodable_frames_are_malformed_but_a_truncated_one_is_not() {
        for (bytes, code) in [
            (&[0xff; 4][..], Code::InvalidArgument),
            (&[0, 0, 0, 1, 0xff], Code::InvalidArgument),
            (&[0, 0, 0, 9, 8], Code::Unavailable),
        ] {
            let error = FramedReader::new(bytes).next().await.unwrap_err();
            assert_eq!(error.code(), code, "{bytes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_is_an_error() {
        let (_near, far) = tokio::io::duplex(64);
        let error = FramedReader::new(far).next().await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
    }
}
