//! The stored result of an operation. A retry with the same op id returns this result instead of
//! taking effect again.

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot, MemberResult};
use serde::{Deserialize, Serialize};

use crate::api::stored_reads::StoredReads;
use crate::api::transaction::{ActionResult, TransactionAction};
use crate::catalog::feature_level::FeatureLevel;
use crate::limits::RESULT_KEY_BYTES_MAX;
use crate::store::record::{self, RecordError};

/// The result of an operation, retained under its op id to answer retries. It is stored in a
/// [`LogEntryOps`](super::LogEntryOps), together with the other operations of its log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpIdRecord {
    /// The dot that was assigned to the write.
    pub dot: Dot,
    /// The causal context that the client can pass with its next write.
    pub context: CausalContext,
    /// The hash of the written key.
    pub key_hash: u64,
    /// The timestamp in the operation's op id: the time at which the zone issued that id.
    pub stamp_ms: u64,
    /// The result that a retry cannot reconstruct. Its encoding follows that of the other fields.
    #[serde(skip)]
    pub result: StoredResult,
    /// The first bytes of the key, by which an erasure finds a number or the members in `result`. Empty for
    /// other results, and below feature level `ERASURE`.
    #[serde(skip)]
    pub key_start: Bytes,
}

/// The fields by which a copy selects encoded records. Reading them allocates nothing, which matters because
/// every new group scans all op ids of every old group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpIdSummary {
    /// See [`OpIdRecord::dot`].
    pub dot: Dot,
    /// See [`OpIdRecord::key_hash`].
    pub key_hash: u64,
    /// Whether a result is stored.
    pub has_result: bool,
}

impl OpIdSummary {
    /// Reads the fields from an encoded [`OpIdRecord`].
    ///
    /// # Errors
    /// Fails if the record is truncated.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let ((dot, _context, key_hash, _stamp_ms), result): ((Dot, &[u8], u64, u64), _) =
            postcard::take_from_bytes(bytes).map_err(RecordError::body)?;
        Ok(Self {
            dot,
            key_hash,
            has_result: !result.is_empty(),
        })
    }
}

/// The part of an operation's response that depends on the state in which it was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StoredResult {
    /// The operation has no such result, or this group does not know it. Takes no bytes.
    #[default]
    None,
    /// The results of a change of members. The list is not empty.
    Members(Vec<MemberResult>),
    /// The new value of a counter, or the number of map fields that were added or removed. Requires
    /// feature level `STORED_RESULTS`.
    Number(i64),
    /// The reads of a transaction. Requires feature level `STORED_RESULTS`.
    Reads(StoredReads),
}

/// The first byte of a result that has a tag. The results of members have none: they begin with
/// their number, which is never 0.
const TAGGED: u8 = 0;
const NUMBER_TAG: u8 = 0;
const READS_TAG: u8 = 1;
/// Precedes the start of the key, which precedes the result.
const KEY_TAG: u8 = 2;

impl StoredResult {
    /// Returns whether there is a result.
    pub const fn is_some(&self) -> bool {
        !matches!(self, Self::None)
    }

    /// Returns the result of each action in the `branch` of a retried transaction, or no results if
    /// its reads are not stored.
    pub fn transaction_results(&self, branch: &[TransactionAction]) -> Vec<ActionResult> {
        match self {
            Self::Reads(reads) => reads.results(branch),
            Self::None | Self::Members(_) | Self::Number(_) => Vec::new(),
        }
    }

    fn append_to(&self, out: Vec<u8>) -> Vec<u8> {
        match self {
            Self::None => out,
            Self::Members(results) => record::append(out, results),
            Self::Number(number) => record::append(out, &(TAGGED, NUMBER_TAG, number)),
            Self::Reads(reads) => record::append(out, &(TAGGED, READS_TAG, reads)),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        match bytes {
            [] => Ok(Self::None),
            [TAGGED, NUMBER_TAG, body @ ..] => record::decode_body(body).map(Self::Number),
            [TAGGED, READS_TAG, body @ ..] => record::decode_body(body).map(Self::Reads),
            [TAGGED, ..] => Err(RecordError::body("an unknown kind of result")),
            _ => record::decode_body(bytes).map(Self::Members),
        }
    }
}

impl OpIdRecord {
    /// Encodes the record in postcard.
    pub fn encode(&self) -> Bytes {
        self.append_to(Vec::new()).into()
    }

    /// Returns the `key_start` for the `result` of a write to `key`, in a log at feature level `level`.
    pub(crate) fn start_of(key: &[u8], result: &StoredResult, level: FeatureLevel) -> Bytes {
        let is_unnamed = matches!(result, StoredResult::Members(_) | StoredResult::Number(_));
        if !is_unnamed || level < FeatureLevel::ERASURE {
            return Bytes::new();
        }
        Bytes::copy_from_slice(key.get(..RESULT_KEY_BYTES_MAX).unwrap_or(key))
    }

    /// Returns whether the result may be that of a key with `prefix`.
    pub(crate) fn may_have_result_of(&self, prefix: &[u8]) -> bool {
        let start = &self.key_start;
        match &self.result {
            StoredResult::None => false,
            StoredResult::Reads(reads) => reads.keys().any(|key| key.starts_with(prefix)),
            StoredResult::Members(_) | StoredResult::Number(_) => {
                let is_partial = [0, RESULT_KEY_BYTES_MAX].contains(&start.len());
                start.starts_with(prefix) || (is_partial && prefix.starts_with(start))
            }
        }
    }

    pub(super) fn append_to(&self, out: Vec<u8>) -> Vec<u8> {
        let mut out = record::append(out, self);
        if !self.key_start.is_empty() {
            out = record::append(out, &(TAGGED, KEY_TAG, &self.key_start));
        }
        self.result.append_to(out)
    }

    /// Decodes a record from postcard.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid encoding of the record.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let (mut decoded, mut rest): (Self, _) =
            postcard::take_from_bytes(bytes).map_err(RecordError::body)?;
        if let [TAGGED, KEY_TAG, body @ ..] = rest {
            (decoded.key_start, rest) =
                postcard::take_from_bytes(body).map_err(RecordError::body)?;
        }
        decoded.result = StoredResult::decode(rest)?;
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_have_fixed_bytes() {
        for (result, bytes) in [
            (StoredResult::None, &[][..]),
            (
                StoredResult::Members(vec![MemberResult::default()]),
                &[1, 0, 0, 0, 0],
            ),
            (StoredResult::Number(-2), &[0, 0, 3]),
            (StoredResult::Reads(StoredReads::default()), &[0, 1, 0]),
        ] {
            assert_eq!(result.append_to(Vec::new()), bytes);
            assert_eq!(StoredResult::decode(bytes), Ok(result));
        }
    }

    #[test]
    fn summary_agrees_with_its_record_unless_that_is_truncated() {
        let dot = Dot::new(meridian_causal::Incarnation::from_raw(1 << 50), 300);
        for result in [StoredResult::None, StoredResult::Number(0)] {
            let expected = OpIdSummary {
                dot,
                key_hash: u64::MAX,
                has_result: result.is_some(),
            };
            let record = OpIdRecord {
                dot,
                context: CausalContext::from_dot(dot),
                key_hash: u64::MAX,
                stamp_ms: 1 << 40,
                key_start: OpIdRecord::start_of(b"k", &result, FeatureLevel::ERASURE),
                result,
            };
            assert_eq!(OpIdSummary::decode(&record.encode()), Ok(expected));
            assert!(OpIdSummary::decode(&record.encode()[..20]).is_err());
            assert_eq!(OpIdRecord::decode(&record.encode()), Ok(record));
        }
    }

    #[test]
    fn result_is_attributed_to_a_prefix_unless_its_key_rules_that_out() {
        let has_result = |key: &str, level, prefix: &str| {
            let result = StoredResult::Number(1);
            let record = OpIdRecord {
                dot: Dot::new(meridian_causal::Incarnation::from_raw(1), 1),
                context: CausalContext::new(),
                key_hash: 0,
                stamp_ms: 0,
                key_start: OpIdRecord::start_of(key.as_bytes(), &result, level),
                result,
            };
            record.may_have_result_of(prefix.as_bytes())
        };
        let (level, long) = (FeatureLevel::ERASURE, "x".repeat(RESULT_KEY_BYTES_MAX + 9));

        assert!(has_result("acme/1", level, "acme/"));
        assert!(has_result(&long, level, &long));
        assert!(has_result("other/1", FeatureLevel::FLOOR, "acme/"));
        assert!(!has_result("other/1", level, "acme/"));
        assert!(!has_result("acme", level, "acme/"));
    }

    #[test]
    fn unknown_or_truncated_result_is_rejected() {
        for bytes in [&[0][..], &[0, 0], &[0, 2, 0], &[0, 0, 3, 3], &[1]] {
            assert!(StoredResult::decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
