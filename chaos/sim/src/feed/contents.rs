//! The contents of a keyspace as an application sees them, in the store or in a consumer's copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{SiblingDedup, SiblingSet};

use crate::rng::MS;

pub(super) const KEYSPACE: &str = "feed";

/// The interval at which the clients act.
pub(super) const STEP_NS: u64 = 10 * MS;

/// The value and the expiry time of each version of each key that exists. A concurrent delete has no value.
pub(crate) type Contents = BTreeMap<Bytes, Vec<(Option<Bytes>, Option<u64>)>>;

/// Stores the versions that a read or an event has returned for `key`.
pub(crate) fn store(contents: &mut Contents, key: Bytes, set: &SiblingSet) {
    if !set.has_live() {
        contents.remove(&key);
        return;
    }

    let versions = set.versions_by(SiblingDedup::Content);
    let versions = versions.iter().map(|version| {
        let is_live = version.is_live();
        (
            version.value().filter(|_| is_live),
            version.expires_at_ms().filter(|_| is_live),
        )
    });
    let mut versions: Vec<_> = versions.collect();
    versions.sort_unstable();
    contents.insert(key, versions);
}

/// Describes the first key in which a consumer's `copy` differs from the `stored` contents.
pub(crate) fn difference(copy: &Contents, stored: &Contents) -> Option<String> {
    let keys: BTreeSet<&Bytes> = copy.keys().chain(stored.keys()).collect();
    let key = keys
        .into_iter()
        .find(|key| copy.get(*key) != stored.get(*key))?;
    Some(format!(
        "has {:?} for {key:?}, and a read returns {:?}",
        copy.get(key),
        stored.get(key)
    ))
}
