//! Splits outgoing batches into frames that do not exceed the peer's size limit.
//!
//! A single oversized message would close the link and lose everything on it, including Raft
//! messages and responses that other requests are waiting for. An oversized response is therefore
//! replaced with an error for the requester. Any other oversized message is dropped, and its
//! protocol continues without it.

use meridian_proto::peer::v1::{Batch, PeerMessage};
use prost::Message as _;

use crate::convert::peer;

/// Bytes reserved for the frame that wraps a batch.
const FRAME_BYTES: usize = 64;

/// Splits `batch` into batches that each fit within `limit`. Also returns the number of messages
/// that were dropped because they are too large on their own.
pub(super) fn batches(mut whole: Batch, limit: usize) -> (Vec<Batch>, usize) {
    let limit = limit.saturating_sub(FRAME_BYTES);
    if whole.encoded_len() <= limit {
        return (vec![whole], 0);
    }
    let mut batches = Vec::new();
    let mut left_out = 0;
    let published = std::mem::take(&mut whole.published);
    for message in std::mem::take(&mut whole.messages) {
        match fitting(message, limit) {
            Some(message) => batches.push(Batch {
                messages: vec![message],
                ..whole.clone()
            }),
            None => left_out += 1,
        }
    }
    if !published.is_empty() {
        batches.push(Batch { published, ..whole });
    }
    (batches, left_out)
}

/// Returns `message` if it fits within `limit`, a substitute if it is an oversized response, and
/// otherwise `None`.
fn fitting(message: PeerMessage, limit: usize) -> Option<PeerMessage> {
    let bytes = message.encoded_len();
    if bytes <= limit {
        Some(message)
    } else {
        peer::without_answer(message, bytes, limit)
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
    use meridian_core::api::detour::Detour;
    use meridian_core::api::message::{PeerMessage as Said, RaftSnapshot};
    use meridian_core::api::request::{Answer, Response};
    use meridian_core::api::transaction::{ActionResult, Transacted};
    use meridian_core::ids::{GroupId, NodeId, RequestId};
    use meridian_proto::peer::v1::Clocks;

    const LIMIT: usize = 10_000;

    fn page(bytes: usize) -> Said {
        Said::RaftSnapshot {
            group: GroupId::CONTROL,
            body: RaftSnapshot::Page {
                snapshot: 1,
                after: Bytes::new(),
                records: vec![(Bytes::new(), vec![0; bytes].into())],
                done: false,
            },
        }
    }

    fn answer(response: Response) -> Said {
        Said::Forwarded {
            id: RequestId(7),
            result: Box::new(Ok(response)),
        }
    }

    /// Returns a sibling set that makes a response exceed `LIMIT`.
    fn large() -> SiblingSet {
        let mut set = SiblingSet::new();
        for counter in 1..=4 {
            let sibling = Sibling {
                dot: Dot::new(Incarnation::from_raw(1), counter),
                content: Content::Value(vec![0; LIMIT / 3].into()),
                written_at: Hlc(1),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        set
    }

    /// Returns the messages that the peer would receive, frame by frame, and the number of dropped
    /// messages.
    fn arrives(messages: Vec<Said>) -> (Vec<Vec<Said>>, usize) {
        let whole = Batch {
            published: Vec::new(),
            messages: messages.into_iter().map(peer::to_wire).collect(),
            wall_ms: u64::MAX,
            stamp_ms: u64::MAX,
            fitness: 1,
            clocks: Some(Clocks {
                since_ms: u64::MAX,
                agreed_ms: u64::MAX,
                was_set: true,
            }),
        };
        let (batches, left_out) = batches(whole, LIMIT);
        assert!(batches.iter().all(|batch| batch.fitness == 1));
        assert!(batches.iter().all(|batch| batch.encoded_len() < LIMIT));
        let read = |batch: Batch| {
            let messages = batch.messages.into_iter();
            messages.map(|one| peer::from_wire(one).unwrap()).collect()
        };
        (batches.into_iter().map(read).collect(), left_out)
    }

    #[test]
    fn what_fits_together_goes_together_and_what_fits_nowhere_is_left_out() {
        let small = || page(LIMIT / 3);
        assert_eq!(
            arrives(vec![small(), small()]),
            (vec![vec![small(), small()]], 0)
        );
        let all = vec![small(), page(LIMIT), small(), small()];
        let each = vec![vec![small()], vec![small()], vec![small()]];
        assert_eq!(arrives(all), (each, 1));
    }

    #[test]
    fn an_answer_that_is_too_large_is_an_error_too_if_it_takes_a_detour() {
        let detour = Said::Detour(Detour {
            from: NodeId(1),
            to: NodeId(2),
            again: true,
            message: Box::new(answer(Response::Read(Answer::Key(large())))),
        });
        let (frames, left_out) = arrives(vec![detour]);
        let [Said::Detour(Detour { message, .. })] = frames[0].as_slice() else {
            panic!("{frames:?}")
        };
        let is_refused = matches!(&**message, Said::Forwarded { result, .. } if result.is_err());
        assert!(is_refused && left_out == 0, "{message:?}");
    }

    #[test]
    fn an_answer_that_is_too_large_is_an_error_for_whoever_asked() {
        let read = answer(Response::Read(Answer::Key(large())));
        let (frames, left_out) = arrives(vec![read]);
        let [Said::Forwarded { id, result }] = frames[0].as_slice() else {
            panic!("{frames:?}")
        };
        assert_eq!((id.0, left_out), (7, 0));
        assert!(
            matches!(**result, Err(Error::TooLarge { .. })),
            "{result:?}"
        );
    }

    #[test]
    fn a_transaction_keeps_what_it_wrote_without_what_it_read() {
        let done = Transacted {
            succeeded: true,
            results: vec![ActionResult::Got(large()), ActionResult::Written(None)],
            parts: 1,
            zones: Vec::new(),
            op_id: OpId { stamp_ms: 1, id: 1 },
            repeated: false,
            degraded: false,
        };
        let told = Transacted {
            results: vec![ActionResult::Written(None)],
            ..done.clone()
        };
        let done = answer(Response::Transacted(Box::new(done)));
        let told = answer(Response::Transacted(Box::new(told)));
        assert_eq!(arrives(vec![done]), (vec![vec![told]], 0));
    }
}
