//! Splits outgoing batches into frames that do not exceed the peer's size limit.
//!
//! A single oversized message would close the link and lose everything on it, including Raft
//! messages and responses that other requests are waiting for. An oversized response is therefore
//! replaced with an error for the requester. Any other oversized message is dropped, and its
//! protocol continues without it.

use meridian_proto::peer::v1::{Batch, PeerMessage};
use prost::Message as _;

use crate::convert::peer;
use crate::support::log_limiter::LogLimiter;

/// Bytes reserved for the frame that wraps a batch.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// Splits `batch` into batches that each fit within `limit`. Also returns the number of messages
/// that were dropped because they are too large on their own.
pub(super) fn split_batch(mut batch: Batch, limit: usize) -> (Vec<Batch>, usize) {
    let limit = limit.saturating_sub(FRAME_OVERHEAD_BYTES);
    if batch.encoded_len() <= limit {
        return (vec![batch], 0);
    }
    let mut batches = Vec::new();
    let mut dropped = 0;
    let published = std::mem::take(&mut batch.published);
    for message in std::mem::take(&mut batch.messages) {
        match fit_message(message, limit) {
            Some(message) => batches.push(Batch {
                messages: vec![message],
                ..batch.clone()
            }),
            None => dropped += 1,
        }
    }
    if !published.is_empty() {
        batches.push(Batch { published, ..batch });
    }
    (batches, dropped)
}

/// Logs that [`split_batch`] has dropped a message for `node`.
pub(super) fn log_oversized(limiter: &LogLimiter, node: &str, limit: usize) {
    if let Some(suppressed) = limiter.allow() {
        tracing::warn!(
            node,
            limit,
            suppressed,
            "dropped a message that exceeds the peer's size limit"
        );
    }
}

/// Returns `message` if it fits within `limit`. An oversized response is replaced with a smaller
/// one, usually an error for the requester. Returns `None` for any other oversized message.
fn fit_message(message: PeerMessage, limit: usize) -> Option<PeerMessage> {
    let bytes = message.encoded_len();
    if bytes <= limit {
        Some(message)
    } else {
        peer::shrink_response(message, bytes, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, OpId, Sibling, SiblingSet, VersionVector,
    };
    use meridian_core::Error;
    use meridian_core::api::message_relay::RelayedMessage;
    use meridian_core::api::peer_message::{PeerMessage as CoreMessage, RaftSnapshotMessage};
    use meridian_core::api::request::{ReadResult, Response};
    use meridian_core::api::transaction::{ActionResult, TransactionResult};
    use meridian_core::ids::{GroupId, NodeId, RequestId};
    use meridian_proto::peer::v1::Clocks;

    const LIMIT: usize = 10_000;

    fn page(bytes: usize) -> CoreMessage {
        CoreMessage::RaftSnapshot {
            group: GroupId::CONTROL,
            body: RaftSnapshotMessage::Page {
                snapshot: 1,
                after: Bytes::new(),
                records: [([], vec![0; bytes])].into_iter().collect(),
                is_packed: true,
                done: false,
            },
        }
    }

    fn forwarded_response(response: Response) -> CoreMessage {
        CoreMessage::ForwardResponse {
            id: RequestId(7),
            result: Box::new(Ok(response)),
        }
    }

    /// Returns a sibling set that makes a response exceed `LIMIT`.
    fn oversized_set() -> SiblingSet {
        let mut set = SiblingSet::new();
        for counter in 1..=4 {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::from_raw(1), counter),
                content: Content::Value(vec![0; LIMIT / 3].into()),
                written_at: Hlc(1),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        set
    }

    /// Returns the messages that the peer would receive, frame by frame, and the number of dropped
    /// messages.
    fn round_trip(messages: Vec<CoreMessage>) -> (Vec<Vec<CoreMessage>>, usize) {
        let original = Batch {
            published: Vec::new(),
            messages: messages.into_iter().map(peer::to_wire).collect(),
            wall_ms: u64::MAX,
            stamp_ms: u64::MAX,
            fitness: 1,
            bulk_delay_ms: 0,
            capped_zones: Vec::new(),
            disk_sync_us: None,
            padding: Bytes::new(),
            clocks: Some(Clocks {
                since_ms: u64::MAX,
                agreed_ms: u64::MAX,
                was_set: true,
            }),
        };
        let (batches, dropped) = split_batch(original, LIMIT);
        assert!(batches.iter().all(|batch| batch.fitness == 1));
        assert!(batches.iter().all(|batch| batch.encoded_len() < LIMIT));
        let decode = |batch: Batch| {
            let messages = batch.messages.into_iter();
            messages
                .map(|message| peer::from_wire(message).unwrap())
                .collect()
        };
        (batches.into_iter().map(decode).collect(), dropped)
    }

    #[test]
    fn small_messages_share_a_frame_and_oversized_ones_are_dropped() {
        let small = || page(LIMIT / 3);
        assert_eq!(
            round_trip(vec![small(), small()]),
            (vec![vec![small(), small()]], 0)
        );
        let all = vec![small(), page(LIMIT), small(), small()];
        let each = vec![vec![small()], vec![small()], vec![small()]];
        assert_eq!(round_trip(all), (each, 1));
    }

    #[test]
    fn oversized_relayed_response_becomes_an_error() {
        let relayed = CoreMessage::Relayed(RelayedMessage {
            from: NodeId(1),
            to: NodeId(2),
            can_relay_again: true,
            is_short_of_space: None,
            message: Box::new(forwarded_response(Response::Read(ReadResult::Key(
                oversized_set(),
            )))),
        });
        let (frames, dropped) = round_trip(vec![relayed]);
        let [CoreMessage::Relayed(RelayedMessage { message, .. })] = frames[0].as_slice() else {
            panic!("{frames:?}")
        };
        let is_error =
            matches!(&**message, CoreMessage::ForwardResponse { result, .. } if result.is_err());
        assert!(is_error && dropped == 0, "{message:?}");
    }

    #[test]
    fn oversized_response_becomes_an_error_for_the_requester() {
        let read = forwarded_response(Response::Read(ReadResult::Key(oversized_set())));
        let (frames, dropped) = round_trip(vec![read]);
        let [CoreMessage::ForwardResponse { id, result }] = frames[0].as_slice() else {
            panic!("{frames:?}")
        };
        assert_eq!((id.0, dropped), (7, 0));
        assert!(
            matches!(**result, Err(Error::TooLarge { .. })),
            "{result:?}"
        );
    }

    #[test]
    fn oversized_transaction_response_keeps_writes_and_omits_reads() {
        let full = TransactionResult {
            succeeded: true,
            results: vec![
                ActionResult::Read(oversized_set()),
                ActionResult::Written(None),
            ],
            parts: 1,
            zones: Vec::new(),
            op_id: OpId { stamp_ms: 1, id: 1 },
            repeated: false,
            degraded: false,
        };
        let trimmed = TransactionResult {
            results: vec![ActionResult::Written(None)],
            ..full.clone()
        };
        let full = forwarded_response(Response::Transacted(Box::new(full)));
        let trimmed = forwarded_response(Response::Transacted(Box::new(trimmed)));
        assert_eq!(round_trip(vec![full]), (vec![vec![trimmed]], 0));
    }
}
