//! The status report that this node provides for the web consoles of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::api::request::ShardCounts;
use meridian_core::catalog::Catalog;
use meridian_core::ids::KeyspaceId;
use meridian_proto::peer::v1::{Heard, Held, LookResponse};
use prost::Message as _;

use super::AdminService;
use crate::links::Telling;

/// Timeout for querying the cores. The requesting node does not wait any longer.
const TIMEOUT: Duration = Duration::from_millis(400);

impl AdminService {
    /// Returns a callback that produces this node's report, for serving peers that request it over
    /// a link.
    pub(crate) fn telling(&self) -> Telling {
        let service = self.clone();
        Telling(Arc::new(move || {
            let service = service.clone();
            Box::pin(async move { service.told().await })
        }))
    }

    async fn told(&self) -> LookResponse {
        let begun = Instant::now();
        let status = self.status_now(TIMEOUT).await.encode_to_vec().into();
        let heard = self.calls.shared.hearing.heard().into_iter();
        let heard = heard.map(|(node, ago)| Heard {
            node: node.0,
            ago_ms: u64::try_from(ago.as_millis()).unwrap_or(u64::MAX),
        });
        LookResponse {
            status,
            heard: heard.collect(),
            held: self.held().await,
            took_us: u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX),
            ..LookResponse::default()
        }
    }

    async fn held(&self) -> Vec<Held> {
        let groups = self.calls.groups(TIMEOUT).await.unwrap_or_default();
        let led = groups.iter().filter(|group| group.leads);
        let led = led.map(|group| (group.group.keyspace, group.holds));
        by_lineage(&self.calls.shared.catalog(), led)
    }
}

/// Sums the key counts of the shards that a node leads, by keyspace lineage. The lineage is the id
/// by which clients know a keyspace; an alter gives the keyspace's groups a new id.
fn by_lineage(
    catalog: &Catalog,
    led: impl Iterator<Item = (KeyspaceId, ShardCounts)>,
) -> Vec<Held> {
    let open = catalog.open_keyspaces();
    let lineages: BTreeMap<KeyspaceId, KeyspaceId> =
        open.map(|found| (found.id, found.lineage)).collect();
    let mut sums: BTreeMap<KeyspaceId, Held> = BTreeMap::new();
    for (keyspace, holds) in led {
        let Some(lineage) = lineages.get(&keyspace) else {
            continue;
        };
        let sum = sums.entry(*lineage).or_default();
        sum.keyspace = u64::from(lineage.0);
        sum.shards += 1;
        sum.keys += holds.keys;
        sum.conflicts += holds.conflicts;
        sum.written += holds.written;
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::{Keyspace, Policy};

    use super::*;

    #[test]
    fn a_keyspace_that_was_altered_is_told_by_the_id_that_it_had_at_first() {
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
        let holds = |keys| ShardCounts {
            keys,
            ..ShardCounts::default()
        };
        let led = [(first, holds(9)), (second, holds(3)), (second, holds(4))];
        let told = by_lineage(&catalog, led.into_iter());
        let told = told
            .iter()
            .map(|held| (held.keyspace, held.shards, held.keys));
        assert_eq!(told.collect::<Vec<_>>(), [(1, 2, 7)]);
    }
}
