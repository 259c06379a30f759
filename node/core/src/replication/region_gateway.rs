//! Selects the zone through which a region receives the writes of a zone outside of it.
//!
//! That zone, the *gateway*, subscribes to the writes directly, and relays them to the other zones of
//! its region. Every zone computes the same gateway from the catalog. If two zones disagree, a write
//! is only sent twice or late, because version vectors determine what a zone has received.

use crate::catalog::Catalog;
use crate::ids::{GroupId, ReplicationEndpoint};

/// Returns the peer that relays the writes of `source` to group `id`, or `None` if the group
/// receives them directly. The choice varies by shard and source, to spread the load.
pub(super) fn gateway_for(
    catalog: &Catalog,
    id: GroupId,
    source: ReplicationEndpoint,
) -> Option<ReplicationEndpoint> {
    let wan = &catalog.wan;
    if !wan.regions.contains_key(&id.zone)
        || source.keyspace != id.keyspace
        || wan.is_same_region(id.zone, source.zone)
    {
        return None;
    }
    let keyspace = catalog.keyspaces.get(&id.keyspace)?;
    let in_region = || {
        keyspace
            .groups_of(id.shard)
            .filter(|group| wan.is_same_region(id.zone, group.id.zone))
    };
    let position =
        (usize::from(id.shard.0) + usize::from(source.zone.0)).checked_rem(in_region().count())?;
    let gateway = in_region().nth(position)?.id;
    (gateway.zone != id.zone).then(|| gateway.into())
}
