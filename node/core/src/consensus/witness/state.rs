//! The state that a replica keeps about the witness of its group.

use meridian_causal::{VersionVector, ZoneId};

use super::lag_detector::LagDetector;
use crate::config::WitnessBugs;

/// The volatile state of a replica whose group has a witness.
#[derive(Debug, Default)]
pub(in crate::consensus) struct WitnessState {
    pub(super) zone: ZoneId,
    /// The number of groups that share the limit on the witness's log.
    pub(super) sharing_groups: u64,
    pub(super) bugs: WitnessBugs,
    pub(super) lag: LagDetector,
    /// The index through which the log may be compacted, according to any leader so far.
    pub(super) discard_through: u64,
    /// At the leader, the writes that the witness has skipped because both data zones have them.
    pub(super) skipped: VersionVector,
    /// At the leader, the size of the entries that a lagging data zone lacks, and its limit.
    pub(super) backlog_bytes: u64,
    pub(super) backlog_bytes_max: u64,
}
