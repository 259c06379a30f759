//! The members of a collection, and the fields that store them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CollectionKind, Score, ScoreState};
use crate::map::Map;
use crate::sibling_set::SiblingSet;

/// The length up to which a member is its own suffix. Longer members that share this many bytes are stored in the
/// order of their hashes.
pub const INLINE_BYTES_MAX: usize = 256;

/// A member of a set or a sorted set, or an element of a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The content.
    pub value: Bytes,
    /// The score. It is 0 except in a sorted set.
    pub score: Score,
}

/// Returns the part of a field's name that identifies `member` in a set or a sorted set.
pub fn member_suffix(member: &Bytes) -> Bytes {
    match member.split_at_checked(INLINE_BYTES_MAX) {
        Some((start, [_, ..])) => [start, blake3::hash(member).as_bytes()].concat().into(),
        Some(_) | None => member.clone(),
    }
}

/// A member in the form in which its field stores it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredMember {
    /// The part of the field's name after the type tag.
    pub suffix: Bytes,
    /// The content.
    pub value: Bytes,
    /// The score, in a sorted set.
    pub score: Option<ScoreState>,
}

impl StoredMember {
    /// Decodes a field from the values of its concurrent versions, newest first. Returns `None` if there is
    /// no version, if one is malformed, or if `name` is a field of a map.
    pub fn decode<'v>(name: &[u8], mut values: impl Iterator<Item = &'v Bytes>) -> Option<Self> {
        let (kind, suffix) = CollectionKind::of_field(name)?;
        let (suffix, mut value) = (Bytes::copy_from_slice(suffix), values.next()?.clone());
        let mut score = None;
        match kind {
            CollectionKind::SortedSet => {
                let merged = score.insert(ScoreState::read(&mut value)?);
                let others = values.map(|other| ScoreState::read(&mut other.clone()));
                merged.merge(&others.collect::<Option<Vec<_>>>()?);
            }
            CollectionKind::List if suffix.len() != 2 * size_of::<u64>() => return None,
            CollectionKind::List | CollectionKind::Set => {}
        }
        if kind != CollectionKind::List && suffix.len() <= INLINE_BYTES_MAX {
            value = suffix.clone();
        }
        Some(Self {
            suffix,
            value,
            score,
        })
    }

    /// Returns the member with this sort key, if the key says everything about it. It does for a short member of a set.
    pub fn from_sort_key(kind: CollectionKind, key: &Bytes) -> Option<Self> {
        (kind == CollectionKind::Set && key.len() <= INLINE_BYTES_MAX).then(|| Self {
            suffix: key.clone(),
            value: key.clone(),
            score: None,
        })
    }

    /// Returns the value of the field that stores this member in a collection of type `kind`.
    pub fn encode(&self, kind: CollectionKind) -> Bytes {
        let is_inline = kind != CollectionKind::List && self.suffix.len() <= INLINE_BYTES_MAX;
        let value = if is_inline {
            Bytes::new()
        } else {
            self.value.clone()
        };
        match &self.score {
            Some(score) => [&score.encode()[..], &value].concat().into(),
            None => value,
        }
    }

    /// Returns the key by which the members of a collection are ordered: the score, if any, and the suffix.
    pub fn sort_key(&self) -> Bytes {
        match &self.score {
            Some(state) => [&state.score().to_sortable()[..], &self.suffix]
                .concat()
                .into(),
            None => self.suffix.clone(),
        }
    }

    /// Returns the key by which clients expect a sorted set to be ordered: the score and the whole content.
    pub fn content_order(&self) -> (Score, Bytes) {
        let Member { value, score } = self.to_member();
        (score, value)
    }

    /// Returns the member as clients see it.
    pub fn to_member(&self) -> Member {
        Member {
            value: self.value.clone(),
            score: self.score.as_ref().map_or(Score::ZERO, ScoreState::score),
        }
    }
}

impl SiblingSet {
    /// For the record of a field, returns the values of its live versions, newest first. There are none
    /// if the field has expired at `cutoff_ms`.
    pub fn field_values(&self, cutoff_ms: u64) -> Vec<&Bytes> {
        if self.field_version(cutoff_ms).is_none() {
            return Vec::new();
        }
        let mut live: Vec<_> = self.siblings().iter().collect();
        live.sort_unstable_by_key(|sibling| (sibling.written_at, sibling.dot));
        live.iter()
            .rev()
            .filter_map(|sibling| sibling.content.value())
            .collect()
    }
}

impl Map {
    /// Returns the members of the visible type, in the collection's order. A map has none.
    pub fn members(&self) -> Vec<StoredMember> {
        let is_visible =
            |name: &[u8]| CollectionKind::of_field(name).map(|(kind, _)| kind) == self.kind();
        let fields = self.fields().iter().filter(|field| is_visible(&field.name));
        let decoded = fields.filter_map(|field| {
            let end = self
                .losers()
                .partition_point(|loser| loser.name <= field.name);
            let losers = self.losers().iter().take(end).rev();
            let versions =
                std::iter::once(field).chain(losers.take_while(|loser| loser.name == field.name));
            StoredMember::decode(&field.name, versions.map(|version| &version.value))
        });
        let mut members: Vec<StoredMember> = decoded.collect();
        members.sort_by_cached_key(StoredMember::sort_key);
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_any_length_is_decoded_from_its_field() {
        for length in [0, 1, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1, 1 << 20] {
            for kind in [CollectionKind::Set, CollectionKind::SortedSet] {
                let value = Bytes::from(vec![7; length]);
                let score = (kind == CollectionKind::SortedSet)
                    .then(|| ScoreState::assigned(Score::ZERO, 9));
                let member = StoredMember {
                    suffix: member_suffix(&value),
                    value,
                    score,
                };
                assert!(member.suffix.len() <= INLINE_BYTES_MAX + 32);
                let decoded = StoredMember::decode(
                    &kind.field_name(&member.suffix),
                    [&member.encode(kind)].into_iter(),
                );
                assert_eq!(decoded, Some(member));
            }
        }
    }

    #[test]
    fn malformed_fields_are_not_members() {
        let decode = |name: &[u8], value: &'static [u8]| {
            StoredMember::decode(name, [&Bytes::from(value)].into_iter())
        };
        assert_eq!(decode(b"field", b"value"), None);
        assert_eq!(
            decode(&CollectionKind::List.field_name(b"short"), b"value"),
            None
        );
        assert_eq!(
            decode(&CollectionKind::SortedSet.field_name(b"m"), &[0; 64]),
            None
        );
    }
}
