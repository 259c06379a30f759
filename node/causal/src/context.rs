//! Causal contexts: the writes of one key that a client or replica has seen.
//!
//! A context is a version vector plus the dots of single writes beyond it, and is bound to one key:
//! an entry (J, n) covers the writes of writer J up to n *on that key*. A context may therefore be
//! widened as long as it covers no additional write of the key ([`CausalContext::fold`]). It must
//! not be used for another key, whose writes up to n may still be in flight.
//!
//! The single dots let a writer cover (A, 6) without covering (A, 5), which it has not read.

use crate::codec::{
    CanonicalReader, DecodeError, put_incarnation, put_len, put_varint, serde_by_bytes,
};
use crate::{Dot, Incarnation, VersionVector};

/// The writes of one key that a client or replica has seen, stored as a version vector plus the
/// dots of single writes beyond it.
///
/// Invariants:
/// * `dots` is sorted, and each dot is at least two beyond its entry in `vector` (an adjacent dot
///   would extend the entry), so that contexts with equal coverage have equal bytes.
/// * No dot has sequence number 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CausalContext {
    vector: VersionVector,
    dots: Vec<Dot>,
}

impl CausalContext {
    /// Creates a context that covers no writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a context that covers only `dot`.
    pub fn from_dot(dot: Dot) -> Self {
        let mut context = Self::new();
        context.insert(dot);
        context
    }

    /// Creates a context that covers the same writes as `vector`.
    pub fn from_vector(vector: VersionVector) -> Self {
        Self {
            vector,
            dots: Vec::new(),
        }
    }

    /// Returns the context's version vector, which covers a gapless prefix of each writer's writes.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Returns the dots of the single writes that the context covers beyond
    /// [`CausalContext::vector`], sorted.
    pub fn dots(&self) -> &[Dot] {
        &self.dots
    }

    /// Returns whether the context covers no writes.
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.dots.is_empty()
    }

    /// Returns whether the context covers the write `dot`.
    pub fn covers(&self, dot: Dot) -> bool {
        self.vector.covers(dot) || self.dots.binary_search(&dot).is_ok()
    }

    /// Adds `dot` to the context, without covering any other write.
    pub fn insert(&mut self, dot: Dot) {
        let end = self.vector.get(dot.incarnation);
        if dot.counter <= end {
            return;
        }
        if dot.counter == end + 1 {
            self.vector.advance(dot.incarnation, dot.counter);
            self.absorb(|_| false);
        } else if let Err(index) = self.dots.binary_search(&dot) {
            self.dots.insert(index, dot);
        }
    }

    /// Replaces this context with the exact union of itself and `other`.
    pub fn join(&mut self, other: &Self) {
        self.vector.join(&other.vector);
        if !other.dots.is_empty() {
            self.dots.extend_from_slice(&other.dots);
            self.dots.sort_unstable();
            self.dots.dedup();
        }
        self.absorb(|_| false);
    }

    /// Compacts the context by turning each single dot that `received` covers into a version vector
    /// entry, which then also covers that writer's earlier writes.
    ///
    /// Use this only on the context stored with a key, at a replica that has received all of
    /// `received` and applied it to the key. The replica then knows each earlier write, either as a
    /// sibling or as superseded. Never fold a client's context: it would cover siblings that the
    /// client has not read.
    pub fn fold(&mut self, received: &VersionVector) {
        self.absorb(|dot| received.covers(dot));
    }

    /// Returns whether this context covers every write that `other` covers.
    pub fn includes(&self, other: &Self) -> bool {
        // Comparing the vectors suffices for the entries of `other`, because dots adjacent to an
        // entry are always absorbed into it.
        self.vector.includes(&other.vector) && other.dots.iter().all(|dot| self.covers(*dot))
    }

    /// Returns whether `vector` covers every write that this context covers.
    pub fn is_within(&self, vector: &VersionVector) -> bool {
        vector.includes(&self.vector) && self.dots.iter().all(|dot| vector.covers(*dot))
    }

    /// Moves each single dot into the version vector if the vector already covers it, if it
    /// directly follows its writer's entry, or if `should_fold` returns `true` for it. One pass
    /// suffices because the dots are sorted.
    fn absorb(&mut self, should_fold: impl Fn(Dot) -> bool) {
        let vector = &mut self.vector;
        self.dots.retain(|dot| {
            let end = vector.get(dot.incarnation);
            let absorbed = dot.counter <= end.saturating_add(1) || should_fold(*dot);
            if absorbed {
                vector.advance(dot.incarnation, dot.counter);
            }
            !absorbed
        });
    }

    /// Returns the distinct incarnations that occur in the context, sorted.
    pub(crate) fn incarnations(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let mut entries = self
            .vector
            .iter()
            .map(|(incarnation, _)| incarnation)
            .peekable();
        let mut dots = self.dots.iter().map(|dot| dot.incarnation).peekable();
        std::iter::from_fn(move || {
            let next = entries
                .peek()
                .into_iter()
                .chain(dots.peek())
                .min()
                .copied()?;
            entries.next_if_eq(&next);
            while dots.next_if_eq(&next).is_some() {}
            Some(next)
        })
    }

    fn dots_of(&self, incarnation: Incarnation) -> &[Dot] {
        let start = self
            .dots
            .partition_point(|dot| dot.incarnation < incarnation);
        let end = self
            .dots
            .partition_point(|dot| dot.incarnation <= incarnation);
        self.dots.get(start..end).unwrap_or_default()
    }

    /// Appends the canonical encoding: for each writer, its version vector entry and the gaps
    /// between the sequence numbers of its single dots.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_len(out, self.incarnations().count());
        for incarnation in self.incarnations() {
            let dots = self.dots_of(incarnation);
            let mut end = self.vector.get(incarnation);
            put_incarnation(out, incarnation);
            put_varint(out, end);
            put_len(out, dots.len());
            let mut min_step = MIN_STEP_AFTER_ENTRY;
            for dot in dots {
                put_varint(out, dot.counter - end - min_step);
                end = dot.counter;
                min_step = MIN_STEP_AFTER_DOT;
            }
        }
    }

    /// Decodes the output of [`CausalContext::encode`], and rejects any other input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let context = Self::read(&mut reader)?;
        reader.finish()?;
        Ok(context)
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let mut context = Self::new();
        let mut previous = None;
        for _ in 0..reader.item_count(ENTRY_BYTES_MIN)? {
            let incarnation = reader.incarnation()?;
            if previous.replace(incarnation) >= Some(incarnation) {
                return Err(DecodeError::Malformed("incarnations out of order"));
            }
            context.read_entry(reader, incarnation)?;
        }
        Ok(context)
    }

    fn read_entry(
        &mut self,
        reader: &mut CanonicalReader<'_>,
        incarnation: Incarnation,
    ) -> Result<(), DecodeError> {
        let mut end = reader.varint()?;
        let dots = reader.item_count(1)?;
        if end == 0 && dots == 0 {
            return Err(DecodeError::Malformed(
                "the causal context (the set of writes already seen) has an entry that lists no writes",
            ));
        }
        self.vector.advance(incarnation, end);
        self.dots.reserve(dots);
        let mut min_step = MIN_STEP_AFTER_ENTRY;
        for _ in 0..dots {
            let distance = reader.varint()?;
            end = distance
                .checked_add(min_step)
                .and_then(|step| end.checked_add(step))
                .ok_or(DecodeError::Malformed("counter exceeds 64 bits"))?;
            self.dots.push(Dot::new(incarnation, end));
            min_step = MIN_STEP_AFTER_DOT;
        }
        Ok(())
    }
}

/// Minimum encoded size of one writer's entry in a context: the writer id (zone and random nonce),
/// a sequence number and the number of single dots.
const ENTRY_BYTES_MIN: usize = 9;
/// Minimum difference in sequence numbers between a writer's version vector entry and its first
/// single dot. An adjacent dot would have extended the entry.
const MIN_STEP_AFTER_ENTRY: u64 = 2;
/// Minimum difference in sequence numbers between consecutive single dots of one writer.
const MIN_STEP_AFTER_DOT: u64 = 1;

serde_by_bytes!(CausalContext);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ZoneId;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn dot(zone: u16, counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(zone), 1), counter)
    }

    fn context(dots: &[(u16, u64)]) -> CausalContext {
        let mut context = CausalContext::new();
        for (zone, counter) in dots {
            context.insert(dot(*zone, *counter));
        }
        context
    }

    /// Returns the explicit set of dots that `context` covers.
    fn covered_dots(context: &CausalContext) -> BTreeSet<Dot> {
        (0..4)
            .flat_map(|zone| (1..20).map(move |counter| dot(zone, counter)))
            .filter(|d| context.covers(*d))
            .collect()
    }

    fn any_context() -> impl Strategy<Value = CausalContext> {
        prop::collection::vec((0..4u16, 1..12u64), 0..14).prop_map(|dots| context(&dots))
    }

    fn any_vector() -> impl Strategy<Value = VersionVector> {
        prop::collection::vec(0..12u64, 4).prop_map(|ends| {
            (0..)
                .zip(ends)
                .map(|(zone, end)| (Incarnation::new(ZoneId(zone), 1), end))
                .collect()
        })
    }

    #[test]
    fn later_dot_does_not_cover_an_earlier_one() {
        let seen = context(&[(1, 6)]);
        assert!(seen.covers(dot(1, 6)));
        assert!(!seen.covers(dot(1, 5)));
    }

    #[test]
    fn dots_that_close_a_gap_are_absorbed_into_the_vector() {
        let seen = context(&[(1, 3), (1, 2), (1, 1), (1, 5)]);
        assert_eq!(seen.vector().get(dot(1, 1).incarnation), 3);
        assert_eq!(seen.dots(), [dot(1, 5)]);
    }

    #[test]
    fn fold_absorbs_received_dots_and_leaves_those_in_flight() {
        let mut seen = context(&[(1, 5), (1, 9), (2, 4)]);
        seen.fold(&std::iter::once((dot(1, 1).incarnation, 6)).collect());
        assert!(seen.covers(dot(1, 2)));
        assert_eq!(seen.dots(), [dot(1, 9), dot(2, 4)]);
    }

    #[test]
    fn non_canonical_bytes_are_rejected() {
        let mut good = Vec::new();
        context(&[(1, 1), (2, 7)]).encode(&mut good);
        let (first, second) = (&good[1..10], &good[10..]);
        assert_eq!(
            CausalContext::decode(&good).unwrap(),
            context(&[(1, 1), (2, 7)])
        );
        let swapped = [&[2], second, first].concat();
        let empty_entry = [&[1], &first[..7], &[0, 0]].concat();
        let overflow = [&[1], &first[..7], &[1, 1], &[0xff; 9][..], &[1]].concat();
        for bad in [swapped, empty_entry, overflow] {
            assert!(
                matches!(CausalContext::decode(&bad), Err(DecodeError::Malformed(_))),
                "{bad:?}"
            );
        }
        for end in 0..good.len() {
            assert!(CausalContext::decode(&good[..end]).is_err());
        }
    }

    proptest! {
        #[test]
        fn join_is_the_union_and_inclusion_the_subset(a in any_context(), b in any_context()) {
            let mut join = a.clone();
            join.join(&b);
            let union: BTreeSet<Dot> = covered_dots(&a).union(&covered_dots(&b)).copied().collect();
            prop_assert_eq!(covered_dots(&join), union);
            prop_assert_eq!(a.includes(&b), covered_dots(&b).is_subset(&covered_dots(&a)));
            let mut reverse = b.clone();
            reverse.join(&a);
            prop_assert_eq!(join, reverse);
        }

        #[test]
        fn equal_coverage_gives_equal_bytes(a in any_context()) {
            let mut again = CausalContext::new();
            for dot in covered_dots(&a).into_iter().rev() {
                again.insert(dot);
            }
            prop_assert_eq!(&again, &a);
            let mut bytes = Vec::new();
            a.encode(&mut bytes);
            prop_assert_eq!(CausalContext::decode(&bytes), Ok(a));
        }

        #[test]
        fn within_means_every_dot_is_covered(a in any_context(), v in any_vector()) {
            prop_assert_eq!(a.is_within(&v), covered_dots(&a).into_iter().all(|d| v.covers(d)));
        }

        #[test]
        fn fold_adds_only_received_dots(a in any_context(), v in any_vector()) {
            let mut folded = a.clone();
            folded.fold(&v);
            prop_assert!(folded.includes(&a));
            prop_assert!(covered_dots(&folded).into_iter().all(|d| a.covers(d) || v.covers(d)));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            if let Ok(context) = CausalContext::decode(&bytes) {
                let mut again = Vec::new();
                context.encode(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
