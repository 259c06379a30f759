//! Splits the most common kind of record into fields for compact encoding.
//!
//! A record is *simple* if it has one sibling, and that sibling's dot is the newest of its
//! incarnation in the key's causal context. Other records, such as conflicts and contexts with
//! gaps, are sent verbatim.
//!
//! Invariant: [`SimpleRecord::to_bytes`] returns the bytes that [`SimpleRecord::parse`] was given.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, Sibling, SiblingSet, TransactionTag,
    VersionVector,
};

use crate::store::keys::VersionKey;
use crate::store::record::RecordHeader;

/// The fields of a record that has exactly one sibling and a causal context without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SimpleRecord {
    pub(super) header: RecordHeader,
    pub(super) dot: Dot,
    /// The entries of the key's causal context for all incarnations except the one in `dot`, in
    /// ascending order.
    pub(super) other_incarnations: Vec<(Incarnation, u64)>,
    /// The version's write time, if it differs from the time of the log entry that last changed the
    /// record.
    pub(super) written_at: Option<Hlc>,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) op_id: Option<OpId>,
    pub(super) transaction: Option<TransactionTag>,
    pub(super) content: Content,
}

impl SimpleRecord {
    /// Splits a stored record into fields. Returns `None` unless it has exactly one sibling, which
    /// is a plain value or a tombstone, and a causal context without gaps.
    pub(super) fn parse(record: &Bytes) -> Option<Self> {
        let (header, set) = VersionKey::decode_record(&[], record).ok()?;
        let [sibling] = set.siblings() else {
            return None;
        };
        if !matches!(sibling.content, Content::Value(_) | Content::Tombstone) {
            return None;
        }
        let (dot, context) = (sibling.dot, set.context());
        let seen = context.vector();
        if !context.dots().is_empty() || seen.get(dot.incarnation) != dot.counter {
            return None;
        }
        let others = seen
            .iter()
            .filter(|(incarnation, _)| *incarnation != dot.incarnation);
        let simple = Self {
            header,
            dot,
            other_incarnations: others.collect(),
            written_at: Some(sibling.written_at).filter(|at| *at != header.hlc),
            expires_at_ms: sibling.expires_at_ms,
            op_id: sibling.op_id,
            transaction: sibling.transaction,
            content: sibling.content.clone(),
        };
        // Each record has exactly one encoding. If that ever changes, a record that does not
        // round-trip is sent verbatim.
        (simple.to_bytes() == *record).then_some(simple)
    }

    /// Encodes the fields as a stored record.
    ///
    /// The dot's counter must not be 0, and `other_incarnations` must contain neither the dot's
    /// incarnation nor a zero counter. The page decoder checks these conditions.
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut others = VersionVector::new();
        for (incarnation, counter) in &self.other_incarnations {
            others.advance(*incarnation, *counter);
        }
        let mut seen = VersionVector::new();
        seen.advance(self.dot.incarnation, self.dot.counter);
        let sibling = Sibling {
            dot: self.dot,
            content: self.content.clone(),
            written_at: self.written_at.unwrap_or(self.header.hlc),
            expires_at_ms: self.expires_at_ms,
            op_id: self.op_id,
            transaction: self.transaction,
            ttl_change: None,
        };
        let mut set = SiblingSet::new();
        set.apply(sibling, &CausalContext::from_vector(others), &seen);
        VersionKey::encode_record(self.header, &set)
    }
}
