//! Clears, which delete the members of a large collection with one write.
//!
//! A clear hides the versions that its writer has seen. Each zone removes the hidden versions on its
//! own, once no write that is concurrent with the clear is still in flight.

use serde::{Deserialize, Serialize};

use crate::codec::{CanonicalReader, DecodeError, put_len, put_varint};
use crate::{Content, Sibling, SiblingSet, VersionVector};

/// The deletion of all members of a collection that one zone has seen.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Clear {
    /// The writes whose versions are deleted.
    pub covered: VersionVector,
    /// Only versions that started before this time are deleted. It is the cutoff of an expired
    /// collection, and otherwise `u64::MAX`.
    pub before_ms: u64,
}

impl Clear {
    /// Returns whether this clear deletes every version that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        self.before_ms >= other.before_ms && self.covered.includes(&other.covered)
    }

    /// Adds this clear to `clears`, and removes those that it makes redundant. Returns whether `clears`
    /// now deletes more than before.
    pub fn add_to(&self, clears: &mut Vec<Self>) -> bool {
        if clears.iter().any(|other| other.includes(self)) {
            return false;
        }
        let mut joined = self.clone();
        for other in clears
            .iter()
            .filter(|other| other.before_ms == self.before_ms)
        {
            joined.covered.join(&other.covered);
        }
        clears.retain(|other| !joined.includes(other));
        clears.push(joined);
        true
    }

    fn hides(&self, sibling: &Sibling) -> bool {
        sibling.is_live()
            && self.covered.covers(sibling.dot)
            && sibling.start_time_ms() < self.before_ms
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut vector = Vec::new();
        self.covered.encode(&mut vector);
        put_len(out, vector.len());
        out.extend_from_slice(&vector);
        put_varint(out, self.before_ms);
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            covered: VersionVector::decode(&reader.value()?)?,
            before_ms: reader.varint()?,
        })
    }
}

impl Content {
    /// Returns the clear, if the content is one.
    pub fn clear(&self) -> Option<&Clear> {
        if let Self::Clear(clear) = self {
            Some(clear)
        } else {
            None
        }
    }
}

impl SiblingSet {
    /// Returns the clears among the siblings.
    pub fn clears(&self) -> impl Iterator<Item = &Clear> {
        self.siblings()
            .iter()
            .filter_map(|sibling| sibling.content.clear())
    }

    /// For the record of a member, returns the set without the versions that `clears` delete, or
    /// `None` if they delete none.
    pub fn without_cleared(&self, clears: &[Clear]) -> Option<Self> {
        self.without(|sibling| clears.iter().any(|clear| clear.hides(sibling)))
    }

    /// For the record of a clear, returns the set without its clears, or `None` if it has none.
    pub fn without_clears(&self) -> Option<Self> {
        self.without(|sibling| sibling.content.clear().is_some())
    }

    /// Removes the matching siblings. If none remains, the last one becomes a tombstone, from which
    /// mirrors learn of the removal.
    fn without(&self, is_removed: impl Fn(&Sibling) -> bool) -> Option<Self> {
        let last = self
            .siblings()
            .iter()
            .rfind(|sibling| is_removed(sibling))?;
        let kept = self
            .siblings()
            .iter()
            .filter(|sibling| !is_removed(sibling));
        let mut kept: Vec<Sibling> = kept.cloned().collect();
        if kept.is_empty() {
            kept.push(Sibling {
                content: Content::Tombstone,
                expires_at_ms: None,
                ..last.clone()
            });
        }
        Some(Self::from_valid_parts(self.context().clone(), kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CausalContext, Dot, Hlc, Incarnation, ZoneId};

    fn dot(zone: u16, counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(zone), 1), counter)
    }

    fn clear(dots: &[Dot], before_ms: u64) -> Clear {
        let mut covered = VersionVector::new();
        for dot in dots {
            covered.advance(dot.incarnation, dot.counter);
        }
        Clear { covered, before_ms }
    }

    /// Returns a set with concurrent siblings that were written at the time 10.
    fn set(dots: &[Dot], content: &Content) -> SiblingSet {
        let mut set = SiblingSet::new();
        for &dot in dots {
            let sibling = Sibling {
                dot,
                content: content.clone(),
                written_at: Hlc::new(10, 0),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        set
    }

    #[test]
    fn clear_deletes_only_covered_versions_that_started_before_its_time() {
        let member = set(&[dot(1, 5), dot(2, 5)], &Content::Value("v".into()));
        let live = |clear| {
            let set = member.without_cleared(&[clear])?;
            Some(
                set.siblings()
                    .iter()
                    .filter(|sibling| sibling.is_live())
                    .count(),
            )
        };
        assert_eq!(live(clear(&[dot(1, 5), dot(2, 5)], 11)), Some(0));
        assert_eq!(live(clear(&[dot(1, 5), dot(2, 4)], 11)), Some(1));
        assert_eq!(live(clear(&[dot(1, 5), dot(2, 5)], 10)), None);
    }

    #[test]
    fn clears_are_joined_only_if_they_have_the_same_time() {
        let mut clears = vec![clear(&[dot(1, 5)], 10)];
        assert!(!clear(&[dot(1, 4)], 9).add_to(&mut clears));
        assert!(clear(&[dot(2, 1)], 10).add_to(&mut clears));
        assert!(clear(&[dot(3, 1)], 20).add_to(&mut clears));
        assert_eq!(
            clears,
            [clear(&[dot(1, 5), dot(2, 1)], 10), clear(&[dot(3, 1)], 20)]
        );
    }

    #[test]
    fn clear_survives_encoding_and_a_truncated_one_is_rejected() {
        let stored = set(
            &[dot(1, 6)],
            &Content::Clear(Box::new(clear(&[dot(1, 5)], u64::MAX))),
        );
        let mut bytes = Vec::new();
        stored.encode(&mut bytes);
        assert_eq!(SiblingSet::decode(&bytes), Ok(stored));
        bytes.pop();
        assert!(SiblingSet::decode(&bytes).is_err());
    }
}
