//! Converts between the members of sets, sorted sets and lists and the fields in which backups and restores
//! carry them.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{
    CollectionKind, MEMBER_PREFIX, SUBKEY_PREFIX, Score, ScoreState, StoredMember, member_suffix,
};
use meridian_proto::admin::v1::BackupField;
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

/// Returns the values of each field, the visible one first.
fn group_by_name(fields: &[BackupField]) -> BTreeMap<&Bytes, Vec<&Bytes>> {
    let mut values = BTreeMap::<_, Vec<_>>::new();
    for field in fields {
        let version = field.version.iter();
        values
            .entry(&field.name)
            .or_default()
            .extend(version.map(|version| &version.value));
    }
    values
}

/// Returns the fields of a backed-up map as readers see them.
pub fn visible_fields(fields: &[BackupField]) -> BTreeMap<Bytes, Bytes> {
    let grouped = group_by_name(fields).into_iter();
    grouped
        .filter_map(|(name, values)| Some((name.clone(), Bytes::clone(values.first()?))))
        .collect()
}

/// Returns the type and the members of a backed-up collection, those of a list in order. Returns `None` if it has
/// no field, or one that is not a member of the same type as the others.
pub fn visible_members(fields: &[BackupField]) -> Option<(CollectionType, Vec<Member>)> {
    let (kind, _) = CollectionKind::of_field(&fields.first()?.name)?;
    let decode = |(name, values): (&Bytes, Vec<&Bytes>)| {
        CollectionKind::of_field(name).filter(|(other, _)| *other == kind)?;
        let member = StoredMember::decode(name, values.into_iter())?.to_member();
        Some(Member {
            value: member.value,
            score: member.score.get(),
        })
    };
    let members = group_by_name(fields)
        .into_iter()
        .map(decode)
        .collect::<Option<_>>()?;

    let collection = match kind {
        CollectionKind::Set => CollectionType::Set,
        CollectionKind::SortedSet => CollectionType::SortedSet,
        CollectionKind::List => CollectionType::List,
    };
    Some((collection, members))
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

    fn field((name, value): (Bytes, Bytes)) -> BackupField {
        let version = meridian_proto::admin::v1::BackupVersion {
            value,
            ..Default::default()
        };
        BackupField {
            name,
            version: Some(version),
        }
    }

    #[test]
    fn members_are_read_back_unless_their_types_are_mixed() {
        let members = vec![
            member(b"z", 0.0),
            member(&[7; 5000], 0.0),
            member(b"z", 0.0),
        ];
        let encode =
            |(index, member)| field(member_field(CollectionType::List, index, member).unwrap());
        let mut fields: Vec<_> = (0..).zip(&members).map(encode).collect();
        fields.reverse();
        assert_eq!(
            visible_members(&fields),
            Some((CollectionType::List, members))
        );

        fields.push(field(
            member_field(CollectionType::Set, 0, &member(b"z", 0.0)).unwrap(),
        ));
        assert_eq!(visible_members(&fields), None);
    }

    #[test]
    fn field_that_has_lost_is_not_visible() {
        let fields = ["won", "lost"].map(|value| field(("name".into(), value.into())));
        assert_eq!(
            visible_fields(&fields),
            [("name".into(), "won".into())].into()
        );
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
