//! Size limits of responses. The same rules apply to all responses, and the code that builds a
//! message enforces them.
//!
//! * A message that collects many items is full at [`PAGE_BYTES_MAX`]. Its first item always fits.
//! * A response that is larger than the caller accepts is replaced with an error for that call
//!   only. A caller that accepts larger messages than the clients of the first release states its
//!   limit in the call's metadata.

use bytes::Bytes;
use meridian_core::error::EffectStatus;
use meridian_proto::MESSAGE_BYTES_MAX_KEY;
use meridian_proto::kv::v1 as kv;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use crate::api_error::ApiError;
use crate::limits::{PAGE_BYTES_MAX, RESPONSE_BYTES_DEFAULT, RESPONSE_BYTES_MAX};

/// Protobuf overhead of one item: its field number and its length.
const ITEM_OVERHEAD_BYTES: usize = 8;

/// Space that a message on a response stream needs in addition to its results: the identity of the
/// serving node and a timestamp.
pub(super) const ENVELOPE_BYTES: usize = 1 << 10;

/// Space reserved for one error in a batch response.
const ERROR_BYTES: usize = 512;

/// Lower bound for a caller's size limit, so that errors always fit.
const RESPONSE_BYTES_MIN: usize = 64 << 10;

/// Returns the size in bytes of the largest message that the caller accepts.
pub(super) fn from_header(metadata: &MetadataMap) -> usize {
    let header = metadata.get(MESSAGE_BYTES_MAX_KEY);
    let header = header.and_then(|value| value.to_str().ok()?.parse().ok());
    header
        .unwrap_or(RESPONSE_BYTES_DEFAULT)
        .clamp(RESPONSE_BYTES_MIN, RESPONSE_BYTES_MAX)
}

/// The space that remains in a message while it is filled with items.
#[derive(Debug)]
pub(super) struct PageBudget {
    remaining: usize,
    is_empty: bool,
}

impl PageBudget {
    /// Creates the budget for a caller that accepts `limit` bytes. `overhead` bytes are reserved
    /// for the message's other fields.
    pub(super) fn new(limit: usize, overhead: usize) -> Self {
        Self {
            remaining: limit.min(PAGE_BYTES_MAX).saturating_sub(overhead),
            is_empty: true,
        }
    }

    /// Reserves space for an item of size `bytes`, and returns whether it fits. The first item
    /// always fits.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        let remaining = self
            .remaining
            .checked_sub(bytes.saturating_add(ITEM_OVERHEAD_BYTES));
        let fits = self.is_empty || remaining.is_some();
        if fits {
            self.remaining = remaining.unwrap_or(0);
            self.is_empty = false;
        }
        fits
    }
}

/// The space that remains for values in a batch read's response. Every key has enough space
/// reserved for an error.
#[derive(Debug)]
pub(super) struct BatchBudget {
    remaining: usize,
    limit: usize,
}

impl BatchBudget {
    /// Creates the budget from the caller's `limit`, minus the space that each key needs even if
    /// its read fails.
    pub(super) fn new(limit: usize, keys: &[Bytes]) -> Self {
        let reserved = keys
            .iter()
            .map(|key| key.len() + ERROR_BYTES)
            .sum::<usize>();
        Self {
            remaining: limit.saturating_sub(reserved + ENVELOPE_BYTES),
            limit,
        }
    }

    /// Reserves space for the result of reading one key. If the result does not fit, returns an
    /// error for that key; the client can request it again in a smaller batch.
    pub(super) fn try_add(&mut self, read: kv::GetResponse) -> Result<kv::GetResponse, ApiError> {
        let bytes = read.encoded_len();
        match self.remaining.checked_sub(bytes) {
            Some(remaining) => {
                self.remaining = remaining;
                Ok(read)
            }
            None => Err(ApiError::response_too_large(
                bytes,
                self.limit,
                EffectStatus::None,
            )),
        }
    }
}

/// Returns the response of a unary call, or an error if the response is larger than `limit`.
/// `effect` determines whether that error reports the call as applied.
pub(super) fn check_response<M: Message>(
    response: Result<M, ApiError>,
    limit: usize,
    effect: impl FnOnce(&M) -> EffectStatus,
) -> Result<Response<M>, Status> {
    let response = response.and_then(|response| {
        let bytes = response.encoded_len();
        if bytes <= limit {
            Ok(response)
        } else {
            Err(ApiError::response_too_large(
                bytes,
                limit,
                effect(&response),
            ))
        }
    });
    response
        .map(Response::new)
        .map_err(|error| error.to_status())
}

/// Reports that a call changed nothing. Read-only calls pass this function to `check_response`.
pub(super) const fn no_effect<M>(_: &M) -> EffectStatus {
    EffectStatus::None
}

/// Returns whether a completed transaction took effect, which it did if it wrote anything.
pub(super) fn transaction_effect(response: &kv::TransactResponse) -> EffectStatus {
    use kv::action_result::Result as ActionOutcome;
    let mut results = response.results.iter();
    if results.any(|one| matches!(one.result, Some(ActionOutcome::Write(_)))) {
        EffectStatus::Applied
    } else {
        EffectStatus::None
    }
}

/// Returns the result of one operation on the `Operate` stream, with its encoded size. A result
/// that is larger than `limit` is replaced with an error.
pub(super) fn check_outcome(outcome: kv::Outcome, limit: usize) -> (kv::Outcome, usize) {
    use kv::outcome::Outcome;
    let bytes = outcome.encoded_len();
    if bytes <= limit {
        return (outcome, bytes);
    }
    let (effect, op_id) = match &outcome.outcome {
        Some(Outcome::Write(write)) => {
            let receipt = write.receipt.as_ref();
            (
                EffectStatus::Applied,
                receipt.and_then(|receipt| receipt.op_id.clone()),
            )
        }
        Some(Outcome::Transact(done)) => (transaction_effect(done), done.op_id.clone()),
        Some(Outcome::Get(_) | Outcome::Scan(_) | Outcome::Validate(_) | Outcome::Error(_))
        | None => (EffectStatus::None, None),
    };
    let error = kv::Error {
        op_id,
        ..ApiError::response_too_large(bytes, limit, effect).into_wire()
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

    fn limit_for(header: &str) -> usize {
        let mut metadata = MetadataMap::new();
        metadata.insert(MESSAGE_BYTES_MAX_KEY, header.parse().unwrap());
        from_header(&metadata)
    }

    #[test]
    fn size_limit_follows_the_header_within_bounds() {
        assert_eq!(from_header(&MetadataMap::new()), RESPONSE_BYTES_DEFAULT);
        assert_eq!(limit_for("5000000"), 5_000_000);
        assert_eq!(limit_for("1"), RESPONSE_BYTES_MIN);
        assert_eq!(limit_for("99999999999"), RESPONSE_BYTES_MAX);
        assert_eq!(limit_for("much"), RESPONSE_BYTES_DEFAULT);
    }

    #[test]
    fn page_stops_at_its_limit_but_accepts_a_first_item_of_any_size() {
        for limit in [PAGE_BYTES_MAX, RESPONSE_BYTES_MAX, 100_000] {
            let half = limit.min(PAGE_BYTES_MAX) / 2;
            let mut page = PageBudget::new(limit, 100);
            assert!(page.try_add(half) && !page.try_add(half) && page.try_add(1));
        }
        let mut page = PageBudget::new(PAGE_BYTES_MAX, 0);
        assert!(page.try_add(2 * PAGE_BYTES_MAX) && !page.try_add(0));
    }

    fn get_response(bytes: usize) -> kv::GetResponse {
        kv::GetResponse {
            context: vec![0; bytes].into(),
            ..kv::GetResponse::default()
        }
    }

    fn transact_outcome(writes: bool) -> kv::Outcome {
        use kv::action_result::Result as ActionOutcome;
        let mut results = vec![ActionOutcome::Get(get_response(1000))];
        if writes {
            results.push(ActionOutcome::Write(kv::Receipt::default()));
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
    fn only_the_read_that_does_not_fit_in_a_batch_fails() {
        let keys = ["a", "b", "c"].map(Bytes::from);
        let mut budget = BatchBudget::new(100_000, &keys);
        let read = [60_000, 60_000, 1000].map(|bytes| budget.try_add(get_response(bytes)).is_ok());
        assert_eq!(read, [true, false, true]);
    }

    #[test]
    fn oversized_response_becomes_an_error_with_the_correct_effect() {
        let fits = check_outcome(transact_outcome(true), 10_000).0;
        assert_eq!(fits, transact_outcome(true));
        for (writes, effect) in [(true, kv::Effect::Applied), (false, kv::Effect::None)] {
            let (response, bytes) = check_outcome(transact_outcome(writes), 500);
            assert_eq!((response.id, response.encoded_len()), (7, bytes));
            let Some(kv::outcome::Outcome::Error(error)) = response.outcome else {
                panic!("{response:?}");
            };
            assert_eq!(
                (error.reason.as_str(), error.effect()),
                ("ANSWER_TOO_LARGE", effect)
            );
            assert!(error.op_id.is_some() && !error.retryable);
        }
        let status = super::check_response(Ok(get_response(1000)), 500, no_effect).unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(super::check_response(Ok(get_response(1000)), 2000, no_effect).is_ok());
    }
}
