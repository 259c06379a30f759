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

mod progress;

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use super::{lease_grace, promote, replica_placement, shard_split};
use crate::api::request::{AlterAction, KeyspaceAlter, Response};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, Keyspace, KeyspaceReplacement, Mode, Policy, PolicyChange};
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::limits::KEYSPACES_MAX;
use crate::marks::Mark;

pub(super) use progress::abandon_sealing;
pub(super) use progress::apply_report;
pub(super) use progress::drop_lingering_predecessor;
pub(super) use progress::drop_old_groups;
pub(super) use progress::reconcile_copies;
pub(super) use progress::restart_rounds_for_handover;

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
    Mark::AlterStarted.reach();
    Mark::SplitStarted.reach_if(shards > old.shards);
    let mut keyspace = replica_placement::new_keyspace(catalog, id, "", shards, policy, nonce);
    // Fencing tokens are ordered by epoch first, so a higher epoch makes the successor's tokens
    // greater than all earlier ones.
    let epoch = old
        .token_epoch()
        .max(catalog.recovery.epoch_floor)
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
    Mark::AlterAbandoned.reach();
    let keyspace = catalog.keyspaces.get_mut(&old);
    if let Some(alter) = keyspace.and_then(|keyspace| keyspace.alter.take()) {
        catalog.keyspaces.remove(&alter.successor);
    }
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
    use crate::catalog::GroupReport;
    use crate::catalog::{Mode, PolicyChange};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::ids::GroupId;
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
