//! Siblings and their content: the record that one write leaves on a key.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Dot, Hlc, Map, MapChange, NEVER_MS, OpId, Tally};

/// The content of a write, as requested by a client, replicated in an effect or stored in a
/// sibling.
///
/// Live stored variants sort before deleted and expired ones, so that the expired record wins when
/// two records of the same dot are merged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// A plain value.
    Value(Bytes),
    /// A delete, or a value that has expired.
    Tombstone,
    /// A counter, which every zone can increment.
    Count(Box<Tally>),
    /// A counter that has expired.
    CountEnded(Box<Tally>),
    /// A value that replaced counters, with the reset record of the increments that it has seen.
    ValueOver(Bytes, Box<Tally>),
    /// A tombstone that replaced counters, with the reset record of the increments that it has
    /// seen.
    TombstoneOver(Box<Tally>),
    /// A request to add this amount to the existing integer. Never stored in a set.
    Add(i64),
    /// Like `Add`, but also replaces the counter's TTL with that of this write.
    AddAndExpire(i64),
    /// A request to keep the existing content and change its TTL. Never stored in a set.
    Same,
    /// An effect that removes the siblings it replaces and adds none. Never stored in a set.
    Nothing,
    /// A request to change fields of a map. Never stored in a set.
    Fields(Box<MapChange>),
    /// A map that was assembled from the key's subkeys for a read. Never written to storage.
    Map(Arc<Map>),
}

impl Content {
    /// Returns the value, if the content has one of its own. A counter does not, because its value
    /// depends on its siblings ([`crate::Version::value`]).
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Map(map) => Some(map.text()),
            Self::Value(value) | Self::ValueOver(value, _) => Some(value),
            Self::Tombstone
            | Self::Count(_)
            | Self::CountEnded(_)
            | Self::TombstoneOver(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::Same
            | Self::Fields(_)
            | Self::Nothing => None,
        }
    }

    /// Returns the map, if the content is one.
    pub fn map(&self) -> Option<&Map> {
        if let Self::Map(map) = self {
            Some(map)
        } else {
            None
        }
    }

    /// Returns the requested field changes, if the content is a map update.
    pub fn fields(&self) -> Option<&MapChange> {
        if let Self::Fields(change) = self {
            Some(change)
        } else {
            None
        }
    }

    /// Returns whether the write increments a counter or a map field, and would therefore count
    /// twice if applied twice.
    pub fn adds(&self) -> bool {
        self.added().is_some() || self.fields().and_then(MapChange::added_to).is_some()
    }

    /// Returns whether the write only deletes: the key, or fields of a map.
    pub fn only_deletes(&self) -> bool {
        *self == Self::Tombstone || self.fields().is_some_and(MapChange::only_deletes)
    }

    /// Returns the variant's rank in the sort order. Live stored variants come first.
    const fn kind(&self) -> u8 {
        match self {
            Self::Value(_) => 0,
            Self::ValueOver(..) => 1,
            Self::Count(_) => 2,
            Self::Tombstone => 3,
            Self::TombstoneOver(_) => 4,
            Self::CountEnded(_) => 5,
            Self::Add(_) => 6,
            Self::AddAndExpire(_) => 7,
            Self::Same => 8,
            Self::Nothing => 9,
            Self::Fields(_) => 10,
            Self::Map(_) => 11,
        }
    }

    /// Returns the amount to add, if the content is a request to increment a counter.
    pub const fn added(&self) -> Option<i64> {
        if let Self::Add(by) | Self::AddAndExpire(by) = self {
            Some(*by)
        } else {
            None
        }
    }

    /// Returns the counter state or reset record, if the content has one.
    pub(crate) fn tally(&self) -> Option<&Tally> {
        match self {
            Self::Count(tally)
            | Self::CountEnded(tally)
            | Self::ValueOver(_, tally)
            | Self::TombstoneOver(tally) => Some(tally),
            Self::Value(_)
            | Self::Tombstone
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::Same
            | Self::Fields(_)
            | Self::Map(_)
            | Self::Nothing => None,
        }
    }

    /// Returns the value that a read would return if this were the key's only sibling.
    pub fn shown(&self) -> Option<Bytes> {
        if let Self::Count(count) = self {
            Some(count.text())
        } else {
            self.value().cloned()
        }
    }

    /// Returns whether the content is a value, a map or an unexpired counter.
    pub const fn is_live(&self) -> bool {
        matches!(
            self,
            Self::Value(_) | Self::ValueOver(..) | Self::Count(_) | Self::Map(_)
        )
    }

    /// Returns whether the write builds on the existing state: an increment, a change of map fields
    /// or a TTL change.
    pub const fn goes_on(&self) -> bool {
        matches!(
            self,
            Self::Add(_) | Self::AddAndExpire(_) | Self::Same | Self::Fields(_)
        )
    }

    /// Returns whether a client may request a write with this content.
    pub const fn may_be_asked(&self) -> bool {
        self.goes_on() || matches!(self, Self::Value(_) | Self::Tombstone)
    }

    /// Returns whether a replicated effect may carry this content.
    pub const fn may_be_left(&self) -> bool {
        !self.goes_on() && !matches!(self, Self::Map(_))
    }

    /// Returns whether a sibling in a set may have this content.
    pub(crate) const fn may_stand(&self) -> bool {
        !self.goes_on() && !matches!(self, Self::Nothing)
    }

    /// Returns the approximate number of bytes that the content adds to a key.
    pub fn size_bytes(&self) -> usize {
        let fields = self.fields().map_or(0, MapChange::size_bytes);
        let fields = fields + self.map().map_or(0, Map::size_bytes);
        fields + self.tally().map_or(0, Tally::size_bytes) + self.value().map_or(0, Bytes::len)
    }

    /// Attaches the reset record `record`, if any, to a value or tombstone. Other variants are
    /// returned unchanged.
    #[must_use]
    pub(crate) fn over(self, seen: Option<Box<Tally>>) -> Self {
        match (self, seen) {
            (Self::Value(value), Some(seen)) => Self::ValueOver(value, seen),
            (Self::Tombstone, Some(seen)) => Self::TombstoneOver(seen),
            (other, _) => other,
        }
    }

    /// Returns the content without its reset record. Used by injected bugs.
    #[must_use]
    pub fn without_memory(self) -> Self {
        match self {
            Self::ValueOver(value, _) => Self::Value(value),
            Self::TombstoneOver(_) => Self::Tombstone,
            Self::Value(_)
            | Self::Tombstone
            | Self::Count(_)
            | Self::CountEnded(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::Same
            | Self::Fields(_)
            | Self::Map(_)
            | Self::Nothing => self,
        }
    }

    /// Returns the content that remains after expiry.
    #[must_use]
    pub(crate) fn ended(self) -> Self {
        match self {
            Self::Value(_) | Self::Map(_) => Self::Tombstone,
            Self::ValueOver(_, seen) => Self::TombstoneOver(seen),
            Self::Count(count) => Self::CountEnded(count),
            Self::Tombstone
            | Self::CountEnded(_)
            | Self::TombstoneOver(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::Same
            | Self::Fields(_)
            | Self::Nothing => self,
        }
    }

    /// Returns whether both contents have the same plain value, or both have none. Always `false`
    /// if either is a live counter or a map.
    pub(crate) fn says_as(&self, other: &Self) -> bool {
        let is_made = |one: &&Self| matches!(one, Self::Count(_) | Self::Map(_));
        ![self, other].iter().any(is_made) && self.value() == other.value()
    }
}

impl PartialOrd for Content {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Content {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_kind = self.kind().cmp(&other.kind());
        let by_value = || self.value().cmp(&other.value());
        let by_tally = || self.tally().cmp(&other.tally());
        let by_number = || self.added().cmp(&other.added());
        by_kind
            .then_with(by_value)
            .then_with(by_tally)
            .then_with(by_number)
            .then_with(|| (self.fields(), self.map()).cmp(&(other.fields(), other.map())))
    }
}

/// Identifies the transaction that a write belongs to, and the number of parts to expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransactionTag {
    /// The transaction's id.
    pub id: u128,
    /// The number of participating shards.
    pub parts: u16,
}

/// One write of a key that no later write has seen.
///
/// The dot determines all other fields, except that a logged expiry changes the [`Content`] to its
/// expired form. Siblings are ordered by dot first. When two records of the same dot are merged,
/// the greater one is kept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// The write's unique id.
    pub dot: Dot,
    /// The content that was written.
    pub content: Content,
    /// The time of the write, according to the clock of the zone that accepted it.
    pub written_at: Hlc,
    /// The time from which a logged expiry may turn the sibling into a tombstone.
    pub expires_at_ms: Option<u64>,
    /// The operation that made the write. Siblings from the same operation form one version.
    pub op_id: Option<OpId>,
    /// The transaction that made the write, if any.
    pub transaction: Option<TransactionTag>,
}

impl Sibling {
    /// Returns whether the sibling is a value, a map or an unexpired counter.
    pub const fn is_live(&self) -> bool {
        self.content.is_live()
    }

    /// Returns whether the sibling was live until a logged expiry turned it into a tombstone.
    pub const fn is_expired(&self) -> bool {
        let ends = matches!(self.expires_at_ms, Some(at_ms) if at_ms != NEVER_MS);
        ends && !self.is_live()
    }
}
