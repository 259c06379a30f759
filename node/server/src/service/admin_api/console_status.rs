//! The status report that this node provides for the web consoles of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::request::ShardKeyStats;
use meridian_core::catalog::Catalog;
use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{Heard, Held, LookResponse};
use prost::Message as _;

use crate::links::StatusProvider;
use crate::service::AdminService;

/// Timeout for querying this node's replicas for the status report. The node that requested the
/// report does not wait any longer.
const TIMEOUT: Duration = Duration::from_millis(400);

impl AdminService {
    /// Returns a callback that produces this node's status report, which other nodes request for
    /// their web consoles.
    pub fn status_provider(&self) -> StatusProvider {
        let service = self.clone();
        StatusProvider(Arc::new(move || {
            let service = service.clone();
            Box::pin(async move { service.console_report().await })
        }))
    }

    async fn console_report(&self) -> LookResponse {
        let started = Instant::now();
        let status = self.current_status(TIMEOUT).await.encode_to_vec().into();
        let contacts = self
            .calls
            .cluster
            .reachability
            .last_contact_ages()
            .into_iter();
        let contacts = contacts.map(|(node, ago)| Heard {
            node: node.0,
            ago_ms: ago.as_millis().saturating_as::<u64>(),
        });
        LookResponse {
            status,
            heard: contacts.collect(),
            held: self.led_key_counts().await,
            took_us: started.elapsed().as_micros().saturating_as::<u64>(),
            ..LookResponse::default()
        }
    }

    async fn led_key_counts(&self) -> Vec<Held> {
        let groups = self.calls.group_statuses(TIMEOUT).await.unwrap_or_default();
        let led = groups.iter().filter(|group| group.is_leader);
        let led = led.map(|group| (group.group.keyspace, group.counts));
        sum_by_lineage(&self.calls.cluster.catalog(), led)
    }
}

/// Sums the key counts of the shards that a node leads, per keyspace. The sums are reported by
/// lineage: the keyspace's original id, by which clients know it even after an alteration has given
/// it a new internal id.
fn sum_by_lineage(
    catalog: &Catalog,
    led: impl Iterator<Item = (KeyspaceId, ShardKeyStats)>,
) -> Vec<Held> {
    let open = catalog.open_keyspaces();
    let lineages: BTreeMap<KeyspaceId, KeyspaceId> =
        open.map(|found| (found.id, found.lineage)).collect();
    let mut sums: BTreeMap<KeyspaceId, Held> = BTreeMap::new();
    for (keyspace, counts) in led {
        let Some(lineage) = lineages.get(&keyspace) else {
            continue;
        };
        let sum = sums.entry(*lineage).or_default();
        sum.keyspace = u64::from(lineage.0);
        sum.shards += 1;
        sum.keys += counts.keys;
        sum.conflicts += counts.conflicts;
        sum.written += counts.written;
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::{Keyspace, Policy};

    use super::*;

    #[test]
    fn altered_keyspace_is_reported_under_its_original_id() {
        let (first, second) = (KeyspaceId(1), KeyspaceId(2));
        let before = Keyspace {
            moved: true,
            ..Keyspace::new(first, "default", 2, Policy::default())
        };
        let after = Keyspace {
            lineage: first,
            ..Keyspace::new(second, "default", 2, Policy::default())
        };
        let catalog = Catalog {
            keyspaces: BTreeMap::from([(first, before), (second, after)]),
            ..Catalog::default()
        };
        let counts = |keys| ShardKeyStats {
            keys,
            ..ShardKeyStats::default()
        };
        let led = [(first, counts(9)), (second, counts(3)), (second, counts(4))];
        let sums = sum_by_lineage(&catalog, led.into_iter());
        let sums = sums
            .iter()
            .map(|stats| (stats.keyspace, stats.shards, stats.keys));
        assert_eq!(sums.collect::<Vec<_>>(), [(1, 2, 7)]);
    }
}
