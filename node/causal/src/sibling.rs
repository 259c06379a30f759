//! One version's record: what a write left on a key.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Dot, Hlc, Map, MapChange, NEVER_MS, OpId, Tally};

/// What a write says of a key.
///
/// The order puts whatever is live before what is not: of two records of one dot, the expired one wins.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// The key has this value.
    Value(Bytes),
    /// The key is deleted, or its value has expired.
    Tombstone,
    /// A number that every zone adds to.
    Count(Box<Tally>),
    /// A count that has expired.
    CountEnded(Box<Tally>),
    /// A value that has replaced counts, and what it has seen of them.
    ValueOver(Bytes, Box<Tally>),
    /// The same of a tombstone.
    TombstoneOver(Box<Tally>),
    /// Asked for, and never in a set: add to the number that is there.
    Add(i64),
    /// The same, and the number gets the time to live of this write, whichever it had.
    AddAndExpire(i64),
    /// Asked for, and never in a set: what is there stays, with another time to live.
    Same,
    /// Of an effect, and never in a set: what it replaces goes, and nothing comes.
    Nothing,
    /// Asked for, and never in a set: fields of a map change.
    Fields(Box<MapChange>),
    /// Shown to readers, and never stored: what the parts of the key say.
    Map(Arc<Map>),
}

impl Content {
    /// The value, if it has one of its own; what a count is worth depends on its siblings ([`crate::Version::value`]).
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

    /// The map, if it is one.
    pub fn map(&self) -> Option<&Map> {
        if let Self::Map(map) = self {
            Some(map)
        } else {
            None
        }
    }

    /// What it asks of fields, if it does.
    pub fn fields(&self) -> Option<&MapChange> {
        if let Self::Fields(change) = self {
            Some(change)
        } else {
            None
        }
    }

    /// Whether it counts twice where it is done twice.
    pub fn adds(&self) -> bool {
        self.added().is_some() || self.fields().and_then(MapChange::added_to).is_some()
    }

    /// Whether nothing comes by it.
    pub fn only_deletes(&self) -> bool {
        *self == Self::Tombstone || self.fields().is_some_and(MapChange::only_deletes)
    }

    /// What is live comes first.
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

    /// What it adds, if it adds.
    pub const fn added(&self) -> Option<i64> {
        if let Self::Add(by) | Self::AddAndExpire(by) = self {
            Some(*by)
        } else {
            None
        }
    }

    /// What it knows of counts.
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

    /// What a reader finds who knows this write alone.
    pub fn shown(&self) -> Option<Bytes> {
        if let Self::Count(count) = self {
            Some(count.text())
        } else {
            self.value().cloned()
        }
    }

    /// Whether a key has something by it.
    pub const fn is_live(&self) -> bool {
        matches!(
            self,
            Self::Value(_) | Self::ValueOver(..) | Self::Count(_) | Self::Map(_)
        )
    }

    /// Whether it goes on from what is there: it adds to a number, changes fields, or leaves what it finds.
    pub const fn goes_on(&self) -> bool {
        matches!(
            self,
            Self::Add(_) | Self::AddAndExpire(_) | Self::Same | Self::Fields(_)
        )
    }

    /// Whether a write may ask for it.
    pub const fn may_be_asked(&self) -> bool {
        self.goes_on() || matches!(self, Self::Value(_) | Self::Tombstone)
    }

    /// Whether an effect may say it.
    pub const fn may_be_left(&self) -> bool {
        !self.goes_on() && !matches!(self, Self::Map(_))
    }

    /// Whether it may stand in a set.
    pub(crate) const fn may_stand(&self) -> bool {
        !self.goes_on() && !matches!(self, Self::Nothing)
    }

    /// How many bytes a key grows by it, about.
    pub fn size_bytes(&self) -> usize {
        let fields = self.fields().map_or(0, MapChange::size_bytes);
        let fields = fields + self.map().map_or(0, Map::size_bytes);
        fields + self.tally().map_or(0, Tally::size_bytes) + self.value().map_or(0, Bytes::len)
    }

    /// A value, or a tombstone, by a write that has replaced counts.
    #[must_use]
    pub(crate) fn over(self, seen: Option<Box<Tally>>) -> Self {
        match (self, seen) {
            (Self::Value(value), Some(seen)) => Self::ValueOver(value, seen),
            (Self::Tombstone, Some(seen)) => Self::TombstoneOver(seen),
            (other, _) => other,
        }
    }

    /// The same without what it remembers of counts: planted bugs have it.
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

    /// What is left when its time is over.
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

    /// Whether both say the same to a reader.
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

/// Names the transaction a write belongs to, and how many parts to expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransactionTag {
    /// Which transaction.
    pub id: u128,
    /// How many shards take part.
    pub parts: u16,
}

/// One write that no later write has seen.
///
/// The dot decides all other fields, except that [`Content`] ends when a logged expiry says so. The order is that of dots; of two records of one dot the greater one is kept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// Which write.
    pub dot: Dot,
    /// What it said.
    pub content: Content,
    /// When, by the clock of the zone that took it.
    pub written_at: Hlc,
    /// From when on a logged expiry may turn it into a tombstone.
    pub expires_at_ms: Option<u64>,
    /// The operation it belongs to; dots of one operation are one version.
    pub op_id: Option<OpId>,
    /// The transaction it belongs to.
    pub transaction: Option<TransactionTag>,
}

impl Sibling {
    /// Whether it is a value, or a count.
    pub const fn is_live(&self) -> bool {
        self.content.is_live()
    }

    /// Whether it was a value once, which a logged expiry has ended.
    pub const fn is_expired(&self) -> bool {
        let ends = matches!(self.expires_at_ms, Some(at_ms) if at_ms != NEVER_MS);
        ends && !self.is_live()
    }
}
