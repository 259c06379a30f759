//! The map updates that a client can request. The shard turns an update into one replicated write
//! for each field that it changes, and one for a change of the map's expiry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A requested change to one map field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FieldChange {
    /// Sets the field to this value.
    Put(Bytes),
    /// Sets the field if it has no value. If it has one, the entire update is skipped.
    PutIfAbsent(Bytes),
    /// Deletes the field.
    Delete,
    /// Adds this amount to the field's integer value.
    Add(i64),
    /// Like `Put`, for a [derived](crate::Content::derived) value. Requires feature level 14.
    PutDerived(Bytes),
    /// Like `Put`, but also replaces the values that the field has lost. Requires feature level 14.
    Resolve(Bytes),
}

/// An atomic update of several fields of one map.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MapChange {
    /// The changes, with each field name occurring at most once.
    pub fields: Vec<(Bytes, FieldChange)>,
    /// Whether the write's TTL replaces the map's current TTL. If `false`, the TTL applies only
    /// when the write creates the map.
    pub renews: bool,
}

impl FieldChange {
    /// Returns the value to store, if the change is a put.
    pub const fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Put(value)
            | Self::PutIfAbsent(value)
            | Self::PutDerived(value)
            | Self::Resolve(value) => Some(value),
            Self::Delete | Self::Add(_) => None,
        }
    }
}

impl MapChange {
    /// Returns the name of the last field that the update increments. The response reports this
    /// field's new value.
    pub fn last_incremented(&self) -> Option<&Bytes> {
        let mut fields = self.fields.iter().rev();
        fields.find_map(|(name, change)| matches!(change, FieldChange::Add(_)).then_some(name))
    }

    /// Returns whether the update is conditional, because it sets some field only if that field is
    /// absent.
    pub fn is_conditional(&self) -> bool {
        let mut changes = self.fields.iter();
        changes.any(|(_, change)| matches!(change, FieldChange::PutIfAbsent(_)))
    }

    /// Returns whether the update only deletes fields, and leaves the TTL unchanged.
    pub fn is_delete_only(&self) -> bool {
        let mut changes = self.fields.iter();
        !self.renews && changes.all(|(_, change)| *change == FieldChange::Delete)
    }

    /// Returns whether the update changes only members of a set, a sorted set or a list. It may change none.
    pub fn has_only_members(&self) -> bool {
        self.fields
            .iter()
            .all(|(name, _)| name.starts_with(crate::MEMBER_PREFIX))
    }

    /// Returns the total size of the field names and values.
    pub fn size_bytes(&self) -> usize {
        let bytes = |(name, change): &(Bytes, FieldChange)| {
            name.len() + change.value().map_or(size_of::<i64>(), Bytes::len)
        };
        self.fields.iter().map(bytes).sum()
    }
}
