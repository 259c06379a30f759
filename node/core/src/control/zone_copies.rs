//! Records which zones' copies of a keyspace are incomplete, and retains and releases the old copies
//! that stand in for them. `catalog::zone_copies` has the terms and the invariant.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::mirror_placement::{mirror_replicas, zones_to_mirror};
use crate::catalog::zone_copies::{Fill, RetainedCopy, RetainedCopyId, RetainedShard};
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, ShardId};
use crate::limits::RETAINED_COPIES_MAX;

/// Returns the keyspace `id`, if the cluster's feature level allows tracking its copies.
fn tracked(catalog: &Catalog, id: KeyspaceId) -> Option<Keyspace> {
    let keyspace = catalog.keyspaces.get(&id).cloned();
    keyspace.filter(|_| catalog.level >= FeatureLevel::RETAINED_COPIES)
}

/// Records that a keyspace has opened with data that only a quorum of each group is known to have.
pub(super) fn record_opened(catalog: &mut Catalog, id: KeyspaceId) {
    let Some(keyspace) = tracked(catalog, id) else {
        return;
    };

    let replicated = keyspace
        .groups
        .iter()
        .filter(|group| group.voters.len() > 1);
    let fills = replicated.map(|group| (group.id, Fill::Unreported));
    catalog.copies.fills.extend(fills);

    let incomplete = match keyspace.policy.mode {
        // Every zone has its own groups, and the keyspace has waited for all of them.
        Mode::Async => BTreeMap::new(),
        Mode::Snapshot => BTreeMap::from([(ShardId(0), zones_to_mirror(&keyspace).collect())]),
        Mode::Sync => {
            let zones: BTreeSet<ZoneId> = keyspace.policy.zones.iter().copied().collect();
            let shards = (0..keyspace.shards).map(ShardId);
            shards.map(|shard| (shard, zones.clone())).collect()
        }
    };
    catalog.copies.incomplete.insert(id, incomplete);
}

/// Retains the mirrors of the keyspace `old`, which has been replaced.
pub(super) fn retain_mirrors(catalog: &mut Catalog, old: KeyspaceId) {
    let Some(old) = tracked(catalog, old) else {
        return;
    };
    for zone in zones_to_mirror(&old) {
        let placement = catalog.members.mirrors.get(&(old.id, zone));
        let locate = |shard: ShardId| {
            let target =
                placement.and_then(|mirror| mirror.target_nodes().get(usize::from(shard.0)));
            let nodes = mirror_replicas(catalog, (old.id, shard), zone).chain(target.copied());
            RetainedShard {
                group: None,
                fill_index: 0,
                has_all_writes: true,
                holders: holders_in(catalog, zone, nodes),
            }
        };
        let shards = (0..old.shards).map(ShardId).map(locate).collect();
        retain(catalog, &old, zone, shards);
    }
}

/// Retains the replicas of the keyspace `old`, whose groups are about to be dropped.
pub(super) fn retain_replicas(catalog: &mut Catalog, old: KeyspaceId) {
    let Some(old) = tracked(catalog, old) else {
        return;
    };
    for zone in old.policy.zones.iter().copied() {
        let locate = |group: &GroupRecord| {
            let replicas = group
                .voters
                .iter()
                .copied()
                .chain(catalog.leaving_replicas(group.id));
            let nodes = replicas.filter(|_| !group.disk_lost).map(ReplicaId::node);
            RetainedShard {
                group: Some(group.id),
                fill_index: match catalog.copies.fills.get(&group.id) {
                    Some(Fill::Through(index)) => *index,
                    Some(Fill::Unreported | Fill::AwaitingFallback) | None => 0,
                },
                has_all_writes: old.policy.mode != Mode::Async,
                holders: holders_in(catalog, zone, nodes),
            }
        };
        let in_zone = |group: &&GroupRecord| group.id.spans_zones() || group.id.zone == zone;
        let shards: Vec<RetainedShard> = old.groups.iter().filter(in_zone).map(locate).collect();
        if !shards.is_empty() {
            retain(catalog, &old, zone, shards);
        }
    }
}

fn holders_in(
    catalog: &Catalog,
    zone: ZoneId,
    nodes: impl Iterator<Item = NodeId>,
) -> BTreeSet<ReplicaId> {
    let in_zone = |node: &NodeId| {
        catalog
            .nodes
            .get(node)
            .is_some_and(|record| record.zone == zone)
    };
    nodes
        .filter(in_zone)
        .filter_map(|node| catalog.replica_of(node))
        .collect()
}

fn retain(catalog: &mut Catalog, old: &Keyspace, zone: ZoneId, shards: Vec<RetainedShard>) {
    let (copies, lineage) = (&mut catalog.copies, old.lineage);
    copies
        .retained
        .insert((old.id, zone), RetainedCopy { lineage, shards });

    // Only the oldest copy is known to have been complete, so the next one gives way.
    let in_zone = copies.retained_of(lineage).map(|(id, _)| id);
    let in_zone: Vec<RetainedCopyId> = in_zone.filter(|id| id.1 == zone).collect();
    if let Some(id) = in_zone
        .get(1)
        .filter(|_| in_zone.len() > RETAINED_COPIES_MAX)
    {
        copies.retained.remove(id);
    }
}

/// Records the reachable zones for which a group of a successor waits before the switchover.
pub(super) fn record_lagging(catalog: &mut Catalog, group: GroupId, zones: BTreeSet<ZoneId>) {
    let keyspace = catalog.keyspaces.get(&group.keyspace);
    if keyspace.is_some_and(|keyspace| keyspace.name.is_empty() && !keyspace.moved) {
        let shards = catalog.copies.incomplete.entry(group.keyspace).or_default();
        shards.insert(group.shard, zones);
    }
}

/// Records the log index from which the replicas of `group` are complete, and that `zones` have a
/// complete copy of its shard.
pub(super) fn record_copied(
    catalog: &mut Catalog,
    group: GroupId,
    index: u64,
    zones: &BTreeSet<ZoneId>,
) {
    let copies = &mut catalog.copies;
    if let Some(fill @ Fill::Unreported) = copies.fills.get_mut(&group) {
        *fill = Fill::Through(index);
    }

    let shards = copies.incomplete.get_mut(&group.keyspace);
    if let Some(incomplete) = shards.and_then(|shards| shards.get_mut(&group.shard)) {
        incomplete.retain(|zone| !zones.contains(zone));
    }
}

/// Drops the records of groups, zones and stores that no longer exist, and releases the retained
/// copies that are no longer needed.
pub(super) fn reconcile(catalog: &mut Catalog) {
    let mut copies = std::mem::take(&mut catalog.copies);

    copies.fills.retain(|id, _| {
        let record = catalog.group_of(id.keyspace, id.shard, id.zone);
        record.is_some_and(|record| record.id == *id)
    });

    copies.incomplete.retain(|id, shards| {
        let Some(keyspace) = catalog.keyspaces.get(id).filter(|keyspace| !keyspace.moved) else {
            return false;
        };
        shards.retain(|_, zones| {
            zones.retain(|zone| keyspace.policy.zones.contains(zone));
            !zones.is_empty()
        });
        !shards.is_empty()
    });

    let mut retained = std::mem::take(&mut copies.retained);
    retained.retain(|(_, zone), copy| {
        for shard in &mut copy.shards {
            shard
                .holders
                .retain(|holder| catalog.replica_of(holder.node()) == Some(*holder));
        }
        let is_stored = copy.shards.iter().any(|shard| !shard.holders.is_empty());

        let mut open = catalog.open_keyspaces();
        let is_needed = open
            .find(|open| open.lineage == copy.lineage)
            .is_some_and(|open| {
                let incomplete = copies.incomplete_zones(open.id);
                let has_left = !open.policy.zones.contains(zone);
                incomplete.contains(zone) || (has_left && !incomplete.is_empty())
            });
        let mut sources = copies.fallbacks.values();
        let is_in_use = sources.any(|fallback| fallback.lineage == copy.lineage);
        is_stored && (is_needed || is_in_use)
    });

    copies.retained = retained;
    catalog.copies = copies;
}
