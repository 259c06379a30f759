//! Applies log entries to a key whose large value is damaged on this replica.
//!
//! Most operations depend on the dots, times and lengths of a key's siblings, and on which of their
//! values are equal. The storage engine provides these without the value: it returns a *stand-in*,
//! a placeholder of the same length ([`PartialRecord`]). So this replica computes the same result
//! as the intact ones, and replacing the sibling repairs the key.
//!
//! Invariants:
//! * a stand-in is never stored, sent or returned: an operation that needs the content fails with
//!   `CORRUPTION` instead ([`needs_value`]), and a damaged sibling that survives a write stays
//!   damaged;
//! * two values count as equal if one is damaged and both have the same length and checksum;
//! * a damaged value is not a number, because numbers are too short to be stored in value files.

use bytes::Bytes;
use meridian_causal::{Content, Dot, SiblingSet};
use meridian_storage::{DamagedValue, PartialRecord};

use crate::api::write::WriteIntent;
use crate::error::Error;
use crate::log::value_locator::subslice_range;
use crate::store::keys::{self, VersionKey};

/// Returns whether a write needs the content of the existing value, because it compares or copies
/// that value.
pub(crate) fn needs_value(intent: &WriteIntent, content: &Content) -> bool {
    matches!(intent, WriteIntent::IfValue(_)) || *content == Content::SetExpiry
}

/// The siblings of one key whose value is unreadable on this replica, and which hold a placeholder
/// (a stand-in) instead.
#[derive(Debug, Default)]
pub(in crate::shard) struct DamagedValues(Vec<(Dot, DamagedValue)>);

impl DamagedValues {
    /// Decodes a key's stored record into its sibling set and the list of siblings whose value is
    /// damaged.
    pub(in crate::shard) fn decode(
        store_key: &[u8],
        record: &PartialRecord,
    ) -> Result<(SiblingSet, Self), Error> {
        let (_, mut set) = VersionKey::decode_record(store_key, &record.bytes)?;
        let mut damaged = Self::default();
        for value in &record.damaged {
            let is_at_range =
                |candidate: &Bytes| subslice_range(&record.bytes, candidate) == Some(value.range());
            let (dot, _) = values(&set)
                .find(|(_, candidate)| is_at_range(candidate))
                .ok_or_else(|| {
                    keys::corruption_error(
                        store_key,
                        "the byte range that is marked as damaged does not match any value in the record",
                    )
                })?;
            damaged.0.push((dot, value.clone()));
        }
        damaged.match_intact_siblings(&mut set);
        Ok((set, damaged))
    }

    pub(in crate::shard) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::shard) fn contains(&self, dot: Dot) -> bool {
        self.find_by_dot(dot).is_some()
    }

    fn find_by_dot(&self, dot: Dot) -> Option<&DamagedValue> {
        let found = self.0.iter().find(|(damaged, _)| *damaged == dot);
        found.map(|(_, value)| value)
    }

    /// Makes the placeholder of each damaged value compare equal to an intact sibling with the same
    /// length and checksum. Call this after a sibling is added.
    pub(in crate::shard) fn match_intact_siblings(&self, set: &mut SiblingSet) {
        for (dot, damaged) in &self.0 {
            let equal = values(set)
                .find(|(dot, value)| self.find_by_dot(*dot).is_none() && damaged.matches(value));
            if let Some(equal) = equal.map(|(_, value)| value.clone()) {
                set.replace_value(*dot, equal);
            }
        }
    }

    /// Makes the placeholder of a damaged value compare equal to the value of a derived write, if the length and the
    /// checksum agree. Every replica must find that such a write is a resolution.
    pub(in crate::shard) fn match_derived(&self, set: &mut SiblingSet, written: &Content) {
        let value = written.value().filter(|_| written.is_derived());
        for (dot, damaged) in &self.0 {
            if let Some(equal) = value.filter(|value| damaged.matches(value)) {
                set.replace_value(*dot, equal.clone());
            }
        }
    }

    /// Repairs the damaged siblings in `set` that `intact`, another zone's sibling set of the same
    /// key, also holds.
    pub(in crate::shard) fn repair(&mut self, set: &mut SiblingSet, intact: &SiblingSet) {
        self.0.retain(|(dot, _)| {
            let original = values(intact).find(|(other, _)| other == dot);
            original
                .map(|(_, value)| set.replace_value(*dot, value.clone()))
                .is_none()
        });
        self.match_intact_siblings(set);
    }

    /// Marks the byte ranges of the values that are still damaged in a key's newly encoded record,
    /// so that their placeholders are not stored as data.
    pub(in crate::shard) fn mark_damaged_ranges(
        &self,
        store_key: &[u8],
        bytes: Bytes,
    ) -> Result<PartialRecord, Error> {
        if self.is_empty() {
            return Ok(PartialRecord::intact(bytes));
        }
        let (_, set) = VersionKey::decode_record(store_key, &bytes)?;
        let mut damaged = Vec::new();
        for (old, value) in
            values(&set).filter_map(|(dot, value)| Some((self.find_by_dot(dot)?, value)))
        {
            let range =
                subslice_range(&bytes, value).filter(|range| range.len() == old.range().len());
            let range = range.ok_or_else(|| {
                keys::corruption_error(
                    store_key,
                    "cannot update a record that has a damaged value: the update must keep that value, but removes it or changes its \
                     size",
                )
            })?;
            damaged.push(old.moved_to(range.start));
        }
        Ok(PartialRecord { bytes, damaged })
    }
}

/// Returns the dot and the value of each sibling that has a value.
fn values(set: &SiblingSet) -> impl Iterator<Item = (Dot, &Bytes)> {
    let siblings = set.siblings().iter();
    siblings.filter_map(|sibling| Some((sibling.dot, sibling.content.value()?)))
}
