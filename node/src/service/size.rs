//! Size limits of responses. The same rules apply to all responses, and the code that builds a
//! message enforces them.
//!
//! * A message that collects many items is full at [`PAGE_BYTES_MAX`]. Its first item always fits.
//! * A response that is larger than the caller accepts is replaced with an error for that call
//!   only. A caller that accepts larger messages than the clients of the first release states its
//!   limit in the call's metadata.

use bytes::Bytes;
use meridian_core::error::EffectOf;
use meridian_proto::MESSAGE_BYTES_MAX_KEY;
use meridian_proto::kv::v1 as kv;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::convert::Failure;
use crate::limits::{ANSWER_BYTES_MAX, ANSWER_BYTES_UNSAID, PAGE_BYTES_MAX};

/// Protobuf overhead of one item: its field number and its length.
const PART_BYTES: usize = 8;

/// Space that a stream message needs in addition to its outcomes: the serving node and a timestamp.
pub(super) const ENVELOPE_BYTES: usize = 1 << 10;

/// Space reserved for one error in a batch response.
const ERROR_BYTES: usize = 512;

/// Lower bound for a caller's size limit, so that errors always fit.
const ANSWER_BYTES_MIN: usize = 64 << 10;

/// Returns the size in bytes of the largest message that the caller accepts.
pub(super) fn of_call(metadata: &MetadataMap) -> usize {
    let said = metadata.get(MESSAGE_BYTES_MAX_KEY);
    let said = said.and_then(|value| value.to_str().ok()?.parse().ok());
    said.unwrap_or(ANSWER_BYTES_UNSAID)
        .clamp(ANSWER_BYTES_MIN, ANSWER_BYTES_MAX)
}

/// The space that remains in a message while it is filled with items.
#[derive(Debug)]
pub(super) struct Page {
    left: usize,
    is_empty: bool,
}

impl Page {
    /// Creates the budget for a caller that accepts `limit` bytes. `overhead` bytes are reserved
    /// for the message's other fields.
    pub(super) fn new(limit: usize, beside: usize) -> Self {
        Self {
            left: limit.min(PAGE_BYTES_MAX).saturating_sub(beside),
            is_empty: true,
        }
    }

    /// Reserves space for an item of size `bytes`, and returns whether it fits. The first item
    /// always fits.
    pub(super) fn takes(&mut self, bytes: usize) -> bool {
        let left = self.left.checked_sub(bytes.saturating_add(PART_BYTES));
        let fits = self.is_empty || left.is_some();
        if fits {
            self.left = left.unwrap_or(0);
            self.is_empty = false;
        }
        fits
    }
}

/// The space that remains for values in a batch read's response. Every key has enough space
/// reserved for an error.
#[derive(Debug)]
pub(super) struct Room {
    left: usize,
    limit: usize,
}

impl Room {
    /// Creates the budget from the caller's `limit`, minus the space that each key needs even if
    /// its read fails.
    pub(super) fn new(limit: usize, keys: &[Bytes]) -> Self {
        let told = keys
            .iter()
            .map(|key| key.len() + ERROR_BYTES)
            .sum::<usize>();
        Self {
            left: limit.saturating_sub(told + ENVELOPE_BYTES),
            limit,
        }
    }

    /// Reserves space for the result of reading one key. If the result does not fit, returns an
    /// error for that key; the client can request it again in a smaller batch.
    pub(super) fn take(&mut self, read: kv::GetResponse) -> Result<kv::GetResponse, Failure> {
        let bytes = read.encoded_len();
        match self.left.checked_sub(bytes) {
            Some(left) => {
                self.left = left;
                Ok(read)
            }
            None => Err(Failure::answer_too_large(bytes, self.limit, EffectOf::None)),
        }
    }
}

/// Returns the response of a unary call, or an error if the response is larger than `limit`.
/// `effect` determines whether that error reports the call as applied.
pub(super) fn answer<M: Message>(
    answer: Result<M, Failure>,
    limit: usize,
    effect: impl FnOnce(&M) -> EffectOf,
) -> Result<Response<M>, Status> {
    let answer = answer.and_then(|answer| {
        let bytes = answer.encoded_len();
        if bytes <= limit {
            Ok(answer)
        } else {
            Err(Failure::answer_too_large(bytes, limit, effect(&answer)))
        }
    });
    answer
        .map(Response::new)
        .map_err(|failure| failure.to_status())
}

/// Returns the effect of a read-only call, for use with `check_response`.
pub(super) const fn none<M>(_: &M) -> EffectOf {
    EffectOf::None
}

/// Returns the effect of a completed transaction, which counts as applied if it wrote anything.
pub(super) fn of_transaction(done: &kv::TransactResponse) -> EffectOf {
    use kv::action_result::Result as Done;
    let mut results = done.results.iter();
    if results.any(|one| matches!(one.result, Some(Done::Write(_)))) {
        EffectOf::Applied
    } else {
        EffectOf::None
    }
}

/// Returns a stream outcome with its encoded size. An outcome that is larger than `limit` is
/// replaced with an error.
pub(super) fn outcome(outcome: kv::Outcome, limit: usize) -> (kv::Outcome, usize) {
    use kv::outcome::Outcome;
    let bytes = outcome.encoded_len();
    if bytes <= limit {
        return (outcome, bytes);
    }
    let (effect, op_id) = match &outcome.outcome {
        Some(Outcome::Write(write)) => {
            let receipt = write.receipt.as_ref();
            (
                EffectOf::Applied,
                receipt.and_then(|receipt| receipt.op_id.clone()),
            )
        }
        Some(Outcome::Transact(done)) => (of_transaction(done), done.op_id.clone()),
        Some(Outcome::Get(_) | Outcome::Scan(_) | Outcome::Validate(_) | Outcome::Error(_))
        | None => (EffectOf::None, None),
    };
    let error = kv::Error {
        op_id,
        ..Failure::answer_too_large(bytes, limit, effect).into_wire()
    };
    let outcome = kv::Outcome {
        id: outcome.id,
        outcome: Some(Outcome::Error(error)),
    };
    let bytes = outcome.encoded_len();
    (outcome, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(said: &str) -> usize {
        let mut metadata = MetadataMap::new();
        metadata.insert(MESSAGE_BYTES_MAX_KEY, said.parse().unwrap());
        of_call(&metadata)
    }

    #[test]
    fn a_caller_takes_what_it_says_within_bounds() {
        assert_eq!(of_call(&MetadataMap::new()), ANSWER_BYTES_UNSAID);
        assert_eq!(limit("5000000"), 5_000_000);
        assert_eq!(limit("1"), ANSWER_BYTES_MIN);
        assert_eq!(limit("99999999999"), ANSWER_BYTES_MAX);
        assert_eq!(limit("much"), ANSWER_BYTES_UNSAID);
    }

    #[test]
    fn a_page_ends_at_its_limit_and_takes_one_part_of_any_size() {
        for limit in [PAGE_BYTES_MAX, ANSWER_BYTES_MAX, 100_000] {
            let half = limit.min(PAGE_BYTES_MAX) / 2;
            let mut page = Page::new(limit, 100);
            assert!(page.takes(half) && !page.takes(half) && page.takes(1));
        }
        let mut page = Page::new(PAGE_BYTES_MAX, 0);
        assert!(page.takes(2 * PAGE_BYTES_MAX) && !page.takes(0));
    }

    fn got(bytes: usize) -> kv::GetResponse {
        kv::GetResponse {
            context: vec![0; bytes].into(),
            ..kv::GetResponse::default()
        }
    }

    fn done(writes: bool) -> kv::Outcome {
        use kv::action_result::Result as Done;
        let mut results = vec![Done::Get(got(1000))];
        if writes {
            results.push(Done::Write(kv::Receipt::default()));
        }
        let results = results.into_iter().map(|result| kv::ActionResult {
            result: Some(result),
            ..kv::ActionResult::default()
        });
        let done = kv::TransactResponse {
            results: results.collect(),
            op_id: Some(kv::OpId::default()),
            ..kv::TransactResponse::default()
        };
        kv::Outcome {
            id: 7,
            outcome: Some(kv::outcome::Outcome::Transact(done)),
        }
    }

    #[test]
    fn what_has_no_room_in_a_batch_fails_alone() {
        let keys = ["a", "b", "c"].map(Bytes::from);
        let mut room = Room::new(100_000, &keys);
        let read = [60_000, 60_000, 1000].map(|bytes| room.take(got(bytes)).is_ok());
        assert_eq!(read, [true, false, true]);
    }

    #[test]
    fn an_answer_that_is_too_large_becomes_an_error_that_knows_the_effect() {
        let fits = outcome(done(true), 10_000).0;
        assert_eq!(fits, done(true));
        for (writes, effect) in [(true, kv::Effect::Applied), (false, kv::Effect::None)] {
            let (answer, bytes) = outcome(done(writes), 500);
            assert_eq!((answer.id, answer.encoded_len()), (7, bytes));
            let Some(kv::outcome::Outcome::Error(error)) = answer.outcome else {
                panic!("{answer:?}");
            };
            assert_eq!(
                (error.reason.as_str(), error.effect()),
                ("ANSWER_TOO_LARGE", effect)
            );
            assert!(error.op_id.is_some() && !error.retryable);
        }
        let refused = super::answer(Ok(got(1000)), 500, none).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert!(super::answer(Ok(got(1000)), 2000, none).is_ok());
    }
}
