//! Version vectors, which cover a gapless prefix of the writes of each incarnation.
//!
//! Every write of a key reads, copies and writes a vector, and a vector rarely has more entries
//! than there are zones. It is therefore a contiguous sorted list rather than a tree.
//!
//! The semantics are those of `crdts::VClock`, against which the tests check it. This type adds the
//! operations that the log and storage need: a join that takes its argument by reference, the meet,
//! and a canonical encoding.

use crate::codec::{
    CanonicalReader, DecodeError, put_incarnation, put_len, put_varint, serde_by_bytes,
};
use crate::{Dot, Incarnation};

/// A version vector. An entry (I, n) covers the writes 1 to n of incarnation I.
///
/// Invariants: entries are sorted by incarnation, each incarnation occurs once, and no entry is
/// zero. Vectors with equal coverage therefore have equal entries and equal bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VersionVector {
    entries: Vec<(Incarnation, u64)>,
}

impl VersionVector {
    /// Creates a vector that covers no writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the highest covered sequence number of the writer `incarnation`, or 0 if it has no
    /// entry.
    pub fn get(&self, incarnation: Incarnation) -> u64 {
        let mut entries = self.entries.iter();
        let entry = entries.find(|(actor, _)| *actor >= incarnation);
        entry.map_or(
            0,
            |(actor, counter)| {
                if *actor == incarnation { *counter } else { 0 }
            },
        )
    }

    /// Returns whether the vector covers the write `dot`.
    pub fn covers(&self, dot: Dot) -> bool {
        dot.counter <= self.get(dot.incarnation)
    }

    /// Raises the entry of the writer `incarnation` to at least the sequence number `counter`.
    pub fn advance(&mut self, incarnation: Incarnation, counter: u64) {
        if counter == 0 {
            return;
        }
        let sorts_before = |(actor, _): &(Incarnation, u64)| *actor < incarnation;
        if self.entries.last().is_none_or(sorts_before) {
            // Fast path for entries that arrive in ascending order, as they do when decoding.
            self.entries.push((incarnation, counter));
            return;
        }
        let index = self.entries.iter().take_while(|entry| sorts_before(entry));
        let index = index.count();
        match self.entries.get_mut(index) {
            Some((actor, covered)) if *actor == incarnation => *covered = counter.max(*covered),
            Some(_) | None => self.entries.insert(index, (incarnation, counter)),
        }
    }

    /// Extends this vector to also cover the writes that `other` covers (the pointwise maximum).
    pub fn join(&mut self, other: &Self) {
        for (incarnation, counter) in other.iter() {
            self.advance(incarnation, counter);
        }
    }

    /// Restricts this vector to the writes that `other` also covers (the pointwise minimum).
    pub fn meet(&mut self, other: &Self) {
        self.entries.retain_mut(|(incarnation, counter)| {
            *counter = other.get(*incarnation).min(*counter);
            *counter > 0
        });
    }

    /// Returns whether this vector covers every write that `other` covers.
    pub fn includes(&self, other: &Self) -> bool {
        other
            .iter()
            .all(|(incarnation, counter)| counter <= self.get(incarnation))
    }

    /// Returns each writer id with its highest covered sequence number, sorted by writer id.
    pub fn iter(&self) -> impl Iterator<Item = (Incarnation, u64)> + '_ {
        self.entries.iter().copied()
    }

    /// Returns whether the vector covers no writes.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of incarnations that have an entry.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Removes the entry of `incarnation`. Returns its sequence number, or 0 if there was no entry.
    pub fn remove(&mut self, incarnation: Incarnation) -> u64 {
        let index = self
            .entries
            .iter()
            .position(|(actor, _)| *actor == incarnation);
        index.map_or(0, |index| self.entries.remove(index).1)
    }

    /// Appends the canonical encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_len(out, self.len());
        for (incarnation, counter) in self.iter() {
            put_incarnation(out, incarnation);
            put_varint(out, counter);
        }
    }

    /// Decodes the output of [`VersionVector::encode`], and rejects any other input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let count = reader.item_count(ENTRY_BYTES_MIN)?;
        let mut vector = Self {
            entries: Vec::with_capacity(count),
        };
        let mut previous = None;
        for _ in 0..count {
            let incarnation = reader.incarnation()?;
            let counter = reader.varint()?;
            if previous.replace(incarnation) >= Some(incarnation) {
                return Err(DecodeError::Malformed("incarnations out of order"));
            }
            if counter == 0 {
                return Err(DecodeError::Malformed(
                    "an entry of the version vector has counter 0",
                ));
            }
            vector.advance(incarnation, counter);
        }
        reader.finish()?;
        Ok(vector)
    }
}

/// Minimum encoded size of an entry: the writer id (zone and random nonce) and a sequence number.
const ENTRY_BYTES_MIN: usize = 8;

impl FromIterator<(Incarnation, u64)> for VersionVector {
    fn from_iter<I: IntoIterator<Item = (Incarnation, u64)>>(entries: I) -> Self {
        let mut vector = Self::new();
        for (incarnation, counter) in entries {
            vector.advance(incarnation, counter);
        }
        vector
    }
}

serde_by_bytes!(VersionVector);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ZoneId;
    use crdts::{CmRDT, CvRDT, VClock};
    use proptest::prelude::*;

    fn incarnation(zone: u16) -> Incarnation {
        Incarnation::new(ZoneId(zone), 1)
    }

    fn vector(entries: &[(u16, u64)]) -> VersionVector {
        entries
            .iter()
            .map(|(zone, counter)| (incarnation(*zone), *counter))
            .collect()
    }

    fn any_vector() -> impl Strategy<Value = VersionVector> {
        prop::collection::vec((0..5u16, 0..9u64), 0..6).prop_map(|entries| vector(&entries))
    }

    /// Builds the reference `crdts::VClock` from the same entries.
    fn clock(entries: &[(u16, u64)]) -> VClock<Incarnation> {
        let mut clock = VClock::new();
        for (zone, counter) in entries {
            clock.apply(crdts::Dot::new(incarnation(*zone), *counter));
        }
        clock
    }

    fn is_equivalent(vector: &VersionVector, clock: &VClock<Incarnation>) -> bool {
        let entries = clock.dots.iter().map(|(actor, counter)| (*actor, *counter));
        vector.iter().eq(entries)
    }

    #[test]
    fn advance_never_lowers_an_entry_and_ignores_zero() {
        let mut v = vector(&[(1, 5)]);
        v.advance(incarnation(1), 3);
        v.advance(incarnation(2), 0);
        assert_eq!(v, vector(&[(1, 5)]));
        assert_eq!(v.remove(incarnation(1)), 5);
        assert!(v.is_empty());
    }

    #[test]
    fn unsorted_duplicate_or_zero_entries_are_rejected() {
        let mut good = Vec::new();
        vector(&[(1, 5), (2, 6)]).encode(&mut good);
        let (first, second) = (&good[1..9], &good[9..17]);
        let swapped = [&[2], second, first].concat();
        let duplicated = [&[2], first, first].concat();
        let zero = [&[1], &first[..7], &[0]].concat();
        for bad in [swapped, duplicated, zero] {
            assert!(
                matches!(VersionVector::decode(&bad), Err(DecodeError::Malformed(_))),
                "{bad:?}"
            );
        }
        good.push(0);
        assert_eq!(
            VersionVector::decode(&good),
            Err(DecodeError::Trailing { bytes: 1 })
        );
    }

    proptest! {
        #[test]
        fn join_is_the_least_upper_bound_and_meet_the_greatest_lower_bound(a in any_vector(), b in any_vector(), probe in any_vector()) {
            let (mut join, mut meet) = (a.clone(), a.clone());
            join.join(&b);
            meet.meet(&b);
            prop_assert!(join.includes(&a) && join.includes(&b));
            prop_assert!(a.includes(&meet) && b.includes(&meet));
            prop_assert_eq!(probe.includes(&join), probe.includes(&a) && probe.includes(&b));
            prop_assert_eq!(meet.includes(&probe), a.includes(&probe) && b.includes(&probe));
        }

        #[test]
        fn vector_matches_crdts_vclock(
            a in prop::collection::vec((0..5u16, 0..9u64), 0..9),
            b in prop::collection::vec((0..5u16, 0..9u64), 0..9),
        ) {
            let (mut v, mut c) = (vector(&a), clock(&a));
            prop_assert!(is_equivalent(&v, &c));
            for zone in 0..5 {
                prop_assert_eq!(v.get(incarnation(zone)), c.get(&incarnation(zone)));
            }
            prop_assert_eq!(v.includes(&vector(&b)), c >= clock(&b));
            v.join(&vector(&b));
            c.merge(clock(&b));
            prop_assert!(is_equivalent(&v, &c));
        }

        #[test]
        fn vectors_round_trip(v in any_vector()) {
            let mut bytes = Vec::new();
            v.encode(&mut bytes);
            prop_assert_eq!(VersionVector::decode(&bytes), Ok(v.clone()));
            let by_serde = postcard::to_stdvec(&v).unwrap();
            prop_assert_eq!(postcard::from_bytes::<VersionVector>(&by_serde).unwrap(), v);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(v) = VersionVector::decode(&bytes) {
                let mut again = Vec::new();
                v.encode(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
