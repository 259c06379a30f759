//! The zones in which an `async` keyspace allows pops.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

/// Specifies where an `async` keyspace with several zones allows pops. Each zone decides a pop
/// on its own, so two zones can pop the same element.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PopPolicy {
    /// In no zone.
    #[default]
    Reject,
    /// Only in this zone.
    Zone(ZoneId),
    /// In every zone. The application accepts duplicates.
    Anywhere,
}
