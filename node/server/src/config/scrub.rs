//! The `[scrub]` section of the configuration file.

use serde::Deserialize;

const DAY_MS: u64 = 86_400_000;

/// The longest accepted time between two passes.
pub(super) const INTERVAL_MS_MAX: u64 = 365 * DAY_MS;

/// The settings of the background scrub and of automatic rebuilds.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScrubConfig {
    /// The time between the starts of two passes. With 0, only an operator starts a pass.
    pub interval_ms: u64,
    /// The maximum rate at which a pass reads.
    pub bytes_per_s: u64,
    /// Whether a damaged node is rebuilt without an operator.
    pub rebuild: bool,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self {
            interval_ms: 7 * DAY_MS,
            bytes_per_s: 8 << 20,
            rebuild: true,
        }
    }
}
