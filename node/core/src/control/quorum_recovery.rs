//! The catalog change that completes a recovery from the loss of a quorum. It is applied once, by
//! the replica that becomes the control group's only voter. The other nodes receive the result in a
//! Raft snapshot.

use std::collections::BTreeSet;

use meridian_causal::{Dot, ZoneId};

use super::{
    fallback, keyspace_alter, keyspace_restore, lost_stores, nodes, replica_placement,
    zone_retirement,
};
use crate::api::quorum_recovery::RecoveryDecision;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::quorum_recovery::RecoveredGroup;
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode, WriteRecoveryStatus};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId};

/// The number of revisions that are skipped, because the lost nodes may have used them.
pub(super) const REVISION_STEP: u64 = 1_000_000;

/// The number of keyspace ids, node ids and store generations that are skipped.
const ID_STEP: u32 = 1_000;

/// The number of zone ids and epochs that are skipped. Both have only 16 bits.
const SHORT_ID_STEP: u16 = 64;

/// Advances every counter past the values that the lost nodes may have assigned without the
/// survivors' knowledge. Clients keep such values in their tokens.
pub(super) fn skip_ids(catalog: &mut Catalog) {
    catalog.next_keyspace.0 = catalog.next_keyspace.0.saturating_add(ID_STEP);
    let last_node = catalog
        .nodes
        .keys()
        .fold(catalog.members.last_node, |last, node| last.max(*node));
    catalog.members.last_node = NodeId(last_node.0.saturating_add(ID_STEP.into()));
    let last_zone = catalog
        .zones
        .keys()
        .fold(catalog.zone_states.last_id, |last, zone| last.max(*zone));
    catalog.zone_states.last_id = ZoneId(last_zone.0.saturating_add(SHORT_ID_STEP));
    for (node, record) in &catalog.nodes {
        let placed = catalog
            .members
            .last_placed_generation
            .entry(*node)
            .or_default();
        *placed = record.generation.max(*placed).saturating_add(ID_STEP);
    }
    let mut epoch = catalog.recovery.epoch_floor;
    for keyspace in catalog.keyspaces.values_mut() {
        keyspace.policy.epoch = keyspace.policy.epoch.saturating_add(SHORT_ID_STEP.into());
        epoch = keyspace
            .groups
            .iter()
            .fold(epoch, |last, group| last.max(group.id.epoch));
    }
    catalog.recovery.epoch_floor = epoch.saturating_add(SHORT_ID_STEP.into());
}

/// Removes the lost nodes, and places the control group and each `sync` group without a quorum on
/// one surviving replica.
pub(super) fn recover(
    catalog: &mut Catalog,
    decision: &RecoveryDecision,
    leader: ReplicaId,
    nonce: u64,
) {
    // Every survivor has taken part in the recovery, and so supports this level.
    catalog.level = catalog.level.max(FeatureLevel::FLOOR);
    catalog.revision = catalog.revision.saturating_add(REVISION_STEP);
    for (node, record) in &decision.survivors {
        catalog.nodes.entry(*node).or_insert_with(|| record.clone());
    }
    let zones = decision.fence.lost_zones.keys().copied();
    let zones: Vec<ZoneId> = zones
        .filter(|zone| catalog.zones.contains_key(zone) && !catalog.is_retiring(*zone))
        .collect();
    catalog.recovery.lost_zones.extend(&zones);
    catalog.recovery.last = Some(decision.fence.clone());
    abandon_unfinished_changes(catalog);
    for zone in zones {
        zone_retirement::remove_zone_nodes(catalog, zone);
    }
    invalidate_absent_stores(catalog, decision, nonce);
    let needs_recovery = |keyspace: &&Keyspace| {
        let is_affected =
            keyspace.policy.mode == Mode::Sync && !decision.intact.contains(&keyspace.id);
        is_affected && keyspace.is_open() && !catalog.has_lost_all_zones(keyspace)
    };
    let affected: Vec<Keyspace> = catalog
        .keyspaces
        .values()
        .filter(needs_recovery)
        .cloned()
        .collect();
    for keyspace in affected {
        recover_keyspace(catalog, keyspace, decision, nonce);
    }
    catalog.control_voters = vec![leader];
    catalog.members.reconfigurations.remove(&GroupId::CONTROL);
    nodes::update_control_voters(catalog);
    zone_retirement::advance_all(catalog);
}

/// Cancels all alters and restores, and stops waiting for former home zones that are lost.
fn abandon_unfinished_changes(catalog: &mut Catalog) {
    let ids: Vec<KeyspaceId> = catalog.keyspaces.keys().copied().collect();
    for id in ids.into_iter().rev() {
        let Some(keyspace) = catalog.keyspaces.get(&id).cloned() else {
            continue;
        };
        if keyspace.restore_target().is_some() {
            keyspace_restore::drop_keyspace(catalog, id);
        } else if !keyspace.moved {
            keyspace_alter::drop_lingering_predecessor(catalog, &keyspace);
            keyspace_alter::abandon_alter(catalog, id);
        } else if keyspace
            .policy
            .home
            .is_some_and(|home| catalog.is_zone_lost(home))
        {
            keyspace_alter::drop_old_groups(catalog, id, WriteRecoveryStatus::Abandoned);
        }
    }
}

/// Treats the nodes of surviving zones that took no part in the recovery as wiped. Their logs may
/// contain committed entries that the recovery has discarded.
fn invalidate_absent_stores(catalog: &mut Catalog, decision: &RecoveryDecision, nonce: u64) {
    let survivors = &decision.fence.survivors;
    catalog
        .nodes
        .retain(|node, record| survivors.contains(node) || !record.is_pending_join());
    let absent: Vec<NodeId> = catalog
        .nodes
        .keys()
        .copied()
        .filter(|node| !survivors.contains(node))
        .collect();
    for node in absent {
        lost_stores::admit(catalog, node, u128::from(nonce), true, nonce);
        catalog.failures.dead.insert(node);
    }
    let nodes = &catalog.nodes;
    catalog
        .members
        .draining
        .retain(|node| nodes.contains_key(node));
}

fn recover_keyspace(
    catalog: &mut Catalog,
    mut keyspace: Keyspace,
    decision: &RecoveryDecision,
    nonce: u64,
) {
    for zone in keyspace
        .policy
        .zones
        .clone()
        .into_iter()
        .filter(|zone| catalog.is_zone_lost(*zone))
    {
        zone_retirement::remove_zone_from_policy(&mut keyspace, zone);
    }
    let policy = &mut keyspace.policy;
    policy.witness = None;
    policy.home = policy.home.filter(|home| policy.zones.contains(home));
    let nodes = policy
        .zones
        .iter()
        .flat_map(|zone| catalog.joined_nodes(*zone));
    let spare = nodes.min_by_key(|node| (!decision.fence.survivors.contains(node), *node));
    // The lost nodes may have granted the keyspace's first lease.
    catalog.lease_grace.never_leased.remove(&keyspace.lineage);
    for group in &mut keyspace.groups {
        catalog.members.reconfigurations.remove(&group.id);
        let replica = match decision.replicas.get(&group.id) {
            Some(replica) => Some(*replica),
            None => spare.and_then(|node| recreate_empty(catalog, group, node)),
        };
        let Some(replica) = replica else { continue };
        group.voters = vec![replica];
        let last = decision.last_committed.get(&group.id).copied();
        let last = last.unwrap_or(Dot::new(group.incarnation, 0));
        let finals = catalog
            .recovery
            .final_counters
            .entry(keyspace.lineage)
            .or_default();
        finals.insert(last.incarnation, last.counter);
        // Clients hold contexts that name the lost writes, so their dots must not be reused.
        group.incarnation = replica_placement::new_incarnation(catalog, group.id, nonce);
        let round = decision.fence.round;
        let recovered = RecoveredGroup {
            replica,
            round,
            is_settled: false,
        };
        catalog.recovery.groups.insert(group.id, recovered);
        catalog.start_lease_grace(group.id);
    }
    fallback::start_for_recovery(catalog, &keyspace);
    catalog.keyspaces.insert(keyspace.id, keyspace);
}

/// Replaces a group that has no surviving replica with an empty one on `node`.
fn recreate_empty(
    catalog: &mut Catalog,
    group: &mut GroupRecord,
    node: NodeId,
) -> Option<ReplicaId> {
    let replica = catalog.allocate_replica_id(node)?;
    group.id.epoch = group.id.epoch.saturating_add(1);
    group.initial_voters = vec![replica];
    Some(replica)
}

/// Records that a recovered group has resumed.
pub(super) fn record_settled(catalog: &mut Catalog, group: GroupId, round: u64) {
    if let Some(recovered) = catalog.recovery.groups.get_mut(&group) {
        recovered.is_settled |= recovered.round == round;
    }
}

/// Drops the records of groups and keyspaces that no longer exist, and starts to retire the lost
/// zones on which no keyspace depends any more.
pub(super) fn reconcile(catalog: &mut Catalog) {
    if catalog.recovery.last.is_none() {
        return;
    }
    let keyspaces = catalog.keyspaces.values();
    let lineages: BTreeSet<KeyspaceId> =
        keyspaces.clone().map(|keyspace| keyspace.lineage).collect();
    let groups: BTreeSet<GroupId> = keyspaces
        .flat_map(|keyspace| &keyspace.groups)
        .map(|group| group.id)
        .collect();
    catalog
        .recovery
        .groups
        .retain(|group, _| groups.contains(group));
    catalog
        .recovery
        .final_counters
        .retain(|lineage, _| lineages.contains(lineage));
    for zone in catalog.recovery.lost_zones.clone() {
        if zone_retirement::blockers(catalog, zone).is_empty() {
            zone_retirement::start(catalog, zone);
        }
    }
}
