//! Linearizable gets that the driver passes to a core in batches, and that share one read of each shard's leader.

use bytes::Bytes;
use meridian_causal::SiblingSet;

use crate::api::field_selection::FieldSelection;
use crate::api::request::{Query, Read, ReadLevel, ReadResult};

/// The read of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct RoundGet {
    /// The key.
    pub key: Bytes,
    /// What is read of it.
    pub part: KeyPart,
}

/// The part of a key that a [`RoundGet`] reads.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyPart {
    /// Everything, as in [`Query::Get`].
    Whole,
    /// No long value and no field, as in [`Query::Metadata`].
    Metadata,
    /// No sibling. An unchanged stamp does not show that the key has not expired.
    Stamp,
    /// At least the selected fields, as in [`Query::Fields`].
    Selected(FieldSelection),
    /// The fields with these sorted and distinct names. Nothing else of the result is meaningful, not even its context or
    /// whether the map exists.
    OnlyFields(Vec<Bytes>),
}

/// The state of a key at an instant between the arrival of its get and the response.
#[derive(Clone, Debug, PartialEq)]
pub struct RoundValue {
    /// The siblings. None of them is about to expire.
    pub set: SiblingSet,
    /// The log index of the key's last change, if it has a record.
    pub stamp: Option<u64>,
    /// The leader's applied index at that instant.
    pub index: u64,
}

impl RoundGet {
    /// Returns the number of records that the get reads, apart from those of a small map.
    pub(crate) fn lookups(&self) -> u64 {
        match &self.part {
            KeyPart::Whole | KeyPart::Metadata | KeyPart::Stamp => 1,
            KeyPart::Selected(selection) => selection.lookups().saturating_add(1),
            KeyPart::OnlyFields(names) => names.len() as u64 + 1,
        }
    }

    /// Returns the get that can replace `read`, if there is one.
    pub fn of(read: &Read) -> Option<Self> {
        let part = if let Query::Get { .. } | Query::StampedGet { .. } = read.query {
            KeyPart::Whole
        } else if let Query::Metadata { .. } = read.query {
            KeyPart::Metadata
        } else if let Query::Fields {
            selection: selection @ FieldSelection::Named(_),
            ..
        } = &read.query
        {
            KeyPart::Selected(selection.clone())
        } else {
            return None;
        };

        let is_plain = read.level == ReadLevel::Linearizable && read.session.is_none();
        let key = read.query.single_key()?.clone();
        (is_plain && read.query.is_small()).then_some(Self { key, part })
    }
}

impl RoundValue {
    /// Returns the result of `query`, for which [`RoundGet::of`] has returned this value's get.
    pub fn into_result(self, query: &Query) -> ReadResult {
        if let Query::StampedGet { .. }
        | Query::Metadata { .. }
        | Query::Fields {
            is_stamped: true, ..
        } = query
        {
            ReadResult::StampedKey {
                set: self.set,
                stamp: self.stamp,
                unchanged_through: self.index,
            }
        } else {
            ReadResult::Key(self.set)
        }
    }
}
