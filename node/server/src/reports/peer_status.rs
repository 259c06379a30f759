//! The parts of a node's status that concern its peers: which peers are reachable, and the
//! replication backlog for each zone.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_causal::ZoneId;
use meridian_core::api::request::GroupStatus;
use meridian_core::catalog::Catalog;
use meridian_core::ids::{KeyspaceId, NodeId};
use meridian_proto::admin::v1 as pb;

use crate::core_client::{CoreClient, millis};

/// Timeout for querying this node's shards for their replication backlog, so that a slow shard does
/// not hold up the rest of the status report.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the status of every other node as this node observes it.
pub(crate) fn peer_statuses(calls: &CoreClient, catalog: &Catalog) -> Vec<pb::PeerStatus> {
    let levels = calls.links.peer_versions.levels();
    let silent_ms = |node: NodeId| {
        let record = catalog.nodes.get(&node);
        let is_awaited = record.is_none_or(meridian_core::catalog::NodeRecord::is_pending_join);
        let since_contact = calls.cluster.reachability.unreachable_for(node);
        since_contact.filter(|_| !is_awaited).map_or(0, millis)
    };
    let peers = calls.links.peers().into_iter();
    peers
        .map(|(node, address, connected)| pb::PeerStatus {
            certificate_problem: calls.links.peer_cert_problem(&address.name).to_owned(),
            zone: address.zone_name,
            node: address.name,
            connected,
            drops_large_packets: calls.links.drops_large_packets(node),
            level: levels.get(&node).map(|level| level.0),
            overdue: calls.cluster.reachability.is_overdue(node),
            silent_ms: silent_ms(node),
        })
        .collect()
}

/// Returns each zone's replication backlog: the writes that it has not yet received from the shards
/// that this node leads. Shards for which the zone has not reported its progress are counted
/// separately.
pub(crate) async fn zone_backlogs(
    calls: &CoreClient,
    catalog: &Catalog,
    groups: &[GroupStatus],
) -> Vec<pb::ZoneWaiting> {
    let led = groups
        .iter()
        .filter(|group| group.is_leader && group.group.keyspace != KeyspaceId::CONTROL);
    let shards = led.map(|group| (group.group.keyspace, group.group.shard));
    let mut sums: BTreeMap<ZoneId, pb::ZoneWaiting> = BTreeMap::new();
    for (_, lag) in calls.shard_lag(shards.collect(), BACKLOG_TIMEOUT).await {
        let Some(zone) = catalog.zones.get(&lag.to).filter(|_| lag.entries > 0) else {
            continue;
        };
        let sum = sums.entry(lag.to).or_insert_with(|| pb::ZoneWaiting {
            zone: zone.clone(),
            ..pb::ZoneWaiting::default()
        });
        if !lag.is_reported() {
            sum.untold_shards = sum.untold_shards.saturating_add(1);
            continue;
        }
        sum.entries = sum.entries.saturating_add(lag.entries);
        sum.bytes = sum.bytes.saturating_add(lag.bytes);
        sum.lag_ms = sum.lag_ms.max(lag.lag_ms);
    }
    sums.into_values().collect()
}
