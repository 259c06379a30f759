//! The keys that a client watches, each with its version at the time of `WATCH`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::read_set::KeyVersion;

#[derive(Debug, Default)]
pub(crate) struct WatchedKeys {
    versions: BTreeMap<Bytes, KeyVersion>,
    size_bytes: usize,
}

impl WatchedKeys {
    /// Adds a key. One that is already watched keeps its first version.
    pub(super) fn add(&mut self, key: &[u8], version: KeyVersion) {
        if !self.versions.contains_key(key) {
            self.size_bytes += key.len() + version.stamp.len() + size_of::<(Bytes, KeyVersion)>();
            // A slice would keep the connection's whole input buffer alive.
            self.versions.insert(Bytes::copy_from_slice(key), version);
        }
    }

    pub(super) const fn versions(&self) -> &BTreeMap<Bytes, KeyVersion> {
        &self.versions
    }

    pub(crate) const fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
