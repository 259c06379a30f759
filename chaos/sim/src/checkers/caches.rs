//! Checks that a client cache receives an invalidation for every change.
//!
//! If two reads of a key differ, an invalidation must name the key after the first read, and no
//! later than the first batch of invalidations after the second read.
//!
//! Expiry is not a write and is not checked, because a cache expires entries by itself. A replica
//! hides a version from its expiry time on, according to its own estimate of the cluster clock. A
//! replica whose estimate is behind, or that has just started and has none, can return the version
//! again.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;

/// The value and the expiry time of each version of a key.
type VisibleVersions = Vec<(Option<Bytes>, Option<u64>)>;

/// Tracks one client's reads of one shard and the invalidations that it has received since. The
/// client sends one request at a time.
#[derive(Debug, Default)]
pub struct CacheChecker {
    last_read: Option<BTreeMap<Bytes, VisibleVersions>>,
    /// The latest time on any node's clock during the most recent read.
    read_by_ms: u64,
    invalidated: BTreeSet<Bytes>,
    /// Keys that differed between two reads, each with a description of the old and new versions.
    changed: BTreeMap<Bytes, String>,
    invalidated_before: BTreeSet<Bytes>,
}

fn visible_versions(set: &SiblingSet) -> VisibleVersions {
    let versions = set.versions();
    versions
        .iter()
        .map(|version| (version.value(), version.expires_at_ms()))
        .collect()
}

impl CacheChecker {
    /// Records the result of a linearizable read of all live keys of the shard. No node's clock was
    /// past `read_by_ms` during the read.
    pub fn record_read(&mut self, keys: Vec<(Bytes, SiblingSet)>, read_by_ms: u64) {
        let previous_ms = std::mem::replace(&mut self.read_by_ms, read_by_ms);
        let was_hidden = |set: &SiblingSet| {
            let live = set.siblings().iter().filter(|sibling| sibling.is_live());
            live.filter_map(|sibling| sibling.expires_at_ms)
                .any(|at_ms| at_ms <= previous_ms)
        };
        let reappeared = keys.iter().filter(|(_, set)| was_hidden(set));
        let reappeared: BTreeSet<Bytes> = reappeared.map(|(key, _)| key.clone()).collect();
        let current: BTreeMap<_, _> = keys
            .into_iter()
            .map(|(key, set)| (key, visible_versions(&set)))
            .collect();
        if let Some(before) = &self.last_read {
            for key in before.keys().chain(current.keys()) {
                let (old, new) = (before.get(key), current.get(key));
                let expiry = old
                    .into_iter()
                    .flatten()
                    .any(|(_, expiry)| expiry.is_some());
                if old != new && !expiry && !reappeared.contains(key) {
                    self.changed
                        .insert(key.clone(), format!("{old:?} to {new:?}"));
                }
            }
        }
        self.invalidated_before = std::mem::take(&mut self.invalidated);
        self.last_read = Some(current);
    }

    /// Records an invalidation of `keys`, or of all keys if `None`.
    ///
    /// Returns the number of changed keys that required an invalidation, or an error message that
    /// names a changed key that did not get one.
    pub fn check_invalidation(&mut self, keys: Option<Vec<Bytes>>) -> Result<u64, String> {
        let Some(keys) = keys else {
            *self = Self::default();
            return Ok(0);
        };
        self.invalidated.extend(keys);
        let changed = std::mem::take(&mut self.changed);
        let is_invalidated =
            |key: &Bytes| self.invalidated.contains(key) || self.invalidated_before.contains(key);
        match changed.iter().find(|(key, _)| !is_invalidated(key)) {
            Some((key, how)) => Err(format!(
                "key {key:?} changed ({how}), but a client cache received no invalidation for it"
            )),
            None => Ok(changed.len().saturating_as::<u64>()),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector, ZoneId,
    };

    use super::*;

    /// Runs the checker on two reads: one of an empty shard at 1,000 ms, and one that returns a new
    /// key, for which the cache gets no invalidation. The key expires at `expires_at_ms`.
    fn key_appears_without_invalidation(expires_at_ms: Option<u64>) -> Result<u64, String> {
        let sibling = Sibling {
            dot: Dot::new(Incarnation::new(ZoneId(1), 1), 1),
            content: Content::Value(Bytes::from_static(b"v")),
            written_at: Hlc::default(),
            expires_at_ms,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        let mut set = SiblingSet::default();
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        let mut checker = CacheChecker::default();
        checker.record_read(Vec::new(), 1_000);
        checker.record_read(vec![(Bytes::from_static(b"k"), set)], 1_100);
        checker.check_invalidation(Some(Vec::new()))
    }

    #[test]
    fn version_expired_at_the_previous_read_needs_no_invalidation() {
        assert_eq!(key_appears_without_invalidation(Some(1_000)), Ok(0));
    }

    #[test]
    fn missed_write_is_detected_with_or_without_a_ttl() {
        assert!(key_appears_without_invalidation(Some(1_001)).is_err());
        assert!(key_appears_without_invalidation(None).is_err());
    }
}
