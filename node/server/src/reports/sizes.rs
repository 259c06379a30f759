//! Adds up the sizes that shards keep in their metadata.

use std::collections::BTreeMap;

use futures::future::join_all;
use meridian_causal::ZoneId;
use meridian_core::api::request::{GroupStatus, ZoneLag};
use meridian_core::catalog::setting_values::SettingValue as _;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;
use meridian_proto::admin::v1::KeyspaceSize;
use meridian_proto::peer::v1::ReplicaSize;

use crate::convert::leader_layout;
use crate::core_client::CoreClient;
use crate::limits::USAGE_REPORT_TIMEOUT;

/// Returns the sizes of this node's replicas, or `None` if a core does not respond.
pub(crate) async fn of_node(calls: &CoreClient, with_backlog: bool) -> Option<Vec<ReplicaSize>> {
    let groups = calls.group_statuses(USAGE_REPORT_TIMEOUT).await?;
    Some(of_groups(calls, &groups, with_backlog).await)
}

pub(crate) async fn of_groups(
    calls: &CoreClient,
    groups: &[GroupStatus],
    with_backlog: bool,
) -> Vec<ReplicaSize> {
    let with_keys = groups
        .iter()
        .filter(|status| !status.is_witness && status.group.keyspace != KeyspaceId::CONTROL);
    let sizes = with_keys.map(|status| async move {
        ReplicaSize {
            keyspace: status.group.keyspace.0,
            shard: status.group.shard.0.into(),
            zone: status.group.zone.0.into(),
            applied: status.applied,
            keys: status.counts.keys,
            bytes: status.counts.live_bytes - status.counts.hidden_bytes,
            hidden_bytes: status.counts.hidden_bytes,
            tombstones: status.backlogs.tombstones,
            backlog_bytes: if with_backlog && status.is_leader {
                backlog_bytes(calls, status).await
            } else {
                0
            },
            complete: status.counts.is_size_complete,
            is_leader: status.is_leader,
            indexes: status
                .indexes
                .iter()
                .map(super::indexes::replica_to_wire)
                .collect(),
        }
    });
    join_all(sizes.collect::<Vec<_>>()).await
}

async fn backlog_bytes(calls: &CoreClient, status: &GroupStatus) -> u64 {
    let shard = vec![(status.group.keyspace, status.group.shard)];
    let bytes = |lag: &ZoneLag| {
        if lag.is_reported() {
            lag.bytes
        } else {
            status.outbox_bytes
        }
    };
    let lags = calls.shard_lag(shard, USAGE_REPORT_TIMEOUT).await;
    lags.iter().map(|(_, lag)| bytes(lag)).max().unwrap_or(0)
}

/// Returns the most advanced replica of each shard of `keyspace` in the group that serves `zone`, or else in any zone.
pub(super) fn best_replicas<'r>(
    keyspace: &Keyspace,
    zone: ZoneId,
    replicas: &'r [ReplicaSize],
) -> BTreeMap<u32, &'r ReplicaSize> {
    let serving = u32::from(keyspace.policy.serving_zone(zone).0);
    let mut own: Vec<_> = replicas
        .iter()
        .filter(|replica| replica.keyspace == keyspace.id.0)
        .collect();
    own.sort_by_key(|replica| (replica.zone == serving, replica.applied));
    own.into_iter()
        .map(|replica| (replica.shard, replica))
        .collect()
}

/// Returns the size of `keyspace` without its indexes. Each shard counts once, by [`best_replicas`].
pub(crate) fn total(
    catalog: &Catalog,
    keyspace: &Keyspace,
    zone: ZoneId,
    replicas: &[ReplicaSize],
) -> KeyspaceSize {
    let own = replicas
        .iter()
        .filter(|replica| replica.keyspace == keyspace.id.0);
    let best = best_replicas(keyspace, zone, replicas);

    KeyspaceSize {
        keyspace: keyspace.name.clone(),
        keys: best.values().map(|replica| replica.keys).sum(),
        bytes: best.values().map(|replica| replica.bytes).sum(),
        hidden_bytes: best.values().map(|replica| replica.hidden_bytes).sum(),
        tombstones: best.values().map(|replica| replica.tombstones).sum(),
        backlog_bytes: own.map(|replica| replica.backlog_bytes).sum(),
        max_bytes: catalog.max_bytes(keyspace),
        leaders: catalog.pinned_leaders(keyspace).print(&catalog.zones),
        busy_zones: leader_layout::busy_zones(catalog, keyspace),
        history_ms: catalog.settings(keyspace).history_ms.unwrap_or(0),
        history_since_ms: None,
        indexes: Vec::new(),
        complete: best.len() == usize::from(keyspace.shards)
            && best.values().all(|replica| replica.complete),
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Policy;

    use super::*;

    /// Returns the size in zone 1 of two shards, from the shard, zone, applied index and size of each replica.
    fn size_of(replicas: &[(u32, u32, u64, u64)]) -> (u64, bool) {
        let keyspace = Keyspace::new(KeyspaceId(1), "logs", 2, Policy::default());
        let replica = |&(shard, zone, applied, bytes)| ReplicaSize {
            keyspace: 1,
            shard,
            zone,
            applied,
            bytes,
            complete: true,
            ..ReplicaSize::default()
        };
        let replicas: Vec<_> = replicas.iter().map(replica).collect();
        let size = total(&Catalog::default(), &keyspace, ZoneId(1), &replicas);
        (size.bytes, size.complete)
    }

    #[test]
    fn each_shard_counts_once_and_preferably_from_the_own_zone() {
        assert_eq!(
            size_of(&[(0, 1, 8, 10), (0, 1, 7, 20), (0, 2, 9, 40), (1, 2, 1, 100)]),
            (110, true)
        );
    }

    #[test]
    fn size_without_some_shard_is_incomplete() {
        assert_eq!(size_of(&[(0, 1, 8, 10), (0, 2, 8, 10)]), (10, false));
    }
}
