//! Requests that change the read leases of a keyspace, the regions of zones, or a bandwidth cap.

use serde::{Deserialize, Serialize};

use super::keyspace::KeyspaceRequest;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::wan_settings::ReadLeases;

/// A change to the catalog's [`WanSettings`](crate::catalog::wan_settings::WanSettings).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WanChange {
    /// Sets the read leases of a keyspace, or where its lists may be popped. The accompanying changes take
    /// effect with it or not at all.
    Keyspace {
        /// The keyspace's name.
        name: String,
        /// The new read leases, if they change.
        leases: Option<ReadLeases>,
        /// Where lists may be popped, if that changes.
        pops: Option<crate::catalog::pop_policy::PopPolicy>,
        /// A request that creates or alters the keyspace first.
        combined_with: Option<KeyspaceRequest>,
        /// A conflict policy to set as well.
        conflicts: Option<ConflictPolicy>,
    },
    /// Assigns zones to a region.
    Region {
        /// The names of the zones.
        zones: Vec<String>,
        /// The region's name, or `None` to remove the zones from their regions.
        region: Option<String>,
    },
    /// Caps the bulk traffic between two zones.
    BandwidthCap {
        /// The names of the zones.
        zones: [String; 2],
        /// The cap for each direction, or `None` to remove it.
        bits_per_s: Option<u64>,
    },
}
