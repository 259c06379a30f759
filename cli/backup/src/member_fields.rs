//! Converts the members of sets, sorted sets and lists into the fields in which backups and restores
//! carry them.

use bytes::Bytes;
use meridian_causal::{
    CollectionKind, MEMBER_PREFIX, SUBKEY_PREFIX, Score, ScoreState, StoredMember, member_suffix,
};
use meridian_proto::kv::v1::{CollectionType, Member};

/// The position at which nodes store the first element of a new list.
const FIRST_POSITION: u64 = 1 << 63;

/// The id of the write that assigned a score. It must not be 0, which marks a score that an increment created.
const SCORE_ORIGIN: u64 = 1;

/// Returns the name and the value of the field that stores `member`. `index` is its index in a list.
///
/// Returns `None` if the type is unspecified or the score is NaN.
pub fn member_field(
    collection: CollectionType,
    index: u64,
    member: &Member,
) -> Option<(Bytes, Bytes)> {
    let (kind, suffix, score) = match collection {
        CollectionType::Unspecified => return None,
        CollectionType::Set => (CollectionKind::Set, member_suffix(&member.value), None),
        CollectionType::SortedSet => {
            let score = ScoreState::assigned(Score::new(member.score)?, SCORE_ORIGIN);
            (
                CollectionKind::SortedSet,
                member_suffix(&member.value),
                Some(score),
            )
        }
        CollectionType::List => {
            // An element that is placed by its index has the write id 0.
            let suffix = [FIRST_POSITION.checked_add(index)?.to_be_bytes(), [0; 8]];
            (CollectionKind::List, suffix.concat().into(), None)
        }
    };

    let stored = StoredMember {
        suffix,
        value: member.value.clone(),
        score,
    };
    Some((kind.field_name(&stored.suffix), stored.encode(kind)))
}

/// Returns whether nodes reserve this key for the parts of maps.
pub fn is_reserved_key(key: &[u8]) -> bool {
    key.starts_with(SUBKEY_PREFIX)
}

/// Returns whether nodes reserve this name of a map's field for the members of collections.
pub fn is_reserved_field(name: &[u8]) -> bool {
    name.starts_with(MEMBER_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(value: &[u8], score: f64) -> Member {
        Member {
            value: Bytes::copy_from_slice(value),
            score,
        }
    }

    #[test]
    fn nodes_decode_short_and_long_members_of_every_type() {
        for (collection, score) in [
            (CollectionType::Set, 0.0),
            (CollectionType::SortedSet, -2.5),
            (CollectionType::List, 0.0),
        ] {
            for value in [&b""[..], b"short", &[b'x'; 300]] {
                let (name, stored) = member_field(collection, 7, &member(value, score)).unwrap();
                let decoded = StoredMember::decode(&name, std::iter::once(&stored))
                    .unwrap()
                    .to_member();

                assert_eq!(
                    (&decoded.value[..], Some(decoded.score)),
                    (value, Score::new(score))
                );
                assert!(is_reserved_field(&name));
            }
        }
    }

    #[test]
    fn member_without_a_type_or_a_valid_score_has_no_field() {
        assert_eq!(
            member_field(CollectionType::Unspecified, 0, &member(b"m", 0.0)),
            None
        );
        assert_eq!(
            member_field(CollectionType::SortedSet, 0, &member(b"m", f64::NAN)),
            None
        );
    }
}
