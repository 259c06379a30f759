//! Advances an alter through its stages as the groups report, and removes the old keyspace.

use std::collections::{BTreeMap, BTreeSet};

use super::abandon_alter;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{
    Catalog, GroupReport, Keyspace, KeyspaceReplacement, MirrorPromotion, Mode,
    PromotionDivergence, WriteRecoveryStatus,
};
use crate::control::{fallback, zone_copies};
use crate::ids::{GroupId, KeyspaceId};
use crate::marks::Mark;

/// Records a group's progress in a keyspace alter, and starts the alter's next stage once all
/// groups have reported.
pub(in crate::control) fn apply_report(catalog: &mut Catalog, group: GroupId, report: GroupReport) {
    let Some(keyspace) = catalog.keyspaces.get(&group.keyspace) else {
        return;
    };
    if !keyspace.groups.iter().any(|record| record.id == group) {
        return;
    }
    if report == GroupReport::Rebuilt {
        return clear_disk_lost(catalog, group);
    }
    if let GroupReport::LaggingZones(zones) = report {
        return zone_copies::record_lagging(catalog, group, zones);
    }
    if let GroupReport::Copied { index, zones } = &report {
        return zone_copies::record_copied(catalog, group, *index, zones);
    }
    if let GroupReport::Retained(report) = report {
        return fallback::record_report(catalog, group.keyspace, report);
    }
    apply_stage_report(catalog, group, report);
}

fn apply_stage_report(catalog: &mut Catalog, group: GroupId, report: GroupReport) {
    let Some(keyspace) = catalog.keyspaces.get(&group.keyspace) else {
        return;
    };
    // A group whose only replica was wiped is recreated under a new id. Reports under the old id do
    // not count for the new group.
    let group_ids: Vec<GroupId> = keyspace.groups.iter().map(|record| record.id).collect();
    let all_reported =
        |reported: &BTreeSet<GroupId>| group_ids.iter().all(|id| reported.contains(id));
    let old = if let GroupReport::LastWriteMade { .. } = report {
        Some(keyspace.id)
    } else {
        keyspace.predecessor
    };
    let next_revision = catalog.revision.saturating_add(1);
    let old = old.and_then(|old| catalog.keyspaces.get_mut(&old));
    let Some((old, alter)) = old.and_then(|old| Some((old.id, old.alter.as_mut()?))) else {
        return;
    };
    match report {
        GroupReport::NearlyCaughtUp => {
            alter.filled.insert(group);
            if all_reported(&alter.filled) && alter.sealing == 0 {
                Mark::AlterSealing.reach();
                alter.sealing = next_revision;
                if alter.promotion.is_some() {
                    transfer_name(catalog, old);
                }
            }
        }
        GroupReport::LastWriteMade { round, received } if alter.sealing == round => {
            alter.final_vectors.insert(group, received);
        }
        GroupReport::Ready { round } if alter.sealing == round => {
            alter.ready.insert(group);
            if all_reported(&alter.ready) {
                finish_handover(catalog, old);
            }
        }
        GroupReport::Mirrored => {
            if all_reported(&alter.ready) {
                drop_old_groups(catalog, old, WriteRecoveryStatus::Complete);
            }
        }
        GroupReport::MirrorFrozen(point) => {
            if let Some(promotion) = &mut alter.promotion {
                promotion.point.get_or_insert(point);
            }
        }
        GroupReport::MirrorEmpty => {
            let has_no_generation = |promotion: &MirrorPromotion| promotion.point.is_none();
            if alter.promotion.as_ref().is_some_and(has_no_generation)
                && !fallback::start_for_promotion(catalog, old)
            {
                abandon_alter(catalog, old);
            }
        }
        GroupReport::LastWriteMade { .. }
        | GroupReport::Ready { .. }
        | GroupReport::Rebuilt
        | GroupReport::MembersSettled { .. }
        | GroupReport::MirrorMove { .. }
        | GroupReport::Leases(_)
        | GroupReport::EmptyReplica { .. }
        | GroupReport::Recovered { .. }
        | GroupReport::LaggingZones(_)
        | GroupReport::Copied { .. }
        | GroupReport::Retained(_)
        | GroupReport::RetirementStageDone { .. } => {}
    }
}

fn clear_disk_lost(catalog: &mut Catalog, id: GroupId) {
    let keyspace = catalog.keyspaces.get_mut(&id.keyspace);
    let groups = keyspace.map(|keyspace| &mut keyspace.groups);
    for group in groups.into_iter().flatten() {
        group.disk_lost &= group.id != id;
    }
}

/// Abandons a sealing round (an alter's attempt to stop writes and switch to the replacement
/// keyspace) that has timed out, for example because a zone was lost during it. The old groups
/// resume serving, and the new groups return to copying data. Has no effect on a former home zone
/// that was replaced by a promoted mirror, whose groups stay sealed permanently.
pub(in crate::control) fn abandon_sealing(catalog: &mut Catalog, old: KeyspaceId, round: u64) {
    let keyspace = catalog.keyspaces.get_mut(&old);
    let alter = keyspace
        .filter(|keyspace| !keyspace.moved)
        .and_then(|keyspace| keyspace.alter.as_mut());
    if let Some(alter) = alter.filter(|alter| alter.sealing == round) {
        *alter = KeyspaceReplacement {
            successor: alter.successor,
            filled: BTreeSet::new(),
            sealing: 0,
            final_vectors: BTreeMap::new(),
            ready: BTreeSet::new(),
            promotion: alter.promotion.take(),
        };
    }
}

/// Abandons the sealing rounds of all alters in progress, if raising the cluster to `level` enables
/// the handover of op ids and leases to the new groups. A round therefore runs entirely with the
/// handover or entirely without it.
pub(in crate::control) fn restart_rounds_for_handover(catalog: &mut Catalog, level: FeatureLevel) {
    if catalog.level >= FeatureLevel::HANDOVER || level < FeatureLevel::HANDOVER {
        return;
    }
    let keyspaces = catalog.keyspaces.values();
    let rounds =
        keyspaces.filter_map(|keyspace| Some((keyspace.id, keyspace.alter.as_ref()?.sealing)));
    for (keyspace, round) in rounds.filter(|(_, round)| *round > 0).collect::<Vec<_>>() {
        abandon_sealing(catalog, keyspace, round);
    }
}

/// Transfers the name of the keyspace `old` to the keyspace that replaces it, which opens that one
/// for clients. Also removes the keyspaces that had the name earlier and have no data left to hand
/// over.
fn transfer_name(catalog: &mut Catalog, old: KeyspaceId) {
    Mark::AlterSwitched.reach();
    // No zone will mirror the old keyspace from now on, so stop waiting for its former home zone to
    // become its mirror.
    if let Some(current) = catalog.keyspaces.get(&old).cloned() {
        drop_lingering_predecessor(catalog, &current);
    }
    // If the report is a duplicate, the name has already been transferred.
    let keyspace = catalog.keyspaces.get_mut(&old);
    let Some(keyspace) = keyspace.filter(|keyspace| !keyspace.moved) else {
        return;
    };
    let Some(alter) = &keyspace.alter else {
        return;
    };
    let (successor, promotion) = (alter.successor, alter.promotion.clone());
    let is_promoted = promotion.is_some();
    let (name, lineage) = (std::mem::take(&mut keyspace.name), keyspace.lineage);
    let (old_home, earlier) = (keyspace.policy.home, keyspace.divergence.clone());
    keyspace.moved = true;
    if let Some(successor) = catalog.keyspaces.get_mut(&successor) {
        successor.name = name;
        let diverged = promotion.map(|promotion| PromotionDivergence {
            old_home: old_home.unwrap_or_default(),
            point: promotion.point.unwrap_or_default(),
            recovery: WriteRecoveryStatus::Pending,
        });
        successor.divergence = diverged.or(earlier);
    }
    catalog.inherit_lease_grace(old, successor, is_promoted);
    zone_copies::record_opened(catalog, successor);
    zone_copies::retain_mirrors(catalog, old);
    let is_obsolete = |keyspace: &Keyspace| keyspace.moved && keyspace.alter.is_none();
    catalog
        .keyspaces
        .retain(|_, keyspace| !(is_obsolete(keyspace) && keyspace.lineage == lineage));
}

/// Finishes an alter once the replacement keyspace has all data. If the old home zone will mirror
/// that keyspace, the old groups are kept until it does, so that their data need not be sent back
/// to that zone.
fn finish_handover(catalog: &mut Catalog, old: KeyspaceId) {
    let promoted = catalog
        .keyspaces
        .get(&old)
        .is_some_and(|old| old.promotion().is_some());
    if !promoted {
        transfer_name(catalog, old);
    }
    let is_kept = is_old_home_a_mirror(catalog, old).unwrap_or(false);
    if !is_kept {
        drop_old_groups(catalog, old, WriteRecoveryStatus::Complete);
    } else if promoted {
        set_recovery_status(catalog, old, WriteRecoveryStatus::Complete);
    }
}

/// Returns whether the home zone of the keyspace `old` is one of the zones that mirror the keyspace
/// that replaced it.
fn is_old_home_a_mirror(catalog: &Catalog, old: KeyspaceId) -> Option<bool> {
    let old = catalog.keyspaces.get(&old)?;
    let successor = catalog.keyspaces.get(&old.alter.as_ref()?.successor)?;
    let (before, after) = (&old.policy, &successor.policy);
    let both_snapshot = [before.mode, after.mode] == [Mode::Snapshot; 2];
    let home_changed = before.home != after.home;
    Some(
        both_snapshot
            && home_changed
            && successor.is_open()
            && before.home.is_some_and(|home| after.zones.contains(&home)),
    )
}

/// Records whether the last writes of the home zone of `old` were recovered after a mirror was
/// promoted. The status is stored in the replacement keyspace, and `kv divergence` shows it.
fn set_recovery_status(catalog: &mut Catalog, old: KeyspaceId, status: WriteRecoveryStatus) {
    let alter = catalog
        .keyspaces
        .get(&old)
        .and_then(|old| old.alter.as_ref());
    let successor = alter.map(|alter| alter.successor);
    let successor = successor.and_then(|id| catalog.keyspaces.get_mut(&id));
    if let Some(divergence) = successor.and_then(|successor| successor.divergence.as_mut()) {
        divergence.recovery = status;
    }
}

/// Drops the groups of the keyspace that `current` replaced, if they have handed over all data and
/// are kept only as the initial data of a mirror in their zone.
pub(in crate::control) fn drop_lingering_predecessor(catalog: &mut Catalog, current: &Keyspace) {
    let Some(old) = current.predecessor.filter(|_| current.is_open()) else {
        return;
    };
    let alter = catalog
        .keyspaces
        .get(&old)
        .and_then(|old| old.alter.as_ref());
    let all_ready = |alter: &KeyspaceReplacement| {
        current
            .groups
            .iter()
            .all(|group| alter.ready.contains(&group.id))
    };
    if alter.is_some_and(all_ready) {
        drop_old_groups(catalog, old, WriteRecoveryStatus::Complete);
    }
}

/// Drops the groups of a keyspace that has been replaced, from which no more data is expected. The
/// record that the keyspace has moved is kept, for requests that are still in flight to it.
pub(in crate::control) fn drop_old_groups(
    catalog: &mut Catalog,
    old: KeyspaceId,
    status: WriteRecoveryStatus,
) {
    Mark::OldGroupsDropped.reach();
    if status == WriteRecoveryStatus::Complete {
        zone_copies::retain_replicas(catalog, old);
    }

    let Some(keyspace) = catalog.keyspaces.get_mut(&old) else {
        return;
    };
    let Some(alter) = keyspace.alter.take() else {
        return;
    };
    keyspace.groups.clear();
    if let Some(successor) = catalog.keyspaces.get_mut(&alter.successor) {
        successor.predecessor = None;
        let promoted = successor.divergence.as_mut();
        if let Some(divergence) = promoted.filter(|_| alter.promotion.is_some()) {
            divergence.recovery = status;
        }
    }
}

/// Releases the retained copies that are no longer needed, and advances the fallbacks.
pub(in crate::control) fn reconcile_copies(catalog: &mut Catalog) {
    zone_copies::reconcile(catalog);
    if catalog.copies.fallbacks.is_empty() {
        return;
    }
    for old in fallback::reconcile(catalog) {
        abandon_alter(catalog, old);
    }
    zone_copies::reconcile(catalog);
}
