//! The history of one key, expressed as sets of its writes. The end-of-run checkers operate on
//! these sets.
//!
//! Invariant: the writes are sorted by dot, and every [`BitSet`] of a key contains positions in
//! that list.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, OpId, SiblingSet};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::bit_set::BitSet;
use super::final_state::FinalClusterState;

/// A write that took effect.
#[derive(Clone, Debug)]
pub(super) struct KeyWrite<'a> {
    /// The unique id that the store assigned to the write.
    pub(super) dot: Dot,
    /// The index of the write's operation in the history.
    pub(super) number: usize,
    /// The op id that the client attached to the write.
    pub(super) op_id: OpId,
    /// The value or tombstone that was written.
    pub(super) content: &'a Content,
    /// Whether the write has a TTL, so that it may have become a tombstone without a delete.
    pub(super) expires: bool,
    /// Which existing versions the client asked the write to replace, and under what condition.
    pub(super) intent: &'a WriteIntent,
    /// When the client first sent the write.
    pub(super) call_ns: u64,
    /// When a replica first reported the write as applied.
    pub(super) seen_ns: u64,
    /// The keyspace that accepted the write.
    pub(super) origin: KeyspaceId,
    /// The oldest keyspace that applied the write. A replaced one receives its successor's writes until it is dropped.
    pub(super) oldest_holder: KeyspaceId,
    /// The write's shard, and its index in that shard's Raft log in the keyspace that accepted it.
    pub(super) log_position: (ShardId, u64),
    /// When the client received an acknowledgment of this write, or `None` if it received none with
    /// this write's id.
    pub(super) acked_ns: Option<u64>,
    /// The writes that this write certainly replaced, or `None` if neither the request nor a
    /// response reveals them.
    pub(super) replaced: Option<BitSet>,
    /// The writes that this write may have replaced, including those in `replaced`.
    pub(super) maybe_replaced: BitSet,
}

/// The result of one read of the key.
#[derive(Clone, Debug)]
pub(super) struct KeyRead {
    /// The index of the read's operation in the history.
    pub(super) number: usize,
    /// The zero-based index of the read's zone.
    pub(super) zone: usize,
    /// The keyspace that the read was sent to.
    pub(super) keyspace: KeyspaceId,
    /// Whether the read level was `eventual`.
    pub(super) is_eventual: bool,
    /// Whether the read level was `linearizable`.
    pub(super) is_linearizable: bool,
    /// When the client sent the read. After retries, this is the time of the attempt that got the
    /// response.
    pub(super) call_ns: u64,
    /// When the response arrived.
    pub(super) return_ns: u64,
    /// The writes that the read had seen, according to the causal context in its response. They
    /// were either returned or already replaced.
    pub(super) covered: BitSet,
    /// The writes that the response contains as siblings.
    pub(super) returned: BitSet,
    /// The returned siblings that are values and not tombstones. A tombstone may carry the id of a
    /// write that a delete replaced (see `is_valid_content`).
    pub(super) live: BitSet,
    /// The id of a returned sibling that no replica ever applied, if there is one.
    pub(super) unknown_dot: Option<Dot>,
    /// The id of a returned sibling whose content differs from what was written, if there is one.
    pub(super) wrong_content: Option<Dot>,
}

/// All writes and reads of one key.
#[derive(Clone, Debug)]
pub(super) struct KeyHistory<'a> {
    /// The key itself.
    pub(super) name: Bytes,
    /// The unique ids of `writes`, in the same order.
    pub(super) dots: Vec<Dot>,
    /// The writes, sorted by their unique id.
    pub(super) writes: Vec<KeyWrite<'a>>,
    /// The reads, in the order in which clients started them.
    pub(super) reads: Vec<KeyRead>,
}

/// Returns whether a write is a delete, or has a TTL and so may have become a tombstone.
pub(super) fn may_be_tombstone(write: &KeyWrite<'_>) -> bool {
    write.expires || *write.content == Content::Tombstone
}

impl<'a> KeyHistory<'a> {
    /// Creates the history of a key with the given writes and no reads.
    pub(super) fn new(name: Bytes, writes: Vec<KeyWrite<'a>>) -> Self {
        let dots = writes.iter().map(|write| write.dot).collect();
        Self {
            name,
            dots,
            writes,
            reads: Vec::new(),
        }
    }

    /// Returns an empty set that can contain this key's writes.
    pub(super) fn empty_set(&self) -> BitSet {
        BitSet::new(self.writes.len())
    }

    /// Returns the writes that satisfy `predicate`.
    pub(super) fn writes_where(&self, predicate: impl Fn(&KeyWrite<'_>) -> bool) -> BitSet {
        let mut bits = self.empty_set();
        let found = self
            .writes
            .iter()
            .enumerate()
            .filter(|(_, write)| predicate(write));
        found.for_each(|(position, _)| bits.insert(position));
        bits
    }

    /// Returns the writes that are deletes or may have expired.
    pub(super) fn tombstones(&self) -> BitSet {
        self.writes_where(may_be_tombstone)
    }

    /// Returns the writes that any write in `replacers` may have replaced.
    pub(super) fn possibly_replaced_by(&self, replacers: &BitSet) -> BitSet {
        let mut replaced = self.empty_set();
        for write in replacers
            .iter()
            .filter_map(|position| self.writes.get(position))
        {
            replaced.union_with(&write.maybe_replaced);
        }
        replaced
    }

    /// Returns the writes that a write in `replacers` certainly replaced.
    pub(super) fn certainly_replaced_by(&self, replacers: &BitSet) -> BitSet {
        let mut replaced = self.empty_set();
        for write in replacers
            .iter()
            .filter_map(|position| self.writes.get(position))
        {
            if let Some(known) = &write.replaced {
                replaced.union_with(known);
            }
        }
        replaced
    }

    /// Returns all writes except those that existed only in a permanently lost zone.
    pub(super) fn surviving(&self, state: &FinalClusterState) -> BitSet {
        let mut lost = self.writes_where(|write| Some(write.dot.zone()) == state.retired);
        let replicas = state.replicas.iter();
        for set in replicas.filter_map(|replica| replica.sets.get(&self.name)) {
            lost = lost.minus(&self.siblings_and_covered(set).1);
        }
        self.writes_where(|_| true).minus(&lost)
    }

    /// Returns the writes that may have been garbage-collected by `at_ns`: the deletes, the writes
    /// that a delete may have replaced, and so on transitively.
    ///
    /// A key's record is garbage-collected once it contains only tombstones and every zone has
    /// them. Later writes to the key may then start with a causal context that omits the collected
    /// writes. These writes, and no others, may therefore be missing from a context.
    pub(super) fn collectable(&self, at_ns: u64) -> BitSet {
        let mut deleted =
            self.writes_where(|write| may_be_tombstone(write) && write.seen_ns <= at_ns);
        loop {
            let mut grown = deleted.clone();
            grown.union_with(&self.possibly_replaced_by(&deleted));
            if grown == deleted {
                return deleted;
            }
            deleted = grown;
        }
    }

    /// Returns whether a version with the write id `dot` may have `content`. An unknown id is
    /// accepted.
    ///
    /// The content must equal that of the write, with one exception: the version may be a tombstone
    /// if it can have expired or a delete may have replaced it. A zone that learns of this by
    /// anti-entropy replaces the version with a tombstone that has the same id.
    pub(super) fn is_valid_content(&self, dot: Dot, content: &Content) -> bool {
        let position = self.dots.binary_search(&dot).ok();
        let write = position.and_then(|position| Some((position, self.writes.get(position)?)));
        write.is_none_or(|(position, write)| {
            let may_be_deleted = || write.expires || self.may_be_deleted(position);
            write.content == content || (*content == Content::Tombstone && may_be_deleted())
        })
    }

    fn may_be_deleted(&self, position: usize) -> bool {
        let mut deletes = self.writes.iter();
        deletes.any(|write| {
            *write.content == Content::Tombstone && write.maybe_replaced.contains(position)
        })
    }

    /// Returns the writes that are siblings in `set`, and the writes that the causal context of
    /// `set` covers (those that it has seen).
    pub(super) fn siblings_and_covered(&self, set: &SiblingSet) -> (BitSet, BitSet) {
        let mut siblings = self.empty_set();
        for sibling in set.siblings() {
            if let Ok(position) = self.dots.binary_search(&sibling.dot) {
                siblings.insert(position);
            }
        }
        (siblings, covered_by(&self.dots, set.context()))
    }

    /// Formats the id and the operation number of the write at `position`, for violation messages.
    pub(super) fn describe_write(&self, position: usize) -> String {
        self.writes.get(position).map_or_else(String::new, |write| {
            format!("{} (op {})", write.dot, write.number)
        })
    }
}

/// Returns the positions, in the sorted list of write ids `dots`, of the writes that the causal
/// context `context` includes.
pub(super) fn covered_by(dots: &[Dot], context: &CausalContext) -> BitSet {
    let mut bits = BitSet::new(dots.len());
    for (incarnation, counter) in context.vector().iter() {
        let start = dots.partition_point(|dot| dot.incarnation < incarnation);
        let end = dots.partition_point(|dot| *dot <= Dot::new(incarnation, counter));
        (start..end).for_each(|position| bits.insert(position));
    }
    for dot in context.dots() {
        if let Ok(position) = dots.binary_search(dot) {
            bits.insert(position);
        }
    }
    bits
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, ZoneId};

    use super::*;

    /// Returns the history of a key that was written twice. The second write may have replaced the
    /// first.
    fn written_twice<'a>(first: &'a Content, second: &'a Content) -> KeyHistory<'a> {
        let write = |counter, content, maybe_replaced| KeyWrite {
            dot: Dot::new(Incarnation::new(ZoneId(1), 7), counter),
            number: 0,
            op_id: OpId { stamp_ms: 1, id: 1 },
            content,
            expires: false,
            intent: &WriteIntent::Blind,
            call_ns: counter,
            seen_ns: counter,
            origin: KeyspaceId::DEFAULT,
            oldest_holder: KeyspaceId::DEFAULT,
            log_position: (ShardId(0), counter),
            acked_ns: None,
            replaced: None,
            maybe_replaced,
        };
        let mut replaces_first = BitSet::new(2);
        replaces_first.insert(0);
        let writes = vec![
            write(1, first, BitSet::new(2)),
            write(2, second, replaces_first),
        ];
        KeyHistory::new(Bytes::from_static(b"k"), writes)
    }

    #[test]
    fn version_may_be_a_tombstone_only_after_a_delete() {
        let (value, other) = (Bytes::from_static(b"1"), Bytes::from_static(b"2"));
        let (value, other) = (Content::Value(value), Content::Value(other));
        let first = Dot::new(Incarnation::new(ZoneId(1), 7), 1);
        assert!(
            written_twice(&value, &Content::Tombstone).is_valid_content(first, &Content::Tombstone)
        );
        assert!(!written_twice(&value, &other).is_valid_content(first, &Content::Tombstone));
        assert!(!written_twice(&value, &Content::Tombstone).is_valid_content(first, &other));
    }
}
