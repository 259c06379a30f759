//! Store identities that record the feature level of the release that created the store.
//!
//! A cluster is bootstrapped at the first feature level, where every record must be readable by the oldest release. So no new field
//! can record that only new nodes took part. But the catalog holds the identity of every store, and all releases treat it as opaque:
//!
//! ```text
//! tag (32 bits) | feature level (32 bits) | random (64 bits)
//! ```
//!
//! Releases up to `9b32469` draw all 128 bits at random.

use crate::catalog::Catalog;
use crate::catalog::level::Level;

/// Distinguishes an identity with a level from a random one: `MRDN`.
const TAG: u128 = 0x4d52_444e;

/// The upper half of the identities that a release creates.
fn prefix(level: Level) -> u128 {
    TAG << 32 | u128::from(level.0)
}

/// The identity of a store created by a release that knows `level`. Uses the lower half of `random`.
pub(super) fn new(level: Level, random: u128) -> u128 {
    prefix(level) << 64 | random & u128::from(u64::MAX)
}

impl Catalog {
    /// Whether the cluster may be in an unfinished bootstrap by a release that knows `level`: it is still at the first level, and that
    /// release created every store that is registered so far.
    ///
    /// One node must still have its first store. Without this, an old cluster whose disks were all replaced would look like a new one.
    pub fn is_bootstrapping(&self, level: Level) -> bool {
        let mut stores = self.nodes.values().filter_map(|node| node.store);
        self.level == Level::FIRST
            && stores.all(|store| store >> 64 == prefix(level))
            && self.nodes.values().any(|node| node.generation == 0)
    }
}
