//! The history of one key, expressed as sets of its writes. The end-of-run checkers operate on
//! these sets.
//!
//! Invariant: the writes are sorted by dot, and every [`BitSet`] of a key contains positions in
//! that list.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, OpId, SiblingSet};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::bits::Bits;
use super::state::FinalState;

/// A write that took effect.
#[derive(Clone, Debug)]
pub(super) struct WriteFact<'a> {
    /// The dot that the write was assigned.
    pub(super) dot: Dot,
    /// The index of the write's operation in the history.
    pub(super) number: usize,
    /// The op id that the client sent.
    pub(super) op_id: OpId,
    /// The value or tombstone that was written.
    pub(super) content: &'a Content,
    /// Whether the write has a TTL, so that it may have become a tombstone without a delete.
    pub(super) expires: bool,
    /// The write's intent, which specifies the versions to replace.
    pub(super) intent: &'a WriteIntent,
    /// When the client first sent the write.
    pub(super) call_ns: u64,
    /// When a replica first reported the write as applied.
    pub(super) seen_ns: u64,
    /// The keyspace that accepted the write.
    pub(super) origin: KeyspaceId,
    /// The shard and the index of the write in the log of `origin`.
    pub(super) place: (ShardId, u64),
    /// When the client received an acknowledgment with this dot.
    pub(super) acked_ns: Option<u64>,
    /// The writes that this write certainly replaced, or `None` if only the store knows them.
    pub(super) replaced: Option<Bits>,
    /// The writes that this write may have replaced, including those in `replaced`.
    pub(super) possible: Bits,
}

/// The result of one read of the key.
#[derive(Clone, Debug)]
pub(super) struct ReadFact {
    /// The index of the read's operation in the history.
    pub(super) number: usize,
    /// The zero-based index of the read's zone.
    pub(super) zone: usize,
    /// The keyspace that the read was sent to.
    pub(super) keyspace: KeyspaceId,
    /// Whether the read level was `eventual`.
    pub(super) eventual: bool,
    /// Whether the read level was `linearizable`.
    pub(super) linearizable: bool,
    /// When the attempt that got the response was sent.
    pub(super) call_ns: u64,
    /// When the response arrived.
    pub(super) return_ns: u64,
    /// The writes that the response's context covers.
    pub(super) covered: Bits,
    /// The writes that the response contains as siblings.
    pub(super) held: Bits,
    /// The returned siblings that have a value. A tombstone may carry the dot of a write that a
    /// delete replaced (see `is_valid_content`).
    pub(super) live: Bits,
    /// A returned sibling whose dot no replica applied.
    pub(super) unknown: Option<Dot>,
    /// A returned sibling whose content differs from that of its write.
    pub(super) wrong: Option<Dot>,
}

/// All writes and reads of one key.
#[derive(Clone, Debug)]
pub(super) struct KeyHistory<'a> {
    /// The key itself.
    pub(super) name: Bytes,
    /// The dots of `writes`, in the same order.
    pub(super) dots: Vec<Dot>,
    /// The writes, sorted by dot.
    pub(super) writes: Vec<WriteFact<'a>>,
    /// The reads, in the order in which clients started them.
    pub(super) reads: Vec<ReadFact>,
}

/// Returns whether a write is a delete, or has a TTL and so may have become a tombstone.
pub(super) fn may_be_tombstone(write: &WriteFact<'_>) -> bool {
    write.expires || *write.content == Content::Tombstone
}

impl<'a> KeyHistory<'a> {
    /// Creates the history of a key with the given writes and no reads.
    pub(super) fn new(name: Bytes, writes: Vec<WriteFact<'a>>) -> Self {
        let dots = writes.iter().map(|write| write.dot).collect();
        Self {
            name,
            dots,
            writes,
            reads: Vec::new(),
        }
    }

    /// Returns an empty set that can contain this key's writes.
    pub(super) fn none(&self) -> Bits {
        Bits::new(self.writes.len())
    }

    /// Returns the writes that satisfy `predicate`.
    pub(super) fn which(&self, property: impl Fn(&WriteFact<'_>) -> bool) -> Bits {
        let mut bits = self.none();
        let found = self
            .writes
            .iter()
            .enumerate()
            .filter(|(_, write)| property(write));
        found.for_each(|(place, _)| bits.insert(place));
        bits
    }

    /// Returns the writes that are deletes or may have expired.
    pub(super) fn tombstones(&self) -> Bits {
        self.which(may_be_tombstone)
    }

    /// Returns the writes that any write in `replacers` may have replaced.
    pub(super) fn possibly_replaced_by(&self, killers: &Bits) -> Bits {
        let mut replaced = self.none();
        for write in killers.iter().filter_map(|place| self.writes.get(place)) {
            replaced.add(&write.possible);
        }
        replaced
    }

    /// Returns the writes that a write in `replacers` certainly replaced.
    pub(super) fn surely_replaced_by(&self, killers: &Bits) -> Bits {
        let mut replaced = self.none();
        for write in killers.iter().filter_map(|place| self.writes.get(place)) {
            if let Some(known) = &write.replaced {
                replaced.add(known);
            }
        }
        replaced
    }

    /// Returns all writes except those that existed only in a permanently lost zone.
    pub(super) fn surviving(&self, state: &FinalState) -> Bits {
        let mut gone = self.which(|write| Some(write.dot.zone()) == state.retired);
        let replicas = state.replicas.iter();
        for set in replicas.filter_map(|one| one.sets.get(&self.name)) {
            gone = gone.minus(&self.rows_of(set).1);
        }
        self.which(|_| true).minus(&gone)
    }

    /// Returns the writes whose history may have ended in a delete by `at_ns`: the deletes, the
    /// writes that a delete may have replaced, and so on transitively.
    ///
    /// A key's record is garbage-collected once it contains only tombstones and every zone has
    /// them. Later writes to the key may then start without their context. These writes, and no
    /// others, may therefore be missing from a context.
    pub(super) fn forgettable(&self, at_ns: u64) -> Bits {
        let mut ended = self.which(|write| may_be_tombstone(write) && write.seen_ns <= at_ns);
        loop {
            let mut grown = ended.clone();
            grown.add(&self.possibly_replaced_by(&ended));
            if grown == ended {
                return ended;
            }
            ended = grown;
        }
    }

    /// Returns whether a version with `dot` may have `content`. An unknown dot is accepted.
    ///
    /// The content must equal that of the write, with one exception: the version may be a tombstone
    /// if it can have expired or a delete may have replaced it. A zone that learns of this by
    /// anti-entropy replaces the version with a tombstone that has the same dot.
    pub(super) fn says(&self, dot: Dot, content: &Content) -> bool {
        let place = self.dots.binary_search(&dot).ok();
        let write = place.and_then(|place| Some((place, self.writes.get(place)?)));
        write.is_none_or(|(place, write)| {
            let may_be_deleted = || write.expires || self.may_be_deleted(place);
            write.content == content || (*content == Content::Tombstone && may_be_deleted())
        })
    }

    fn may_be_deleted(&self, place: usize) -> bool {
        let mut deletes = self.writes.iter();
        deletes.any(|write| *write.content == Content::Tombstone && write.possible.has(place))
    }

    /// Returns the writes that are siblings in a final sibling set, and the writes that its context
    /// covers.
    pub(super) fn rows_of(&self, set: &SiblingSet) -> (Bits, Bits) {
        let mut held = self.none();
        for sibling in set.siblings() {
            if let Ok(place) = self.dots.binary_search(&sibling.dot) {
                held.insert(place);
            }
        }
        (held, row(&self.dots, set.context()))
    }

    /// Formats the dot and the operation number of the write at `position`, for violation messages.
    pub(super) fn show(&self, place: usize) -> String {
        self.writes.get(place).map_or_else(String::new, |write| {
            format!("{} (op {})", write.dot, write.number)
        })
    }
}

/// Returns the positions in the sorted list `dots` that `context` covers.
pub(super) fn row(dots: &[Dot], context: &CausalContext) -> Bits {
    let mut bits = Bits::new(dots.len());
    for (incarnation, counter) in context.vector().iter() {
        let start = dots.partition_point(|dot| dot.incarnation < incarnation);
        let end = dots.partition_point(|dot| *dot <= Dot::new(incarnation, counter));
        (start..end).for_each(|place| bits.insert(place));
    }
    for dot in context.dots() {
        if let Ok(place) = dots.binary_search(dot) {
            bits.insert(place);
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
        let write = |counter, content, possible| WriteFact {
            dot: Dot::new(Incarnation::new(ZoneId(1), 7), counter),
            number: 0,
            op_id: OpId { stamp_ms: 1, id: 1 },
            content,
            expires: false,
            intent: &WriteIntent::Blind,
            call_ns: counter,
            seen_ns: counter,
            origin: KeyspaceId::DEFAULT,
            place: (ShardId(0), counter),
            acked_ns: None,
            replaced: None,
            possible,
        };
        let mut replaces_first = Bits::new(2);
        replaces_first.insert(0);
        let writes = vec![
            write(1, first, Bits::new(2)),
            write(2, second, replaces_first),
        ];
        KeyHistory::new(Bytes::from_static(b"k"), writes)
    }

    #[test]
    fn a_version_reads_as_deleted_only_where_somebody_deleted_it() {
        let (value, other) = (Bytes::from_static(b"1"), Bytes::from_static(b"2"));
        let (value, other) = (Content::Value(value), Content::Value(other));
        let first = Dot::new(Incarnation::new(ZoneId(1), 7), 1);
        assert!(written_twice(&value, &Content::Tombstone).says(first, &Content::Tombstone));
        assert!(!written_twice(&value, &other).says(first, &Content::Tombstone));
        assert!(!written_twice(&value, &Content::Tombstone).says(first, &other));
    }
}
