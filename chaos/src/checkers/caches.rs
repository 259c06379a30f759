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

use bytes::Bytes;
use meridian_causal::SiblingSet;

/// The value and the expiry time of each version of a key.
type Shown = Vec<(Option<Bytes>, Option<u64>)>;

/// Tracks one client's reads of one shard and the invalidations that it has received since. The
/// client sends one request at a time.
#[derive(Debug, Default)]
pub struct Cached {
    read: Option<BTreeMap<Bytes, Shown>>,
    /// The latest time on any node's clock during the most recent read.
    read_by_ms: u64,
    named: BTreeSet<Bytes>,
    /// Keys that differed between two reads, each with a description of the old and new versions.
    changed: BTreeMap<Bytes, String>,
    named_before: BTreeSet<Bytes>,
}

fn shown(set: &SiblingSet) -> Shown {
    let versions = set.versions();
    versions
        .iter()
        .map(|version| (version.value(), version.expires_at_ms()))
        .collect()
}

impl Cached {
    /// Records the result of a linearizable read of all live keys of the shard. No node's clock was
    /// past `read_by_ms` during the read.
    pub fn read(&mut self, keys: Vec<(Bytes, SiblingSet)>, read_by_ms: u64) {
        let previous_ms = std::mem::replace(&mut self.read_by_ms, read_by_ms);
        let was_hidden = |set: &SiblingSet| {
            let live = set.siblings().iter().filter(|sibling| sibling.is_live());
            live.filter_map(|sibling| sibling.expires_at_ms)
                .any(|at_ms| at_ms <= previous_ms)
        };
        let reappeared = keys.iter().filter(|(_, set)| was_hidden(set));
        let reappeared: BTreeSet<Bytes> = reappeared.map(|(key, _)| key.clone()).collect();
        let now: BTreeMap<_, _> = keys
            .into_iter()
            .map(|(key, set)| (key, shown(&set)))
            .collect();
        if let Some(before) = &self.read {
            for key in before.keys().chain(now.keys()) {
                let (was, is) = (before.get(key), now.get(key));
                let ends = was.into_iter().flatten().any(|(_, ends)| ends.is_some());
                if was != is && !ends && !reappeared.contains(key) {
                    self.changed
                        .insert(key.clone(), format!("{was:?} to {is:?}"));
                }
            }
        }
        self.named_before = std::mem::take(&mut self.named);
        self.read = Some(now);
    }

    /// Records an invalidation of `keys`, or of all keys if `None`.
    ///
    /// Returns the number of changed keys that required an invalidation, or an error message that
    /// names a changed key that did not get one.
    pub fn told(&mut self, keys: Option<Vec<Bytes>>) -> Result<u64, String> {
        let Some(keys) = keys else {
            *self = Self::default();
            return Ok(0);
        };
        self.named.extend(keys);
        let changed = std::mem::take(&mut self.changed);
        let is_named = |key: &Bytes| self.named.contains(key) || self.named_before.contains(key);
        match changed.iter().find(|(key, _)| !is_named(key)) {
            Some((key, how)) => Err(format!(
                "key {key:?} changed ({how}), but a client cache received no invalidation for it"
            )),
            None => Ok(u64::try_from(changed.len()).unwrap_or(u64::MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector, ZoneId,
    };

    use super::*;

    /// Reads an empty shard at 1,000 ms, then reads a key that expires at `expires_at_ms` and that
    /// no invalidation names.
    fn unnamed_key_appears(expires_at_ms: Option<u64>) -> Result<u64, String> {
        let sibling = Sibling {
            dot: Dot::new(Incarnation::new(ZoneId(1), 1), 1),
            content: Content::Value(Bytes::from_static(b"v")),
            written_at: Hlc::default(),
            expires_at_ms,
            op_id: None,
            transaction: None,
        };
        let mut set = SiblingSet::default();
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        let mut cached = Cached::default();
        cached.read(Vec::new(), 1_000);
        cached.read(vec![(Bytes::from_static(b"k"), set)], 1_100);
        cached.told(Some(Vec::new()))
    }

    #[test]
    fn a_version_that_had_expired_by_the_previous_read_needs_no_invalidation() {
        assert_eq!(unnamed_key_appears(Some(1_000)), Ok(0));
    }

    #[test]
    fn a_missed_write_is_found_with_or_without_a_ttl() {
        assert!(unnamed_key_appears(Some(1_001)).is_err());
        assert!(unnamed_key_appears(None).is_err());
    }
}
