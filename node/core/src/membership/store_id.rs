//! Generates store ids (the unique id of a node's data directory) that record the feature level, or
//! format version, of the release that created the store.
//!
//! A cluster is bootstrapped at the first feature level, where every record must be readable by the
//! oldest release. So no new field can record that only new nodes took part. But the catalog holds
//! the id of every store, and all releases treat that id as opaque:
//!
//! ```text
//! tag (32 bits) | feature level (32 bits) | random (64 bits)
//! ```
//!
//! Releases up to `9b32469` generate all 128 bits at random.

use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;

/// Distinguishes a store id that contains a feature level from a fully random one: `MRDN` in ASCII.
const TAG: u128 = 0x4d52_444e;

/// Returns the upper half of the store ids that a release with the feature level `level` creates.
fn prefix(level: FeatureLevel) -> u128 {
    TAG << 32 | u128::from(level.0)
}

/// Returns the id for a store created by a release that supports `level`. Uses the lower half of
/// `random`.
pub(super) fn new(level: FeatureLevel, random: u128) -> u128 {
    prefix(level) << 64 | random & u128::from(u64::MAX)
}

impl Catalog {
    /// Returns whether the cluster may be in an unfinished bootstrap by a release that supports
    /// `level`: the cluster is still at the first feature level, and that release created every
    /// store that is registered so far.
    ///
    /// At least one node must still have its first store. Without this, an old cluster whose disks
    /// were all replaced would look like a new one.
    pub fn is_bootstrapping(&self, level: FeatureLevel) -> bool {
        let mut stores = self.nodes.values().filter_map(|node| node.store);
        self.level == FeatureLevel::FIRST
            && stores.all(|store| store >> 64 == prefix(level))
            && self.nodes.values().any(|node| node.generation == 0)
    }
}
