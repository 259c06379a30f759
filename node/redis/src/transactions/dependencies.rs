//! The conditions under which the reads of one attempt are still valid.
//!
//! A key is compared by its stamp, which shows that it has not changed. A collection can instead be compared
//! by the results of the operations on it, which tolerates unrelated changes. But results can change back, so
//! they show only that the reads are valid at the instant of the comparison.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::compare::Compare;

use super::read_set::ReadSet;
use super::watched_keys::WatchedKeys;
use crate::overlay::TxnOverlay;

/// The keys that the outcome of an attempt depends on.
pub(super) struct Dependencies<'a> {
    pub(super) read_set: &'a ReadSet,
    /// The keys that must be unchanged.
    keys: BTreeSet<&'a Bytes>,
    /// The operations on the other collections, with their results.
    results: Vec<kv::MembersAre>,
}

impl<'a> Dependencies<'a> {
    pub(super) fn new(
        overlay: &'a TxnOverlay,
        read_set: &'a ReadSet,
        watched: &'a WatchedKeys,
    ) -> Self {
        let read = overlay.dependencies().iter();
        let keys: BTreeSet<&Bytes> = read
            .chain(watched.versions().keys())
            .chain(overlay.members.heavily_used_keys())
            .collect();

        // An unchanged key also has unchanged results.
        let results = overlay.members.comparisons();
        let results = results.filter(|results| !keys.contains(&results.key));
        Self {
            read_set,
            results: results.collect(),
            keys,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.results.len()
    }

    pub(super) const fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub(super) fn has_absent_key(&self) -> bool {
        let is_absent = |key| self.read_set.version(key).is_some_and(|read| !read.exists);
        self.all_keys().any(is_absent)
    }

    /// Returns conditions that compare collections by their results, or `None` if a key has no stamp.
    pub(super) fn by_results(&self) -> Option<Vec<kv::Compare>> {
        let results = self.results.iter().cloned().map(|results| {
            Some(kv::Compare {
                compare: Some(Compare::Members(results)),
            })
        });
        let unchanged = self.keys.iter().map(|key| self.unchanged(key));
        results.chain(unchanged).collect()
    }

    /// Returns conditions that compare only stamps, or `None` if a key has no stamp.
    pub(super) fn by_stamps(&self) -> Option<Vec<kv::Compare>> {
        self.all_keys().map(|key| self.unchanged(key)).collect()
    }

    fn all_keys(&self) -> impl Iterator<Item = &Bytes> {
        let collections = self.results.iter().map(|results| &results.key);
        self.keys.iter().copied().chain(collections)
    }

    fn unchanged(&self, key: &Bytes) -> Option<kv::Compare> {
        let stamp = self.read_set.version(key)?.stamp;
        (!stamp.is_empty()).then(|| kv::Compare {
            compare: Some(Compare::Unchanged(kv::Unchanged {
                key: key.clone(),
                stamp,
            })),
        })
    }
}
