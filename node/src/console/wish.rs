//! Computes the value that results from a user's resolution of a conflict, by the same rules as
//! `kv resolve`.
//!
//! A version that the user keeps retains its bytes and its TTL. A new value gets the longest TTL of
//! the versions that it replaces.

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot, Incarnation};
use meridian_proto::kv::v1 as kv;
use serde_json::Value;
use tonic::Status;

/// A user's choice of how to resolve a conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// Keep the version that has this dot.
    Keep(String),
    /// Write a new value.
    Write(Bytes),
}

/// The content to write to a key. A `value` of `None` deletes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Left {
    pub(super) value: Option<Bytes>,
    /// The field names and values, if the content is a map. `value` is then only the map's text
    /// form.
    pub(super) fields: Vec<(Bytes, Bytes)>,
    /// The TTL, or 0 for no expiry.
    pub(super) ttl_ms: u64,
}

impl Wish {
    pub(super) fn of(item: &Value) -> Result<Self, Status> {
        match (item["choose"].as_str(), item["value"].as_str()) {
            (Some(dot), None) => Ok(Self::Keep(dot.to_owned())),
            (None, Some(value)) => Ok(Self::Write(value.to_owned().into())),
            _ => Err(Status::invalid_argument(
                "to resolve a conflict, set exactly one of `choose` (the version to keep) and `value` (a new text value)",
            )),
        }
    }

    /// Returns the content that results from this resolution.
    ///
    /// `found` has the key's current versions, and `displayed` covers the versions that the user
    /// saw. Fails if another write has changed the chosen version, or has replaced all displayed
    /// versions.
    pub(super) fn left_of(
        &self,
        found: &[kv::Sibling],
        shown: &CausalContext,
    ) -> Result<Left, Status> {
        let is_shown = |dot: &kv::Dot| shown.covers(dot_of(dot));
        match self {
            Self::Keep(dot) => {
                let mut found = found.iter();
                let kept = found.find(|version| dots(version).any(|of| of.text == *dot));
                // Reject a counter that was incremented after it was displayed. The new increments
                // would survive the write as a sibling of the resolved value.
                let kept = kept.filter(|version| dots(version).all(is_shown));
                let kept = kept
                    .ok_or_else(|| changed("the version that you chose to keep was changed or replaced by another write"))?;
                Ok(Left {
                    value: (!kept.deleted).then(|| kept.value.clone()),
                    fields: fields_of(kept),
                    ttl_ms: ttl_ms(kept),
                })
            }
            Self::Write(value) => {
                let replaced = found.iter().filter(|version| dots(version).any(is_shown));
                if replaced.clone().next().is_none() {
                    return Err(changed(
                        "another write has replaced all the versions of the key that the console displayed",
                    ));
                }
                let mut live = replaced.filter(|version| !version.deleted);
                let is_left = live.clone().all(|version| version.expires_at_ms > 0);
                let last = live.by_ref().map(ttl_ms).max();
                Ok(Left {
                    value: Some(value.clone()),
                    fields: Vec::new(),
                    ttl_ms: last.filter(|_| is_left).unwrap_or(0),
                })
            }
        }
    }
}

/// Returns the field names and values of `version`, or an empty list if it is not a map.
pub(super) fn fields_of(version: &kv::Sibling) -> Vec<(Bytes, Bytes)> {
    let fields = version.map.iter().flat_map(|map| &map.fields);
    fields
        .map(|field| (field.name.clone(), field.value.clone()))
        .collect()
}

fn changed(what: &str) -> Status {
    Status::aborted(format!("{what}: reload the key and try again"))
}

/// Returns the TTL with which a put expires at the same time as `version`. If the version is
/// already due to expire, this is 1 ms, because 0 means no expiry.
fn ttl_ms(version: &kv::Sibling) -> u64 {
    if version.expires_at_ms == 0 || version.deleted {
        return 0;
    }
    version.expires_in_ms.max(1)
}

pub(super) fn dots(version: &kv::Sibling) -> impl Iterator<Item = &kv::Dot> {
    let only = version.dot.iter().filter(|_| version.dots.is_empty());
    version.dots.iter().chain(only)
}

const fn dot_of(dot: &kv::Dot) -> Dot {
    Dot {
        incarnation: Incarnation::from_raw(dot.incarnation),
        counter: dot.counter,
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;
    use serde_json::json;

    use super::*;

    const ENDS_MS: u64 = 3_600_000;

    /// Returns a version written in `zone` that expires in `ttl_ms`, or never if `ttl_ms` is 0.
    fn version(zone: u16, value: &'static str, ttl_ms: u64) -> kv::Sibling {
        kv::Sibling {
            value: value.into(),
            dot: Some(dot(zone, 1)),
            expires_at_ms: if ttl_ms == 0 { 0 } else { ENDS_MS + ttl_ms },
            expires_in_ms: ttl_ms,
            ..kv::Sibling::default()
        }
    }

    fn dot(zone: u16, counter: u64) -> kv::Dot {
        kv::Dot {
            text: format!("{zone}:{counter}"),
            incarnation: Incarnation::new(ZoneId(zone), 1).raw(),
            counter,
            ..kv::Dot::default()
        }
    }

    fn shown(dots: &[(u16, u64)]) -> CausalContext {
        let mut context = CausalContext::new();
        for (zone, counter) in dots {
            context.insert(dot_of(&dot(*zone, *counter)));
        }
        context
    }

    fn left(value: &'static str, ttl_ms: u64) -> Left {
        let value = Some(value.into());
        Left {
            value,
            fields: Vec::new(),
            ttl_ms,
        }
    }

    fn keep(dot: &str) -> Wish {
        Wish::Keep(dot.to_owned())
    }

    #[test]
    fn what_is_kept_keeps_its_bytes_and_its_time() {
        let found = [version(1, "a\r\n", 7), version(2, "b", 0)];
        let shown = shown(&[(1, 1), (2, 1)]);
        assert_eq!(
            keep("1:1").left_of(&found, &shown).unwrap(),
            left("a\r\n", 7)
        );
        assert_eq!(keep("2:1").left_of(&found, &shown).unwrap(), left("b", 0));
    }

    #[test]
    fn what_is_due_is_not_kept_for_ever() {
        let due = kv::Sibling {
            expires_in_ms: 0,
            ..version(1, "a", 7)
        };
        let kept = keep("1:1").left_of(&[due], &shown(&[(1, 1)]));
        assert_eq!(kept.unwrap(), left("a", 1));
    }

    #[test]
    fn a_version_that_two_zones_wrote_is_kept_by_either_dot() {
        let both = kv::Sibling {
            dots: vec![dot(1, 1), dot(2, 4)],
            ..version(1, "a", 0)
        };
        let shown = shown(&[(1, 1), (2, 4)]);
        let kept = keep("2:4").left_of(&[both], &shown);
        assert_eq!(kept.unwrap(), left("a", 0));
    }

    #[test]
    fn a_count_that_has_grown_since_it_was_shown_is_not_kept() {
        let grown = kv::Sibling {
            dots: vec![dot(1, 1), dot(2, 4)],
            ..version(1, "12", 0)
        };
        let kept = keep("1:1").left_of(&[grown], &shown(&[(1, 1)]));
        assert!(kept.unwrap_err().message().contains("reload the key"));
    }

    #[test]
    fn a_text_of_ones_own_lasts_as_long_as_the_last_of_what_it_replaces() {
        let wish = Wish::Write("c".into());
        let all = shown(&[(1, 1), (2, 1)]);
        let lasts = |versions: &[kv::Sibling]| wish.left_of(versions, &all).unwrap().ttl_ms;
        assert_eq!(lasts(&[version(1, "a", 7), version(2, "b", 9)]), 9);
        assert_eq!(lasts(&[version(1, "a", 7), version(2, "b", 0)]), 0);
        let deleted = kv::Sibling {
            deleted: true,
            ..version(2, "", 0)
        };
        assert_eq!(lasts(&[version(1, "a", 7), deleted]), 7);
        // The page did not display the second version, so its TTL is ignored.
        let came = [version(1, "a", 7), version(2, "b", 0)];
        assert_eq!(
            wish.left_of(&came, &shown(&[(1, 1)])).unwrap(),
            left("c", 7)
        );
    }

    #[test]
    fn what_somebody_else_has_settled_is_not_put_in_conflict_again() {
        let settled = [version(3, "theirs", 0)];
        let shown = shown(&[(1, 1), (2, 1)]);
        for wish in [keep("1:1"), Wish::Write("mine".into())] {
            let refused = wish.left_of(&settled, &shown).unwrap_err();
            assert!(refused.message().contains("reload the key"));
        }
    }

    #[test]
    fn a_key_is_settled_in_one_way() {
        assert_eq!(Wish::of(&json!({ "choose": "1:1" })).unwrap(), keep("1:1"));
        for asked in [
            json!({}),
            json!({ "value": 7 }),
            json!({ "value": "a", "choose": "1:1" }),
        ] {
            assert!(Wish::of(&asked).is_err(), "{asked}");
        }
    }
}
