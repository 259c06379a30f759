//! Siblings and their content: the record that one write leaves on a key.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    CausalContext, Clear, CounterState, Dot, Hlc, Map, MapChange, MemberChange, MemberOp, NEVER_MS,
    OpId, TtlChange, TtlTargets,
};

/// The content of a write, as requested by a client, replicated to other zones or stored in a
/// sibling.
///
/// Live stored variants sort before deleted and expired ones, so that the expired copy wins when
/// two copies of the same write are merged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// A plain value.
    Value(Bytes),
    /// A delete, or a value that has expired.
    Tombstone,
    /// A counter, which every zone can increment.
    Counter(Box<CounterState>),
    /// A counter that has expired.
    CounterExpired(Box<CounterState>),
    /// A value that replaced a counter, with a record of the increments that it has seen and
    /// therefore cancels. A [derived](Self::derived) value has such a record too.
    ValueWithReset(Bytes, Box<CounterState>),
    /// A tombstone that replaced a counter, with a record of the increments that it has seen and
    /// therefore cancels.
    TombstoneWithReset(Box<CounterState>),
    /// A request to add this amount to the existing integer. Never stored as a sibling.
    Add(i64),
    /// Like `Add`, but also replaces the counter's TTL with that of this write.
    AddAndExpire(i64),
    /// A request to keep the existing content and change its TTL. Never stored as a sibling.
    SetExpiry,
    /// A replicated write that only removes the siblings that it replaces, without leaving a
    /// tombstone. Never stored as a sibling.
    Nothing,
    /// A request to change fields of a map. Never stored as a sibling.
    Fields(Box<MapChange>),
    /// A map that was assembled for a read from its separately stored fields. Never written to
    /// storage.
    Map(Arc<Map>),
    /// The deletion of a collection's members. It is a tombstone, and occurs only in a subkey of its own.
    Clear(Box<Clear>),
    /// A request to change a set, a sorted set or a list. Never stored as a sibling.
    Members(Box<MemberChange>),
    /// A replicated write that changes the TTL of existing versions. Never stored as a sibling.
    TtlChange(Box<TtlTargets>),
}

impl Content {
    /// Returns the value, if the content has one of its own. A counter does not, because its value
    /// depends on its siblings ([`crate::Version::value`]).
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Map(map) => Some(map.text()),
            Self::Value(value) | Self::ValueWithReset(value, _) => Some(value),
            Self::Tombstone
            | Self::Counter(_)
            | Self::CounterExpired(_)
            | Self::TombstoneWithReset(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::SetExpiry
            | Self::Fields(_)
            | Self::Members(_)
            | Self::TtlChange(_)
            | Self::Clear(_)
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

    /// Returns the requested operations, if the content is a change of a set, a sorted set or a list.
    pub fn members(&self) -> Option<&MemberChange> {
        if let Self::Members(change) = self {
            Some(change)
        } else {
            None
        }
    }

    /// Returns the affected versions, if the content is a replicated TTL change.
    pub fn ttl_targets(&self) -> Option<&TtlTargets> {
        if let Self::TtlChange(targets) = self {
            Some(targets)
        } else {
            None
        }
    }

    /// Returns whether the content is a counter, which may have expired.
    pub(crate) const fn is_counter(&self) -> bool {
        matches!(self, Self::Counter(_) | Self::CounterExpired(_))
    }

    /// Returns whether the write increments a counter or a map field, or changes members, and could
    /// therefore count twice if applied twice.
    pub fn is_increment(&self) -> bool {
        self.delta().is_some()
            || self.members().is_some()
            || self
                .fields()
                .and_then(MapChange::last_incremented)
                .is_some()
    }

    /// Returns whether the write only deletes: the key, fields of a map, or members.
    pub fn is_delete_only(&self) -> bool {
        let only_removes = |change: &MemberChange| {
            !change.renews && !change.ops.iter().any(MemberOp::is_insertion)
        };
        *self == Self::Tombstone
            || self.members().is_some_and(only_removes)
            || self.fields().is_some_and(MapChange::is_delete_only)
    }

    /// Returns the variant's rank in the sort order. Live stored variants come first.
    const fn sort_rank(&self) -> u8 {
        match self {
            Self::Value(_) => 0,
            Self::ValueWithReset(..) => 1,
            Self::Counter(_) => 2,
            Self::Tombstone => 3,
            Self::TombstoneWithReset(_) => 4,
            Self::CounterExpired(_) => 5,
            Self::Add(_) => 6,
            Self::AddAndExpire(_) => 7,
            Self::SetExpiry => 8,
            Self::Nothing => 9,
            Self::Fields(_) => 10,
            Self::Map(_) => 11,
            Self::Clear(_) => 12,
            Self::Members(_) => 13,
            Self::TtlChange(_) => 14,
        }
    }

    /// Returns the amount to add, if the content is a request to increment a counter.
    pub const fn delta(&self) -> Option<i64> {
        if let Self::Add(by) | Self::AddAndExpire(by) = self {
            Some(*by)
        } else {
            None
        }
    }

    /// Returns the counter data in this content, if any: a counter's state, or the record of the
    /// increments that a value or tombstone cancelled.
    pub(crate) fn counter_state(&self) -> Option<&CounterState> {
        match self {
            Self::Counter(state)
            | Self::CounterExpired(state)
            | Self::ValueWithReset(_, state)
            | Self::TombstoneWithReset(state) => Some(state),
            Self::Value(_)
            | Self::Tombstone
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::SetExpiry
            | Self::Fields(_)
            | Self::Members(_)
            | Self::TtlChange(_)
            | Self::Map(_)
            | Self::Clear(_)
            | Self::Nothing => None,
        }
    }

    /// Returns the value that a read would return if this were the key's only sibling.
    pub fn visible_value(&self) -> Option<Bytes> {
        if let Self::Counter(counter) = self {
            Some(counter.to_text())
        } else {
            self.value().cloned()
        }
    }

    /// Returns whether the content is a value, a map or an unexpired counter.
    pub const fn is_live(&self) -> bool {
        matches!(
            self,
            Self::Value(_) | Self::ValueWithReset(..) | Self::Counter(_) | Self::Map(_)
        )
    }

    /// Returns whether the write builds on the existing state: an increment, a change of map fields
    /// or a TTL change.
    pub const fn is_update(&self) -> bool {
        matches!(
            self,
            Self::Add(_)
                | Self::AddAndExpire(_)
                | Self::SetExpiry
                | Self::Fields(_)
                | Self::Members(_)
        )
    }

    /// Returns whether a client may request a write with this content.
    pub fn is_client_writable(&self) -> bool {
        self.is_update() || self.put_value().is_some() || *self == Self::Tombstone
    }

    /// Returns whether this content may appear in an effect. Unresolved update requests and
    /// assembled maps may not.
    pub const fn is_allowed_in_effect(&self) -> bool {
        !self.is_update() && !matches!(self, Self::Map(_))
    }

    /// Returns whether a sibling in a set may have this content.
    pub(crate) const fn is_allowed_in_set(&self) -> bool {
        !self.is_update() && !matches!(self, Self::Nothing | Self::TtlChange(_))
    }

    /// Returns the approximate number of bytes that the content adds to a key.
    pub fn size_bytes(&self) -> usize {
        let fields = self.fields().map_or(0, MapChange::size_bytes);
        let fields = fields + self.map().map_or(0, Map::size_bytes);
        let ops = self.members().into_iter().flat_map(|change| &change.ops);
        fields
            + ops.map(MemberOp::size_bytes).sum::<usize>()
            + self.counter_state().map_or(0, CounterState::size_bytes)
            + self.ttl_targets().map_or(0, TtlTargets::size_bytes)
            + self.value().map_or(0, Bytes::len)
    }

    /// Attaches `record`, which lists the counter increments that this write cancels, to a value or
    /// tombstone. Other variants are returned unchanged, as is any content if `record` is `None`.
    #[must_use]
    pub(crate) fn with_reset_record(self, record: Option<Box<CounterState>>) -> Self {
        match (self, record) {
            (Self::Value(value), Some(record)) => Self::ValueWithReset(value, record),
            (Self::Tombstone, Some(record)) => Self::TombstoneWithReset(record),
            (other, _) => other,
        }
    }

    /// Returns the content without its record of the counter increments that it cancels. Used only
    /// by bugs that tests inject on purpose.
    #[must_use]
    pub fn without_reset_record(self) -> Self {
        match self {
            Self::ValueWithReset(value, _) => Self::Value(value),
            Self::TombstoneWithReset(_) => Self::Tombstone,
            Self::Value(_)
            | Self::Tombstone
            | Self::Counter(_)
            | Self::CounterExpired(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::SetExpiry
            | Self::Fields(_)
            | Self::Members(_)
            | Self::TtlChange(_)
            | Self::Map(_)
            | Self::Clear(_)
            | Self::Nothing => self,
        }
    }

    /// Returns the content that remains after expiry.
    #[must_use]
    pub(crate) fn into_expired(self) -> Self {
        match self {
            Self::Value(_) | Self::Map(_) => Self::Tombstone,
            Self::ValueWithReset(_, record) => Self::TombstoneWithReset(record),
            Self::Counter(counter) => Self::CounterExpired(counter),
            Self::Tombstone
            | Self::CounterExpired(_)
            | Self::TombstoneWithReset(_)
            | Self::Add(_)
            | Self::AddAndExpire(_)
            | Self::SetExpiry
            | Self::Fields(_)
            | Self::Members(_)
            | Self::TtlChange(_)
            | Self::Clear(_)
            | Self::Nothing => self,
        }
    }

    /// Returns whether both contents have the same plain value, or both have none. Always `false`
    /// if either is a live counter or a map.
    pub(crate) fn has_same_value(&self, other: &Self) -> bool {
        let is_derived = |content: &&Self| matches!(content, Self::Counter(_) | Self::Map(_));
        ![self, other].iter().any(is_derived) && self.value() == other.value()
    }
}

impl PartialOrd for Content {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Content {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_rank = self.sort_rank().cmp(&other.sort_rank());
        let by_value = || self.value().cmp(&other.value());
        let by_counter = || self.counter_state().cmp(&other.counter_state());
        let by_delta = || self.delta().cmp(&other.delta());
        by_rank
            .then_with(by_value)
            .then_with(by_counter)
            .then_with(by_delta)
            .then_with(|| (self.fields(), self.map()).cmp(&(other.fields(), other.map())))
            .then_with(|| {
                let parts =
                    |clear: &Clear| (clear.before_ms, clear.covered.iter().collect::<Vec<_>>());
                self.clear().map(parts).cmp(&other.clear().map(parts))
            })
            .then_with(|| self.ttl_targets().cmp(&other.ttl_targets()))
            // These requests are never stored, so any order that agrees with equality will do.
            .then_with(|| {
                let text = |change: &MemberChange| format!("{change:?}");
                self.members().map(text).cmp(&other.members().map(text))
            })
    }
}

/// Identifies the transaction that a write belongs to, and the number of shards that take part in
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransactionTag {
    /// The transaction's id.
    pub id: u128,
    /// The number of participating shards.
    pub parts: u16,
}

/// One write of a key that no later write has seen.
///
/// The write's dot determines all other fields, except that its TTL can be changed, and that the
/// [`Content`] changes to its expired form when an expiry is committed to the Raft log. Siblings are
/// ordered by dot first. When two copies with the same dot are merged, the greater one is kept: the one
/// with the later TTL change, or else the expired one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// The write's unique id.
    pub dot: Dot,
    /// The last change of the TTL since the write, if any.
    pub ttl_change: Option<Box<TtlChange>>,
    /// The content that was written.
    pub content: Content,
    /// The time of the write, according to the clock of the zone that accepted it.
    pub written_at: Hlc,
    /// The time at which the sibling is due to expire, in Unix milliseconds. It becomes a tombstone
    /// only when the expiry is committed to the Raft log.
    pub expires_at_ms: Option<u64>,
    /// The op id of the operation that made the write. Siblings from retries of the same operation
    /// are read as one version.
    pub op_id: Option<OpId>,
    /// The transaction that made the write, if any.
    pub transaction: Option<TransactionTag>,
}

impl Sibling {
    /// Returns the writes that a reader of this sibling has seen: the sibling, and its last TTL change.
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        let change = self.ttl_change.as_ref().map(|change| change.dot);
        std::iter::once(self.dot).chain(change)
    }

    /// Returns the context that covers exactly `siblings` and their TTL changes.
    pub fn context_of<'a>(siblings: impl IntoIterator<Item = &'a Self>) -> CausalContext {
        let mut context = CausalContext::new();
        for dot in siblings.into_iter().flat_map(Self::dots) {
            context.insert(dot);
        }
        context
    }

    /// Returns whether the sibling is a value, a map or an unexpired counter.
    pub const fn is_live(&self) -> bool {
        self.content.is_live()
    }

    /// Returns whether the sibling is a tombstone because its TTL ran out, rather than because of a
    /// delete.
    pub const fn is_expired(&self) -> bool {
        let has_expiry = matches!(self.expires_at_ms, Some(at_ms) if at_ms != NEVER_MS);
        has_expiry && !self.is_live()
    }
}
