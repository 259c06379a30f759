//! Applies last-writer-wins to the versions of a backed-up key.
//!
//! This module builds a sibling set from the versions and lets the set pick the winner, so that
//! none of the set's rules are duplicated here.

use std::collections::BTreeSet;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, Sibling, SiblingDedup, SiblingSet,
    VersionVector, ZoneId,
};
use meridian_proto::admin::v1::BackupVersion;

/// Returns the versions that a read returns under last-writer-wins, or none if the newest is a
/// delete.
///
/// Versions with equal timestamps must be ordered oldest first.
pub fn lww_winners(versions: Vec<BackupVersion>) -> Vec<BackupVersion> {
    let set = to_sibling_set(&versions);
    let visible = set.lww_winner(SiblingDedup::Value);
    if !visible.has_live() {
        return Vec::new();
    }
    let visible: BTreeSet<u64> = visible
        .siblings()
        .iter()
        .map(|sibling| sibling.dot.counter)
        .collect();
    let numbered = (1..).zip(versions);
    let kept = numbered.filter(|(number, _)| visible.contains(number));
    kept.map(|(_, version)| version).collect()
}

/// Builds a sibling set in which `versions` are concurrent writes with sequence numbers starting
/// at 1.
fn to_sibling_set(versions: &[BackupVersion]) -> SiblingSet {
    let (replaced, received) = (CausalContext::new(), VersionVector::new());
    let mut set = SiblingSet::new();
    for (number, version) in (1..).zip(versions) {
        let sibling = Sibling {
            dot: Dot::new(Incarnation::new(ZoneId::GLOBAL, 0), number),
            content: content(version),
            written_at: Hlc::new(
                version.written_at_ms,
                version.written_at_order.saturating_as::<u16>(),
            ),
            expires_at_ms: Some(version.expires_at_ms).filter(|time| *time > 0),
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        set.apply(sibling, &replaced, &received);
    }
    set
}

fn content(version: &BackupVersion) -> Content {
    if version.deleted {
        Content::Tombstone
    } else {
        Content::Value(Bytes::clone(&version.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the winning values among `(value, written_at_ms, written_at_order)` tuples. An empty
    /// value represents a delete.
    fn winning_values(versions: &[(&'static str, u64, u32)]) -> Vec<Bytes> {
        let versions = versions
            .iter()
            .map(|(value, written_at_ms, written_at_order)| BackupVersion {
                value: (*value).into(),
                deleted: value.is_empty(),
                written_at_ms: *written_at_ms,
                written_at_order: *written_at_order,
                ..BackupVersion::default()
            });
        let winners = lww_winners(versions.collect()).into_iter();
        winners.map(|version| version.value).collect()
    }

    #[test]
    fn only_the_latest_version_is_returned() {
        assert_eq!(winning_values(&[("a", 5, 0), ("b", 4, 0)]), ["a"]);
        assert_eq!(winning_values(&[("a", 5, 1), ("b", 5, 0)]), ["a"]);
        assert_eq!(winning_values(&[("a", 5, 0), ("b", 5, 0)]), ["b"]);
        assert_eq!(winning_values(&[("a", 5, 0)]), ["a"]);
    }

    #[test]
    fn older_delete_and_equal_value_with_another_expiry_are_hidden() {
        assert_eq!(winning_values(&[("", 4, 0), ("a", 5, 0)]), ["a"]);
        let version = |written_at_ms| BackupVersion {
            value: "a".into(),
            written_at_ms,
            expires_at_ms: written_at_ms + 600,
            ..BackupVersion::default()
        };
        assert_eq!(lww_winners(vec![version(4), version(5)]), [version(5)]);
    }

    #[test]
    fn nothing_is_returned_if_the_latest_version_is_a_delete() {
        assert!(winning_values(&[("a", 4, 0), ("", 5, 0)]).is_empty());
        assert!(winning_values(&[]).is_empty());
    }
}
