//! Catalog changes that give new identities to nodes and groups whose store was wiped or rolled
//! back.
//!
//! A node that returns with a different disk gets a new *store generation*, and with it new replica
//! ids. A group that lost data gets a new incarnation.

use meridian_causal::Incarnation;

use super::{nodes, replica_placement, zone_retirement};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode};
use crate::ids::{GroupId, NodeId, ReplicaId};

/// Registers a node's store id in the catalog. If the store was wiped, the node gets a new store
/// generation and therefore new replica ids (protocol rule 6). Groups whose only replica was on
/// that node are recreated with a new incarnation, so that they reuse no write id (rule 5).
pub(super) fn admit(catalog: &mut Catalog, node: NodeId, store: u128, wiped: bool, nonce: u64) {
    let Some(record) = catalog.nodes.get_mut(&node) else {
        return;
    };
    if record.store == Some(store) || (!wiped && record.store.is_some()) {
        return;
    }
    record.store = Some(store);
    if !wiped {
        return;
    }
    // The new generation must exceed that of every replica on the lost disk.
    let previous = record.generation;
    let placed = catalog.members.last_placed_generation.get(&node).copied();
    record.generation = previous.max(placed.unwrap_or_default()).saturating_add(1);
    let new = ReplicaId::new(node, record.generation);
    for voter in &mut catalog.control_voters {
        if voter.node() == node {
            *voter = new;
        }
    }
    let groups = catalog
        .keyspaces
        .values()
        .flat_map(|keyspace| &keyspace.groups);
    let affected = groups.filter_map(|group| {
        let mut on_node = group.voters.iter().filter(|voter| voter.node() == node);
        on_node.next().map(|old| (group.id, *old))
    });
    let affected: Vec<(GroupId, ReplicaId)> = affected.collect();
    nodes::update_control_voters(catalog);
    for (id, old) in affected {
        // Replicas that are leaving the group still have all of its data.
        let has_leaving = catalog.leaving_replicas(id).next().is_some();
        let Some(group) = group_mut(catalog, id) else {
            continue;
        };
        if group.voters == [old] && !has_leaving {
            recreate_group(catalog, id, vec![new], nonce);
        } else {
            replace_replica(&mut group.voters, old, new);
        }
    }
}

fn group_mut(catalog: &mut Catalog, id: GroupId) -> Option<&mut GroupRecord> {
    let keyspace = catalog.keyspaces.get_mut(&id.keyspace)?;
    keyspace.groups.iter_mut().find(|group| group.id == id)
}

/// Recreates a group that has lost all its data. The new group has a higher epoch and thus a
/// different id, so its log cannot be mistaken for the old group's log.
fn recreate_group(catalog: &mut Catalog, id: GroupId, voters: Vec<ReplicaId>, nonce: u64) {
    let epoch = id.epoch.saturating_add(1);
    let next = GroupId { epoch, ..id };
    let incarnation = replica_placement::new_incarnation(catalog, next, nonce);
    let keyspace = catalog.keyspaces.get(&id.keyspace);
    let disk_lost = keyspace.is_some_and(|keyspace| should_mark_disk_lost(keyspace, id));
    if let Some(group) = group_mut(catalog, id) {
        *group = GroupRecord {
            id: next,
            incarnation,
            initial_voters: voters.clone(),
            voters,
            disk_lost,
        };
    }
    catalog.start_lease_grace(next);
    zone_retirement::withdraw_reports(catalog, next.zone);
}

/// Returns whether a group that loses all its data must be marked `disk_lost`: either other zones
/// still have the data, or the group belongs to the home zone of a `snapshot` keyspace, whose data
/// cannot be recovered. A group that an alter has created and that does not serve yet needs no
/// mark, because the alter copies the data to it anyway.
fn should_mark_disk_lost(keyspace: &Keyspace, id: GroupId) -> bool {
    let same_shard = |group: &&GroupRecord| group.id.shard == id.shard;
    let has_other_groups = keyspace.groups.iter().filter(same_shard).count() > 1;
    has_opened(keyspace) && (has_other_groups || keyspace.policy.mode == Mode::Snapshot)
}

const fn has_opened(keyspace: &Keyspace) -> bool {
    keyspace.is_open() || keyspace.is_deposed()
}

/// Recreates a group after all its replicas reported that they are empty, provided that the catalog
/// is still at the `revision` of those reports.
///
/// If no other zone has the group's data, the group is left without a leader. Serving it empty
/// would report acknowledged writes as absent.
pub(super) fn recreate_lost_group(catalog: &mut Catalog, id: GroupId, revision: u64, nonce: u64) {
    let keyspace = catalog.keyspaces.get(&id.keyspace);
    let can_recreate =
        keyspace.is_some_and(|record| !has_opened(record) || should_mark_disk_lost(record, id));
    if !can_recreate || catalog.revision != revision {
        return;
    }
    if let Some(group) = group_mut(catalog, id) {
        let voters = group.voters.clone();
        recreate_group(catalog, id, voters, nonce);
    }
}

/// Gives a group that runs on an outdated copy of its store a new incarnation. Has an effect only
/// while the catalog has the incarnation `old`, so duplicates are ignored.
///
/// The group is marked like one that has lost its disk, if another zone may have writes that the copy lacks. An `async`
/// group then serves again once it has them, and the home zone of a `snapshot` keyspace once a mirror is promoted.
pub(super) fn reincarnate(catalog: &mut Catalog, id: GroupId, old: Incarnation, nonce: u64) {
    let incarnation = replica_placement::new_incarnation(catalog, id, nonce);
    let keyspace = catalog.keyspaces.get(&id.keyspace);
    let has_lost_writes = keyspace
        .filter(|keyspace| has_opened(keyspace))
        .is_some_and(|keyspace| {
            if catalog.level >= FeatureLevel::DISK_FAULTS {
                keyspace.policy.zones.len() > 1 && should_mark_disk_lost(keyspace, id)
            } else {
                keyspace.policy.mode == Mode::Snapshot && catalog.level >= FeatureLevel::AGREED_TIME
            }
        });
    let group = group_mut(catalog, id).filter(|group| group.incarnation == old);
    if let Some(group) = group {
        group.incarnation = incarnation;
        group.disk_lost |= has_lost_writes;
        catalog.start_lease_grace(id);
        zone_retirement::withdraw_reports(catalog, id.zone);
    }
}

fn replace_replica(replicas: &mut [ReplicaId], old: ReplicaId, new: ReplicaId) {
    for replica in replicas.iter_mut().filter(|replica| **replica == old) {
        *replica = new;
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;

    use super::*;
    use crate::catalog::Policy;
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};

    /// Builds a catalog with three nodes per zone and one keyspace of one shard.
    fn catalog(zones: u16) -> Catalog {
        let zone = |id| ZoneSeed {
            is_witness: false,
            id: ZoneId(id),
            name: format!("z{id}"),
        };
        let node = |id: u16| NodeSeed {
            id: NodeId(u64::from(id)),
            name: format!("n{id}"),
            zone: ZoneId((id - 1) / 3 + 1),
            addr: String::new(),
            peer_addr: String::new(),
        };
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=zones).map(zone).collect(),
            nodes: (1..=zones * 3).map(node).collect(),
        };
        replica_placement::initial_catalog(&seed, 1, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    fn first_group(catalog: &Catalog) -> GroupRecord {
        let mut keyspaces = catalog.keyspaces.values();
        keyspaces.next().unwrap().groups[0].clone()
    }

    #[test]
    fn group_with_data_in_another_zone_is_recreated_and_marked_disk_lost() {
        let mut catalog = catalog(2);
        let before = first_group(&catalog);
        let revision = catalog.revision;
        recreate_lost_group(&mut catalog, before.id, revision, 3);
        let after = first_group(&catalog);
        assert_eq!(after.id.epoch, before.id.epoch + 1);
        assert_ne!(after.incarnation, before.incarnation);
        assert_eq!(
            (&after.initial_voters, &after.voters),
            (&before.voters, &before.voters)
        );
        assert!(after.disk_lost);
    }

    #[test]
    fn reports_from_an_older_catalog_revision_do_not_recreate_a_group() {
        let mut catalog = catalog(2);
        let before = first_group(&catalog);
        let revision = catalog.revision;
        catalog.revision += 1;
        recreate_lost_group(&mut catalog, before.id, revision, 3);
        assert_eq!(first_group(&catalog), before);
    }

    #[test]
    fn group_without_data_in_another_zone_is_not_recreated() {
        let mut catalog = catalog(1);
        let before = first_group(&catalog);
        let revision = catalog.revision;
        recreate_lost_group(&mut catalog, before.id, revision, 3);
        assert_eq!(first_group(&catalog), before);
    }
}
