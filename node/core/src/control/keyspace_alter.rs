//! Applies each step of a keyspace alter to the catalog.
//!
//! An alter that does not move any groups only updates the policy. An alter that moves groups
//! creates a successor keyspace ([`Alter`]) and has three stages. Each stage starts once every
//! group has reported completing the previous one:
//!
//! 1. *Filling.* The successor's groups copy the existing data while the old groups keep serving.
//! 2. *Sealing.* The old groups finish their last writes, and the successor's groups copy the
//!    remainder.
//! 3. The keyspace name is transferred to the successor.
//!
//! The alter can be cancelled until the name is transferred. If sealing takes too long, the alter
//! returns to filling and the old groups resume serving.
//!
//! Invariant: the name is transferred only when every group of the successor has all writes that
//! the old groups ever made. `zone_copies` retains the old data for the zones that lag.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use super::{fallback, lease_grace, promote, replica_placement, shard_split, zone_copies};
use crate::api::request::{AlterAction, KeyspaceAlter, Response};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{
    Catalog, GroupReport, Keyspace, KeyspaceReplacement, MirrorPromotion, Mode, Policy,
    PolicyChange, PromotionDivergence, WriteRecoveryStatus,
};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::limits::KEYSPACES_MAX;

/// Handles an alter request: starts an alter, applies it immediately if no groups move, or cancels
/// one.
pub(super) fn alter_keyspace(
    catalog: &mut Catalog,
    request: KeyspaceAlter,
    nonce: u64,
) -> Result<Response, Error> {
    let Some(old) = catalog.keyspace_named(&request.name).cloned() else {
        return Err(Error::KeyspaceNotFound);
    };
    if let AlterAction::FreeLeases { zone } = request.request {
        return lease_grace::end_grace_period(catalog, old.id, zone);
    }
    drop_lingering_predecessor(catalog, &old);
    let old = catalog.keyspaces.get(&old.id).cloned().unwrap_or(old);
    let change = match request.request {
        AlterAction::Change(change) => change,
        AlterAction::Cancel => return cancel(catalog, &old),
        AlterAction::Promote { zone, force } => {
            return promote::promote(catalog, &old, zone, force, nonce);
        }
        AlterAction::AbandonRecovery => return promote::abandon_recovery(catalog, &old),
        AlterAction::FreeLeases { .. } => return Ok(altered_response(old.id, None)),
        AlterAction::Split { shards } => return split(catalog, &old, shards, nonce),
    };
    if let Some(in_progress) = find_identical_alter(catalog, &old, &change, request.local_zone)? {
        return Ok(altered_response(old.id, Some(in_progress)));
    }
    check_alterable(&old)?;
    let policy = change.apply(&old.policy, catalog, request.local_zone)?;
    if policy.has_same_placement(&old.policy) && !catalog.is_recovered(old.id) {
        if let Some(keyspace) = catalog.keyspaces.get_mut(&old.id) {
            keyspace.policy = policy;
        }
        return Ok(altered_response(old.id, None));
    }
    check_copyable(catalog, &old)?;
    let successor = create_successor(catalog, &old, policy, old.shards, nonce)?;
    Ok(altered_response(old.id, Some(successor)))
}

/// Starts splitting `old` into `shards` shards. A request for the current count, or for that of the
/// split in progress, succeeds without a change, so that it can be retried.
fn split(
    catalog: &mut Catalog,
    old: &Keyspace,
    shards: u16,
    nonce: u64,
) -> Result<Response, Error> {
    shard_split::check_shard_count(old, shards)?;
    if let Some(in_progress) = shard_split::find_identical_split(catalog, old, shards) {
        return Ok(altered_response(old.id, Some(in_progress)));
    }
    check_alterable(old)?;
    if catalog.is_recovered(old.id) {
        return Err(invalid_argument(format!(
            "keyspace {} has lost its quorum; choose its mode and zones before you split it: kv keyspace alter",
            old.name
        )));
    }
    if shards == old.shards {
        return Ok(altered_response(old.id, None));
    }
    check_copyable(catalog, old)?;
    // Clients wait for the end of an alter by its policy epoch.
    let policy = Policy {
        epoch: old.policy.epoch.saturating_add(1),
        ..old.policy.clone()
    };
    let successor = create_successor(catalog, old, policy, shards, nonce)?;
    catalog.lineages.update(old.lineage, |record| {
        record.original_shards.get_or_insert(old.shards);
    });
    Ok(altered_response(old.id, Some(successor)))
}

/// Checks that no alter or promotion of `old` is unfinished.
fn check_alterable(old: &Keyspace) -> Result<(), Error> {
    let name = &old.name;
    if old.alter.is_some() {
        return Err(invalid_argument(format!(
            "keyspace {name} is already being altered; wait for that to finish, or cancel it: kv keyspace alter {name} --cancel"
        )));
    }
    if old.predecessor.is_some() {
        return Err(invalid_argument(format!(
            "cannot alter keyspace {name} yet: a mirror was promoted, and the former home zone may still hold unreplicated writes. \
             Wait for that zone to return, or abandon those writes: kv divergence {name} --give-up"
        )));
    }
    Ok(())
}

/// Checks that the groups of `old` have, or will recover, the data that a successor needs.
fn check_copyable(catalog: &Catalog, old: &Keyspace) -> Result<(), Error> {
    let lost = old
        .policy
        .writable_zones()
        .find(|zone| catalog.is_zone_lost(*zone));
    if let Some(lost) = lost.filter(|_| catalog.level >= FeatureLevel::QUORUM_RECOVERY) {
        let zone = catalog.zones.get(&lost).map_or("ZONE", String::as_str);
        return Err(invalid_argument(format!(
            "cannot move keyspace {} until the lost zone {zone} is retired: kv zone retire {zone}",
            old.name
        )));
    }
    if old.policy.mode == Mode::Snapshot && old.groups.iter().any(|group| group.disk_lost) {
        let (name, promote) = (&old.name, catalog.promote_hint(old));
        return Err(invalid_argument(format!(
            "cannot move keyspace {name}: its home zone (the zone that accepts writes) has lost its data. Promote a mirror (a \
             read-only copy in another zone) instead: {promote}"
        )));
    }
    Ok(())
}

/// If an alter with the same target policy as `change` is already in progress, returns the id of
/// the replacement keyspace that it created. This makes it safe for an operator to retry a request
/// that got no response.
fn find_identical_alter(
    catalog: &Catalog,
    old: &Keyspace,
    change: &PolicyChange,
    near: ZoneId,
) -> Result<Option<KeyspaceId>, Error> {
    let Some(alter) = old.alter.as_ref().filter(|alter| alter.promotion.is_none()) else {
        return Ok(None);
    };
    let target = change.clone().apply(&old.policy, catalog, near)?;
    let successor = catalog.keyspaces.get(&alter.successor);
    let same = successor
        .is_some_and(|successor| successor.policy == target && successor.shards == old.shards);
    Ok(same.then_some(alter.successor))
}

pub(super) const fn altered_response(
    keyspace: KeyspaceId,
    successor: Option<KeyspaceId>,
) -> Response {
    Response::KeyspaceAltered {
        keyspace,
        successor,
    }
}

/// Creates and places the successor keyspace that will replace `old`, and returns its id.
pub(super) fn create_successor(
    catalog: &mut Catalog,
    old: &Keyspace,
    policy: Policy,
    shards: u16,
    nonce: u64,
) -> Result<KeyspaceId, Error> {
    if catalog.keyspaces.len() >= KEYSPACES_MAX {
        return Err(invalid_argument(format!(
            "altering the keyspace this way needs a temporary second keyspace, but the cluster has reached its limit of \
             {KEYSPACES_MAX} keyspaces; delete an unused keyspace first"
        )));
    }
    let id = catalog.next_keyspace;
    catalog.next_keyspace = KeyspaceId(id.0.saturating_add(1));
    let mut keyspace = replica_placement::new_keyspace(catalog, id, "", shards, policy, nonce);
    // Fencing tokens are ordered by epoch first, so a higher epoch makes the successor's tokens
    // greater than all earlier ones.
    let epochs = old.groups.iter().map(|group| group.id.epoch);
    let epoch = epochs
        .fold(catalog.recovery.epoch_floor, u32::max)
        .saturating_add(1);
    for group in &mut keyspace.groups {
        group.id.epoch = epoch;
    }
    keyspace.lineage = old.lineage;
    keyspace.predecessor = Some(old.id);
    catalog.keyspaces.insert(id, keyspace);
    if let Some(old) = catalog.keyspaces.get_mut(&old.id) {
        old.alter = Some(KeyspaceReplacement {
            successor: id,
            filled: BTreeSet::new(),
            sealing: 0,
            final_vectors: BTreeMap::new(),
            ready: BTreeSet::new(),
            promotion: None,
        });
    }
    Ok(id)
}

fn cancel(catalog: &mut Catalog, old: &Keyspace) -> Result<Response, Error> {
    if old.alter.is_none() {
        return Err(invalid_argument(
            "nothing to cancel: the keyspace is not being altered",
        ));
    }
    abandon_alter(catalog, old.id);
    Ok(altered_response(old.id, None))
}

/// Abandons the alter or promotion in progress, and deletes its successor keyspace.
pub(super) fn abandon_alter(catalog: &mut Catalog, old: KeyspaceId) {
    let keyspace = catalog.keyspaces.get_mut(&old);
    if let Some(alter) = keyspace.and_then(|keyspace| keyspace.alter.take()) {
        catalog.keyspaces.remove(&alter.successor);
    }
}

/// Records a group's progress in a keyspace alter, and starts the alter's next stage once all
/// groups have reported.
pub(super) fn apply_report(catalog: &mut Catalog, group: GroupId, report: GroupReport) {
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
pub(super) fn abandon_sealing(catalog: &mut Catalog, old: KeyspaceId, round: u64) {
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

/// Abandons the sealing rounds (the final, write-blocking stage) of all alters in progress, if
/// raising the cluster to `level` enables the handover of op ids and leases to the new groups. A
/// round therefore runs entirely with the handover or entirely without it.
pub(super) fn restart_rounds_for_handover(catalog: &mut Catalog, level: FeatureLevel) {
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
pub(super) fn drop_lingering_predecessor(catalog: &mut Catalog, current: &Keyspace) {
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
pub(super) fn drop_old_groups(catalog: &mut Catalog, old: KeyspaceId, status: WriteRecoveryStatus) {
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
pub(super) fn reconcile_copies(catalog: &mut Catalog) {
    zone_copies::reconcile(catalog);
    if catalog.copies.fallbacks.is_empty() {
        return;
    }
    for old in fallback::reconcile(catalog) {
        abandon_alter(catalog, old);
    }
    zone_copies::reconcile(catalog);
}

pub(super) fn invalid_argument(message: impl Into<String>) -> Error {
    Error::InvalidArgument {
        message: message.into(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_causal::{Incarnation, VersionVector, ZoneId};

    use super::*;
    use crate::catalog::{Mode, PolicyChange};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::ids::NodeId;

    pub(in crate::control) fn catalog() -> Catalog {
        let zones = (1..=3).map(|id| ZoneSeed {
            is_witness: false,
            id: ZoneId(id),
            name: format!("z{id}"),
        });
        let nodes = (1..=3).map(|id| NodeSeed {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: ZoneId(u16::try_from(id).unwrap()),
            addr: String::new(),
            peer_addr: String::new(),
        });
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: zones.collect(),
            nodes: nodes.collect(),
        };
        replica_placement::initial_catalog(&seed, 2, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    fn mode_change(mode: Mode) -> KeyspaceAlter {
        KeyspaceAlter {
            name: "default".to_owned(),
            request: AlterAction::Change(PolicyChange {
                mode: Some(mode),
                ..PolicyChange::default()
            }),
            local_zone: ZoneId(1),
        }
    }

    fn groups(catalog: &Catalog, id: KeyspaceId) -> Vec<(GroupId, Incarnation)> {
        let groups = catalog.keyspaces[&id].groups.iter();
        groups.map(|group| (group.id, group.incarnation)).collect()
    }

    fn sealing_round(catalog: &Catalog, old: KeyspaceId) -> u64 {
        catalog.keyspaces[&old].alter.as_ref().unwrap().sealing
    }

    fn final_report(round: u64, incarnation: Incarnation) -> GroupReport {
        let mut received = VersionVector::new();
        received.advance(incarnation, 5);
        GroupReport::LastWriteMade { round, received }
    }

    /// Applies all reports of an alter in order, except the last report of the last stage. Returns
    /// the group that has yet to report.
    fn report_all_but_last(catalog: &mut Catalog, old: KeyspaceId, new: KeyspaceId) -> GroupId {
        let new_groups = groups(catalog, new);
        for (group, _) in &new_groups {
            apply_report(catalog, *group, GroupReport::NearlyCaughtUp);
        }
        let round = sealing_round(catalog, old);
        for (group, incarnation) in groups(catalog, old) {
            apply_report(catalog, group, final_report(round, incarnation));
        }
        let (last, rest) = new_groups.split_last().unwrap();
        for (group, _) in rest {
            apply_report(catalog, *group, GroupReport::Ready { round });
        }
        last.0
    }

    #[test]
    fn name_transfers_when_last_group_is_ready_and_tokens_stay_valid() {
        let mut catalog = catalog();
        let old = KeyspaceId::DEFAULT;
        let started = alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap();
        let Response::KeyspaceAltered {
            successor: Some(new),
            ..
        } = started
        else {
            panic!("a successor is made");
        };
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let last = report_all_but_last(&mut catalog, old, new);
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let round = sealing_round(&catalog, old);
        apply_report(&mut catalog, last, GroupReport::Ready { round });
        let opened = catalog.keyspace_named("default").unwrap();
        assert_eq!((opened.id, opened.lineage), (new, old));
        assert_eq!(opened.policy.mode, Mode::Sync);
        assert!(opened.groups.iter().all(|group| group.id.epoch == 1));
        assert!(catalog.keyspaces[&old].moved);
    }

    #[test]
    fn reports_from_an_abandoned_round_are_ignored() {
        let mut catalog = catalog();
        let (old, new) = (KeyspaceId::DEFAULT, KeyspaceId(2));
        alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap();
        let last = report_all_but_last(&mut catalog, old, new);
        let abandoned = sealing_round(&catalog, old);
        catalog.revision = 77;
        abandon_sealing(&mut catalog, old, abandoned);
        apply_report(&mut catalog, last, GroupReport::Ready { round: abandoned });
        assert!(catalog.keyspace_named("default").unwrap().id == old);
        for (group, _) in groups(&catalog, new) {
            apply_report(&mut catalog, group, GroupReport::NearlyCaughtUp);
        }
        assert_ne!(sealing_round(&catalog, old), abandoned);
        for (group, incarnation) in groups(&catalog, old) {
            apply_report(&mut catalog, group, final_report(abandoned, incarnation));
        }
        for (group, _) in groups(&catalog, new) {
            apply_report(&mut catalog, group, GroupReport::Ready { round: abandoned });
        }
        let alter = catalog.keyspaces[&old].alter.clone().unwrap();
        assert!(alter.ready.is_empty() && alter.final_vectors.is_empty());
    }

    #[test]
    fn report_sent_before_a_group_was_recreated_is_ignored() {
        let mut catalog = catalog();
        let (old, new) = (KeyspaceId::DEFAULT, KeyspaceId(2));
        alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap();
        let last = report_all_but_last(&mut catalog, old, new);
        let round = sealing_round(&catalog, old);
        let (first, _) = groups(&catalog, new)[0];
        for record in &mut catalog.keyspaces.get_mut(&new).unwrap().groups {
            record.id.epoch += u32::from(record.id == first);
        }
        apply_report(&mut catalog, last, GroupReport::Ready { round });
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let (recreated, _) = groups(&catalog, new)[0];
        apply_report(&mut catalog, recreated, GroupReport::Ready { round });
        assert_eq!(catalog.keyspace_named("default").unwrap().id, new);
    }

    #[test]
    fn alter_can_be_cancelled_until_the_name_is_transferred() {
        let mut catalog = catalog();
        let cancel = || KeyspaceAlter {
            request: AlterAction::Cancel,
            ..mode_change(Mode::Sync)
        };
        assert!(
            alter_keyspace(&mut catalog, cancel(), 1).is_err(),
            "nothing to cancel"
        );
        alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap();
        assert_eq!(
            alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap(),
            altered_response(KeyspaceId::DEFAULT, Some(KeyspaceId(2))),
            "asked again"
        );
        assert!(
            alter_keyspace(&mut catalog, mode_change(Mode::Snapshot), 1).is_err(),
            "one at a time"
        );
        alter_keyspace(&mut catalog, cancel(), 1).unwrap();
        assert_eq!(catalog.keyspaces.len(), 1);
        alter_keyspace(&mut catalog, mode_change(Mode::Sync), 1).unwrap();
        let last = report_all_but_last(&mut catalog, KeyspaceId::DEFAULT, KeyspaceId(3));
        let late = sealing_round(&catalog, KeyspaceId::DEFAULT);
        alter_keyspace(&mut catalog, cancel(), 1).unwrap();
        apply_report(&mut catalog, last, GroupReport::Ready { round: late });
        let keyspace = catalog.keyspace_named("default").unwrap();
        assert_eq!(
            (keyspace.id, keyspace.policy.mode),
            (KeyspaceId::DEFAULT, Mode::Async)
        );
    }

    #[test]
    fn alter_that_moves_no_group_applies_immediately() {
        let mut catalog = catalog();
        let bound = KeyspaceAlter {
            request: AlterAction::Change(PolicyChange {
                max_lag_ms: Some(Some(5_000)),
                ..PolicyChange::default()
            }),
            ..mode_change(Mode::Async)
        };
        alter_keyspace(&mut catalog, bound, 1).unwrap();
        let keyspace = catalog.keyspace_named("default").unwrap();
        assert_eq!(keyspace.policy.max_lag_ms, Some(5_000));
        assert_eq!(keyspace.policy.epoch, 1);
        assert!(keyspace.alter.is_none());
    }
}
