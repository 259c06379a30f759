//! The log operation that trims the outbox and keeps the replication lag measurable.

use meridian_causal::{Incarnation, VersionVector};
use serde::{Deserialize, Serialize};

use crate::store::keys::FirstMissingWrites;

/// A trim of the outbox, with the other zones' positions among the trimmed writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimOutboxOp {
    /// The last sequence number to drop, for each incarnation.
    pub through: VersionVector,
    /// The group's incarnation, to whose writes `first_missing` refers.
    pub incarnation: Incarnation,
    /// The other zones' positions after the trim.
    pub first_missing: FirstMissingWrites,
}
