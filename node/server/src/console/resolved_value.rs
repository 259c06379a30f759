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
pub(super) enum ConflictResolution {
    /// Keep the version that has this dot, and discard the other displayed versions.
    Keep(String),
    /// Write a new value.
    Write(Bytes),
}

/// The content to write to a key. A `value` of `None` deletes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResolvedValue {
    pub(super) value: Option<Bytes>,
    /// The field names and values, if the content is a map. `value` is then only the map's text
    /// form.
    pub(super) fields: Vec<(Bytes, Bytes)>,
    /// The TTL, or 0 for no expiry.
    pub(super) ttl_ms: u64,
}

impl ConflictResolution {
    pub(super) fn from_json(item: &Value) -> Result<Self, Status> {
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
    pub(super) fn apply(
        &self,
        found: &[kv::Sibling],
        displayed: &CausalContext,
    ) -> Result<ResolvedValue, Status> {
        let was_displayed = |dot: &kv::Dot| displayed.covers(dot_from_wire(dot));
        match self {
            Self::Keep(dot) => {
                let mut found = found.iter();
                let kept =
                    found.find(|version| dots(version).any(|candidate| candidate.text == *dot));
                // Reject a counter that was incremented after it was displayed. The new increments
                // would survive the write as a sibling of the resolved value.
                let kept = kept.filter(|version| dots(version).all(was_displayed));
                let kept = kept
                    .ok_or_else(|| key_changed_error("the version that you chose to keep was changed or replaced by another write"))?;
                require_editable(kept)?;
                Ok(ResolvedValue {
                    value: (!kept.deleted).then(|| kept.value.clone()),
                    fields: map_fields(kept),
                    ttl_ms: remaining_ttl_ms(kept),
                })
            }
            Self::Write(value) => {
                let replaced = found
                    .iter()
                    .filter(|version| dots(version).any(was_displayed));
                if replaced.clone().next().is_none() {
                    return Err(key_changed_error(
                        "another write has replaced all the versions of the key that the console displayed",
                    ));
                }
                let mut live = replaced.filter(|version| !version.deleted);
                let all_expire = live.clone().all(|version| version.expires_at_ms > 0);
                let longest_ttl = live.by_ref().map(remaining_ttl_ms).max();
                Ok(ResolvedValue {
                    value: Some(value.clone()),
                    fields: Vec::new(),
                    ttl_ms: longest_ttl.filter(|_| all_expire).unwrap_or(0),
                })
            }
        }
    }
}

/// Returns the field names and values of `version`, or an empty list if it is not a map.
pub(super) fn map_fields(version: &kv::Sibling) -> Vec<(Bytes, Bytes)> {
    let fields = version.map.iter().flat_map(|map| &map.fields);
    fields
        .map(|field| (field.name.clone(), field.value.clone()))
        .collect()
}

/// Fails for a set, a sorted set or a list, which the console could write back only as its JSON text.
pub(super) fn require_editable(version: &kv::Sibling) -> Result<(), Status> {
    version.collection.as_ref().map_or(Ok(()), |collection| {
        let name = super::conflicts::collection_name(collection);
        Err(Status::failed_precondition(format!("the console cannot write this type, so the key was not modified: use `kv {name}`, `kv delete` or `kv resolve`")))
    })
}

fn key_changed_error(problem: &str) -> Status {
    Status::aborted(format!("{problem}: reload the key and try again"))
}

/// Returns the TTL with which a put expires at the same time as `version`. If the version is
/// already due to expire, this is 1 ms, because 0 means no expiry.
fn remaining_ttl_ms(version: &kv::Sibling) -> u64 {
    if version.expires_at_ms == 0 || version.deleted {
        return 0;
    }
    version.expires_in_ms.max(1)
}

pub(super) fn dots(version: &kv::Sibling) -> impl Iterator<Item = &kv::Dot> {
    let only = version.dot.iter().filter(|_| version.dots.is_empty());
    version.dots.iter().chain(only)
}

const fn dot_from_wire(dot: &kv::Dot) -> Dot {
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

    const NOW_MS: u64 = 3_600_000;

    /// Returns a version written in `zone` that expires in `ttl_ms`, or never if `ttl_ms` is 0.
    fn version(zone: u16, value: &'static str, ttl_ms: u64) -> kv::Sibling {
        kv::Sibling {
            value: value.into(),
            dot: Some(dot(zone, 1)),
            expires_at_ms: if ttl_ms == 0 { 0 } else { NOW_MS + ttl_ms },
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

    fn context_of(dots: &[(u16, u64)]) -> CausalContext {
        let mut context = CausalContext::new();
        for (zone, counter) in dots {
            context.insert(dot_from_wire(&dot(*zone, *counter)));
        }
        context
    }

    fn resolved(value: &'static str, ttl_ms: u64) -> ResolvedValue {
        let value = Some(value.into());
        ResolvedValue {
            value,
            fields: Vec::new(),
            ttl_ms,
        }
    }

    fn keep(dot: &str) -> ConflictResolution {
        ConflictResolution::Keep(dot.to_owned())
    }

    #[test]
    fn kept_version_retains_its_bytes_and_ttl() {
        let found = [version(1, "a\r\n", 7), version(2, "b", 0)];
        let displayed = context_of(&[(1, 1), (2, 1)]);
        assert_eq!(
            keep("1:1").apply(&found, &displayed).unwrap(),
            resolved("a\r\n", 7)
        );
        assert_eq!(
            keep("2:1").apply(&found, &displayed).unwrap(),
            resolved("b", 0)
        );
    }

    #[test]
    fn kept_version_that_is_due_to_expire_still_expires() {
        let due = kv::Sibling {
            expires_in_ms: 0,
            ..version(1, "a", 7)
        };
        let kept = keep("1:1").apply(&[due], &context_of(&[(1, 1)]));
        assert_eq!(kept.unwrap(), resolved("a", 1));
    }

    #[test]
    fn version_written_by_two_zones_can_be_kept_by_either_dot() {
        let both = kv::Sibling {
            dots: vec![dot(1, 1), dot(2, 4)],
            ..version(1, "a", 0)
        };
        let displayed = context_of(&[(1, 1), (2, 4)]);
        let kept = keep("2:4").apply(&[both], &displayed);
        assert_eq!(kept.unwrap(), resolved("a", 0));
    }

    #[test]
    fn counter_incremented_after_display_cannot_be_kept() {
        let incremented = kv::Sibling {
            dots: vec![dot(1, 1), dot(2, 4)],
            ..version(1, "12", 0)
        };
        let kept = keep("1:1").apply(&[incremented], &context_of(&[(1, 1)]));
        assert!(kept.unwrap_err().message().contains("reload the key"));
    }

    #[test]
    fn new_value_gets_the_longest_ttl_of_the_replaced_versions() {
        let resolution = ConflictResolution::Write("c".into());
        let all = context_of(&[(1, 1), (2, 1)]);
        let ttl_of = |versions: &[kv::Sibling]| resolution.apply(versions, &all).unwrap().ttl_ms;
        assert_eq!(ttl_of(&[version(1, "a", 7), version(2, "b", 9)]), 9);
        assert_eq!(ttl_of(&[version(1, "a", 7), version(2, "b", 0)]), 0);
        let deleted = kv::Sibling {
            deleted: true,
            ..version(2, "", 0)
        };
        assert_eq!(ttl_of(&[version(1, "a", 7), deleted]), 7);
        // The page did not display the second version, so its TTL is ignored.
        let with_new_write = [version(1, "a", 7), version(2, "b", 0)];
        assert_eq!(
            resolution
                .apply(&with_new_write, &context_of(&[(1, 1)]))
                .unwrap(),
            resolved("c", 7)
        );
    }

    #[test]
    fn resolution_fails_if_another_write_already_resolved_the_conflict() {
        let current = [version(3, "theirs", 0)];
        let displayed = context_of(&[(1, 1), (2, 1)]);
        for resolution in [keep("1:1"), ConflictResolution::Write("mine".into())] {
            let error = resolution.apply(&current, &displayed).unwrap_err();
            assert!(error.message().contains("reload the key"));
        }
    }

    #[test]
    fn request_must_set_exactly_one_of_choose_and_value() {
        assert_eq!(
            ConflictResolution::from_json(&json!({ "choose": "1:1" })).unwrap(),
            keep("1:1")
        );
        for params in [
            json!({}),
            json!({ "value": 7 }),
            json!({ "value": "a", "choose": "1:1" }),
        ] {
            assert!(ConflictResolution::from_json(&params).is_err(), "{params}");
        }
    }
}
