//! Measures the age of the mirrors that this node serves, for the status report and the metrics.
//!
//! The mirror zone reports this itself, because the home zone may be the cause or be unreachable.

use std::time::Duration;

use futures::future::join_all;
use meridian_core::catalog::{Catalog, Keyspace};

use crate::core_client::CoreClient;

/// The time that a mirror may need to receive a snapshot before it counts as stale, in milliseconds.
/// It also covers the election of a leader in the home zone and the loss of a node in this zone.
const STALE_MARGIN_MS: u64 = 15_000;

/// The age of the snapshot that this node serves from one mirror.
pub(crate) struct MirrorAge<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) age_ms: u64,
}

impl MirrorAge<'_> {
    /// Returns whether the mirror has missed a snapshot and the margin for receiving the next one.
    pub(crate) const fn is_stale(&self) -> bool {
        let intervals_ms = self.keyspace.policy.interval_ms.saturating_mul(2);
        self.age_ms > intervals_ms.saturating_add(STALE_MARGIN_MS)
    }
}

/// Returns the age of each mirror that this node serves.
///
/// A mirror without any snapshot is omitted, because it is reported as missing replicas. So is one
/// whose core does not respond, which is reported as an unresponsive core.
pub(crate) async fn measure<'a>(
    calls: &CoreClient,
    catalog: &'a Catalog,
    timeout: Duration,
) -> Vec<MirrorAge<'a>> {
    let age = |keyspace: &'a Keyspace| async move {
        let age_ms = calls
            .visible_generation(keyspace, timeout)
            .await
            .ok()??
            .age_ms;
        Some(MirrorAge { keyspace, age_ms })
    };
    let ages = join_all(catalog.open_keyspaces().map(age)).await;
    ages.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Policy;
    use meridian_core::ids::KeyspaceId;

    use super::*;

    #[test]
    fn mirror_is_stale_only_beyond_two_intervals_and_the_margin() {
        let policy = Policy {
            interval_ms: 60_000,
            ..Policy::default()
        };
        let keyspace = &Keyspace::new(KeyspaceId::DEFAULT, "prices", 1, policy);
        let is_stale = |age_ms| MirrorAge { keyspace, age_ms }.is_stale();
        assert!(!is_stale(135_000));
        assert!(is_stale(135_001));
    }
}
