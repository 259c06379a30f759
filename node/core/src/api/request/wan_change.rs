//! Requests that change the regions of zones, or a bandwidth cap.

/// A change to the catalog's [`WanSettings`](crate::catalog::wan_settings::WanSettings).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WanChange {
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
