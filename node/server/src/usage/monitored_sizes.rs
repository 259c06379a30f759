//! The latest sizes on which quotas and full-disk messages are based.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;

/// The sizes that the node measures every second.
#[derive(Clone, Debug, Default)]
pub(crate) struct MonitoredSizes {
    /// The size of each keyspace that has a quota and a replica on this node, by lineage.
    pub(crate) quota_bytes: Arc<BTreeMap<KeyspaceId, u64>>,
    /// While the node is short of disk space, a sentence that names its largest keyspaces.
    pub(crate) largest: String,
}

impl MonitoredSizes {
    /// Returns the names of the keyspaces that have reached their quota.
    pub(crate) fn over_quota(&self, catalog: &Catalog) -> Vec<String> {
        let ratios = self.quota_ratios(catalog).into_iter();
        ratios
            .filter_map(|(name, ratio)| (ratio >= 1.0).then_some(name))
            .collect()
    }

    /// Returns each measured keyspace with its size divided by its quota.
    pub(crate) fn quota_ratios(&self, catalog: &Catalog) -> Vec<(String, f64)> {
        let ratio = |keyspace: &Keyspace| {
            let (bytes, max_bytes) = (
                self.quota_bytes.get(&keyspace.lineage)?,
                catalog.max_bytes(keyspace)?,
            );
            Some((keyspace.name.clone(), *bytes as f64 / max_bytes as f64))
        };
        catalog.open_keyspaces().filter_map(ratio).collect()
    }
}
