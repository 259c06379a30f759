//! A cache is told of every change: where two reads of a key differ, it is named between the first and the first telling after the second.
//!
//! Not judged: what has a time to live, which a cache lets end by itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::SiblingSet;

/// Of each version: its value, and when it ends.
type Shown = Vec<(Option<Bytes>, Option<u64>)>;

/// What one client has read of one shard, and what it was told since. It asks one thing at a time.
#[derive(Debug, Default)]
pub struct Cached {
    read: Option<BTreeMap<Bytes, Shown>>,
    named: BTreeSet<Bytes>,
    /// Found changed, with from what to what.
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
    /// All live keys of the shard, by a linearizable read.
    pub fn read(&mut self, keys: Vec<(Bytes, SiblingSet)>) {
        let now: BTreeMap<_, _> = keys
            .into_iter()
            .map(|(key, set)| (key, shown(&set)))
            .collect();
        if let Some(before) = &self.read {
            for key in before.keys().chain(now.keys()) {
                let (was, is) = (before.get(key), now.get(key));
                let ends = was.into_iter().flatten().any(|(_, ends)| ends.is_some());
                if was != is && !ends {
                    self.changed
                        .insert(key.clone(), format!("{was:?} to {is:?}"));
                }
            }
        }
        self.named_before = std::mem::take(&mut self.named);
        self.read = Some(now);
    }

    /// These keys may have changed; `None`: any. Returns how many had to be named, or says which was not.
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
                "a cache was not told that {key:?} has changed, from {how}"
            )),
            None => Ok(u64::try_from(changed.len()).unwrap_or(u64::MAX)),
        }
    }
}
