//! The zones in which an `async` keyspace allows pops from lists.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::replication_policy::Mode;
use crate::catalog::{Catalog, Keyspace};

/// Specifies where an `async` keyspace with several zones allows pops from lists. Each zone decides a pop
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

impl Catalog {
    /// Returns the setting of a keyspace, whatever its mode.
    pub fn pop_policy(&self, keyspace: &Keyspace) -> PopPolicy {
        self.pop_policies
            .get(&keyspace.lineage)
            .copied()
            .unwrap_or_default()
    }

    /// Returns whether clients in `zone` may pop from the keyspace's lists.
    pub fn allows_pops(&self, keyspace: &Keyspace, zone: ZoneId) -> bool {
        let has_one_log = keyspace.policy.mode != Mode::Async || keyspace.policy.zones.len() == 1;
        has_one_log
            || [PopPolicy::Anywhere, PopPolicy::Zone(zone)].contains(&self.pop_policy(keyspace))
    }
}
