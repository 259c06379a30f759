//! Divides a core's time for anti-entropy among the rounds that it takes part in.
//!
//! All shards of a split or a rebuild run their rounds together. With a full page for each, the length
//! of a turn would grow with the number of shards.

use crate::limits::{ANTI_ENTROPY_FULL_SHARES, ANTI_ENTROPY_SHARES_MAX};

/// One round's part of the limits on pages and on unapplied records.
#[derive(Clone, Copy, Default)]
pub(crate) struct WorkShare {
    rounds: usize,
}

impl WorkShare {
    pub(crate) const fn among(rounds: usize) -> Self {
        Self { rounds }
    }

    /// Scales a limit that applies to a round that runs alone.
    pub(super) fn of(self, limit: usize) -> usize {
        let shares = self
            .rounds
            .clamp(ANTI_ENTROPY_FULL_SHARES, ANTI_ENTROPY_SHARES_MAX);
        (limit * ANTI_ENTROPY_FULL_SHARES).div_ceil(shares)
    }
}
