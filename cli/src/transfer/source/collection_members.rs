//! Converts a JSON array from `kv export` or from a dump of Redis into the members of a set, a sorted set or a list.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::ambiguous_format::Ambiguity;

/// A member of a sorted set, written as an object or as a pair.
#[derive(Deserialize)]
struct ScoredMember<'a> {
    #[serde(borrow)]
    member: &'a RawValue,
    #[serde(borrow)]
    score: &'a RawValue,
}

pub(super) fn parse_members(
    json: &str,
    collection: CollectionType,
) -> Result<Vec<Member>, Ambiguity> {
    let items: Option<Vec<&RawValue>> = serde_json::from_str(json).ok();
    let member = |item: &RawValue| {
        if collection != CollectionType::SortedSet {
            return Some(Member {
                value: parse_value(item)?,
                score: 0.0,
            });
        }
        // The standard library reads every digit of the score exactly.
        let ScoredMember {
            member: value,
            score,
        } = serde_json::from_str(item.get()).ok()?;
        let score = score
            .get()
            .trim_matches('"')
            .parse()
            .ok()
            .filter(|score: &f64| !score.is_nan())?;
        Some(Member {
            value: parse_value(value)?,
            score,
        })
    };
    let members = items
        .filter(|items| !items.is_empty())
        .and_then(|items| items.into_iter().map(member).collect());
    let message = "a set or a list must be an array with at least one string, and a sorted set an array of pairs of a string and a score; \
        use --json-values to store the array as JSON text";
    members.ok_or_else(|| message.into())
}

fn parse_value(item: &RawValue) -> Option<Bytes> {
    let value: Value = serde_json::from_str(item.get()).ok()?;
    match value.as_object().filter(|object| object.len() == 1) {
        Some(object) => BASE64
            .decode(object.get("base64")?.as_str()?)
            .ok()
            .map(Bytes::from),
        None => Some(value.as_str()?.to_owned().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_members_are_read_back_exactly() {
        let members =
            [(&b"text"[..], 0.1 + 0.2), (b"\xff", f64::NEG_INFINITY)].map(|(value, score)| {
                Member {
                    value: value.into(),
                    score,
                }
            });
        let mut object = serde_json::Map::new();
        crate::json::set_members(&mut object, CollectionType::SortedSet, &members);
        assert_eq!(
            parse_members(&object["sorted_set"].to_string(), CollectionType::SortedSet).ok(),
            Some(members.to_vec())
        );
    }

    #[test]
    fn other_arrays_are_rejected() {
        for json in ["[]", "{}", "[1]", r#"[["a",1]]"#, r#"[{"base64":"!"}]"#] {
            assert!(parse_members(json, CollectionType::List).is_err(), "{json}");
        }
        for json in [r#"["a"]"#, r#"[["a","nan"]]"#, r#"[["a",1,2]]"#] {
            assert!(
                parse_members(json, CollectionType::SortedSet).is_err(),
                "{json}"
            );
        }
    }
}
