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
//! the old groups ever made.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use super::{leases, placement, promote};
use crate::api::request::{AlterAsk, KeyspaceAlter, Response};
use crate::catalog::level::Level;
use crate::catalog::{
    Alter, AlterReport, Catalog, Divergence, Keyspace, Mode, Policy, PolicyChange, Promotion,
    Returned,
};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::limits::KEYSPACES_MAX;

/// Handles an alter request: starts an alter, applies it immediately if no groups move, or cancels
/// one.
pub(super) fn alter(
    catalog: &mut Catalog,
    asked: KeyspaceAlter,
    nonce: u64,
) -> Result<Response, Error> {
    let Some(old) = catalog.keyspace_named(&asked.name).cloned() else {
        return Err(Error::KeyspaceNotFound);
    };
    if let AlterAsk::FreeLeases { zone } = asked.ask {
        return leases::free(catalog, old.id, zone);
    }
    end_lingering(catalog, &old);
    let old = catalog.keyspaces.get(&old.id).cloned().unwrap_or(old);
    let change = match asked.ask {
        AlterAsk::Change(change) => change,
        AlterAsk::Cancel => return cancel(catalog, &old),
        AlterAsk::Promote { zone, force } => {
            return promote::promote(catalog, &old, zone, force, nonce);
        }
        AlterAsk::GiveUpReturn => return promote::give_up_return(catalog, &old),
        AlterAsk::FreeLeases { .. } => return Ok(altered(old.id, None)),
    };
    if let Some(under_way) = same_under_way(catalog, &old, &change, asked.near)? {
        return Ok(altered(old.id, Some(under_way)));
    }
    let name = &old.name;
    if old.alter.is_some() {
        return Err(refused(format!(
            "keyspace {name} is already being altered; wait for that to finish, or cancel it: kv keyspace alter {name} --cancel"
        )));
    }
    if old.before.is_some() {
        return Err(refused(format!(
            "cannot alter keyspace {name} yet: a mirror was promoted, and the former home zone may still hold unreplicated writes. \
             Wait for that zone to return, or abandon those writes: kv divergence {name} --give-up"
        )));
    }
    let policy = change.apply(&old.policy, catalog, asked.near)?;
    let moves = !policy.same_walls(&old.policy);
    if moves && old.policy.mode == Mode::Snapshot && old.groups.iter().any(|group| group.disk_lost)
    {
        let promote = catalog.promote_hint(&old);
        return Err(refused(format!(
            "cannot move keyspace {name}: its home zone (the zone that accepts writes) has lost its data. Promote a mirror (a \
             read-only copy in another zone) instead: \
             {promote}"
        )));
    }
    if !moves {
        if let Some(keyspace) = catalog.keyspaces.get_mut(&old.id) {
            keyspace.policy = policy;
        }
        return Ok(altered(old.id, None));
    }
    let successor = succeed(catalog, &old, policy, nonce)?;
    Ok(altered(old.id, Some(successor)))
}

/// Returns the successor of the alter in progress if that alter has the same target policy as
/// `change`. This makes it safe for an operator to retry a request that got no response.
fn same_under_way(
    catalog: &Catalog,
    old: &Keyspace,
    change: &PolicyChange,
    near: ZoneId,
) -> Result<Option<KeyspaceId>, Error> {
    let Some(alter) = old.alter.as_ref().filter(|alter| alter.promotion.is_none()) else {
        return Ok(None);
    };
    let wanted = change.clone().apply(&old.policy, catalog, near)?;
    let successor = catalog.keyspaces.get(&alter.successor);
    let same = successor.is_some_and(|successor| successor.policy == wanted);
    Ok(same.then_some(alter.successor))
}

pub(super) const fn altered(keyspace: KeyspaceId, successor: Option<KeyspaceId>) -> Response {
    Response::KeyspaceAltered {
        keyspace,
        successor,
    }
}

/// Creates and places the successor keyspace that will replace `old`, and returns its id.
pub(super) fn succeed(
    catalog: &mut Catalog,
    old: &Keyspace,
    policy: Policy,
    nonce: u64,
) -> Result<KeyspaceId, Error> {
    if catalog.keyspaces.len() >= KEYSPACES_MAX {
        return Err(refused(format!(
            "altering the keyspace this way needs a temporary second keyspace, but the cluster has reached its limit of \
             {KEYSPACES_MAX} keyspaces; delete an unused keyspace first"
        )));
    }
    let id = catalog.next_keyspace;
    catalog.next_keyspace = KeyspaceId(id.0.saturating_add(1));
    let mut keyspace = placement::keyspace(catalog, id, "", old.shards, policy, nonce);
    // Fencing tokens are ordered by epoch first, so a higher epoch makes the successor's tokens
    // greater than all earlier ones.
    let epochs = old.groups.iter().map(|group| group.id.epoch);
    let epoch = epochs.max().unwrap_or(0).saturating_add(1);
    for group in &mut keyspace.groups {
        group.id.epoch = epoch;
    }
    keyspace.lineage = old.lineage;
    keyspace.before = Some(old.id);
    catalog.keyspaces.insert(id, keyspace);
    if let Some(old) = catalog.keyspaces.get_mut(&old.id) {
        old.alter = Some(Alter {
            successor: id,
            filled: BTreeSet::new(),
            sealing: 0,
            finals: BTreeMap::new(),
            ready: BTreeSet::new(),
            promotion: None,
        });
    }
    Ok(id)
}

fn cancel(catalog: &mut Catalog, old: &Keyspace) -> Result<Response, Error> {
    if old.alter.is_none() {
        return Err(refused(
            "nothing to cancel: the keyspace is not being altered",
        ));
    }
    give_up(catalog, old.id);
    Ok(altered(old.id, None))
}

/// Abandons the alter or promotion in progress, and deletes its successor keyspace.
fn give_up(catalog: &mut Catalog, old: KeyspaceId) {
    let keyspace = catalog.keyspaces.get_mut(&old);
    if let Some(alter) = keyspace.and_then(|keyspace| keyspace.alter.take()) {
        catalog.keyspaces.remove(&alter.successor);
    }
}

/// Records a group's progress in an alter, and starts the next stage once all groups have reported.
pub(super) fn report(catalog: &mut Catalog, group: GroupId, report: AlterReport) {
    let Some(own) = catalog.keyspaces.get(&group.keyspace) else {
        return;
    };
    if !own.groups.iter().any(|record| record.id == group) {
        return;
    }
    if report == AlterReport::Refilled {
        disk_loss_mended(catalog, group);
        return;
    }
    // A group whose only replica was wiped is recreated under a new id. Reports under the old id do
    // not count for the new group.
    let members: Vec<GroupId> = own.groups.iter().map(|record| record.id).collect();
    let all = |reported: &BTreeSet<GroupId>| members.iter().all(|id| reported.contains(id));
    let old = if let AlterReport::Final { .. } = report {
        Some(own.id)
    } else {
        own.before
    };
    let next_revision = catalog.revision.saturating_add(1);
    let old = old.and_then(|old| catalog.keyspaces.get_mut(&old));
    let Some((old, alter)) = old.and_then(|old| Some((old.id, old.alter.as_mut()?))) else {
        return;
    };
    match report {
        AlterReport::Filled => {
            alter.filled.insert(group);
            if all(&alter.filled) && alter.sealing == 0 {
                alter.sealing = next_revision;
                if alter.promotion.is_some() {
                    take_name(catalog, old);
                }
            }
        }
        AlterReport::Final { round, received } if alter.sealing == round => {
            alter.finals.insert(group, received);
        }
        AlterReport::Ready { round } if alter.sealing == round => {
            alter.ready.insert(group);
            if all(&alter.ready) {
                handed_over(catalog, old);
            }
        }
        AlterReport::Mirrored => {
            if all(&alter.ready) {
                end(catalog, old, Returned::Whole);
            }
        }
        AlterReport::Shown(shown) => {
            if let Some(promotion) = &mut alter.promotion {
                promotion.shown.get_or_insert(shown);
            }
        }
        AlterReport::NothingShown => {
            let silent = |promotion: &Promotion| promotion.shown.is_none();
            if alter.promotion.as_ref().is_some_and(silent) {
                give_up(catalog, old);
            }
        }
        AlterReport::Final { .. }
        | AlterReport::Ready { .. }
        | AlterReport::Refilled
        | AlterReport::Settled { .. }
        | AlterReport::Mirror { .. }
        | AlterReport::Leases(_)
        | AlterReport::Empty { .. }
        | AlterReport::Retired { .. } => {}
    }
}

fn disk_loss_mended(catalog: &mut Catalog, id: GroupId) {
    let keyspace = catalog.keyspaces.get_mut(&id.keyspace);
    let groups = keyspace.map(|keyspace| &mut keyspace.groups);
    for group in groups.into_iter().flatten() {
        group.disk_lost &= group.id != id;
    }
}

/// Abandons a sealing round that has timed out, for example because a zone was lost during it. The
/// old groups resume serving, and the successor's groups return to filling. Has no effect on a
/// deposed home zone, whose groups stay sealed permanently.
pub(super) fn give_up_sealing(catalog: &mut Catalog, old: KeyspaceId, round: u64) {
    let keyspace = catalog.keyspaces.get_mut(&old);
    let alter = keyspace
        .filter(|keyspace| !keyspace.moved)
        .and_then(|keyspace| keyspace.alter.as_mut());
    if let Some(alter) = alter.filter(|alter| alter.sealing == round) {
        *alter = Alter {
            successor: alter.successor,
            filled: BTreeSet::new(),
            sealing: 0,
            finals: BTreeMap::new(),
            ready: BTreeSet::new(),
            promotion: alter.promotion.take(),
        };
    }
}

/// Abandons the sealing rounds in progress if raising the cluster to `level` enables the handover.
/// A round therefore runs entirely with the handover or entirely without it.
pub(super) fn restart_rounds_for_handover(catalog: &mut Catalog, level: Level) {
    if catalog.level >= Level::HANDOVER || level < Level::HANDOVER {
        return;
    }
    let keyspaces = catalog.keyspaces.values();
    let rounds =
        keyspaces.filter_map(|keyspace| Some((keyspace.id, keyspace.alter.as_ref()?.sealing)));
    for (keyspace, round) in rounds.filter(|(_, round)| *round > 0).collect::<Vec<_>>() {
        give_up_sealing(catalog, keyspace, round);
    }
}

/// Transfers the keyspace name to the successor, which opens it for clients. Also removes earlier
/// keyspaces of the lineage that have nothing left to hand over.
fn take_name(catalog: &mut Catalog, old: KeyspaceId) {
    // No zone will mirror the old keyspace from now on, so stop waiting for its former home zone to
    // become its mirror.
    if let Some(current) = catalog.keyspaces.get(&old).cloned() {
        end_lingering(catalog, &current);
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
        let diverged = promotion.map(|promotion| Divergence {
            old_home: old_home.unwrap_or_default(),
            shown: promotion.shown.unwrap_or_default(),
            returned: Returned::Awaited,
        });
        successor.divergence = diverged.or(earlier);
    }
    catalog.inherit_leases(old, successor, is_promoted);
    let past = |keyspace: &Keyspace| keyspace.moved && keyspace.alter.is_none();
    catalog
        .keyspaces
        .retain(|_, keyspace| !(past(keyspace) && keyspace.lineage == lineage));
}

/// Finishes an alter once the successor has all data. If the old home zone will mirror the
/// successor, the old groups are kept until it does, so that their data need not be sent back to
/// that zone.
fn handed_over(catalog: &mut Catalog, old: KeyspaceId) {
    let promoted = catalog
        .keyspaces
        .get(&old)
        .is_some_and(|old| old.promotion().is_some());
    if !promoted {
        take_name(catalog, old);
    }
    let is_kept = is_to_mirror(catalog, old).unwrap_or(false);
    if !is_kept {
        end(catalog, old, Returned::Whole);
    } else if promoted {
        returned(catalog, old, Returned::Whole);
    }
}

/// Returns whether the old home zone is one of the zones that mirror the successor.
fn is_to_mirror(catalog: &Catalog, old: KeyspaceId) -> Option<bool> {
    let old = catalog.keyspaces.get(&old)?;
    let successor = catalog.keyspaces.get(&old.alter.as_ref()?.successor)?;
    let (before, after) = (&old.policy, &successor.policy);
    let modes = [before.mode, after.mode] == [Mode::Snapshot; 2];
    let moved = before.home != after.home;
    Some(
        modes
            && moved
            && successor.is_open()
            && before.home.is_some_and(|home| after.zones.contains(&home)),
    )
}

/// Records in the successor's divergence report whether the old home zone's last writes were
/// recovered.
fn returned(catalog: &mut Catalog, old: KeyspaceId, returned: Returned) {
    let alter = catalog
        .keyspaces
        .get(&old)
        .and_then(|old| old.alter.as_ref());
    let successor = alter.map(|alter| alter.successor);
    let successor = successor.and_then(|id| catalog.keyspaces.get_mut(&id));
    if let Some(divergence) = successor.and_then(|successor| successor.divergence.as_mut()) {
        divergence.returned = returned;
    }
}

/// Drops the groups of the predecessor of `current` if they have handed over all data and are kept
/// only to seed a mirror.
pub(super) fn end_lingering(catalog: &mut Catalog, current: &Keyspace) {
    let Some(old) = current.before.filter(|_| current.is_open()) else {
        return;
    };
    let alter = catalog
        .keyspaces
        .get(&old)
        .and_then(|old| old.alter.as_ref());
    let all = |alter: &Alter| {
        current
            .groups
            .iter()
            .all(|group| alter.ready.contains(&group.id))
    };
    if alter.is_some_and(all) {
        end(catalog, old, Returned::Whole);
    }
}

/// Drops the groups of the old keyspace, from which no more data is expected. The record that the
/// keyspace has moved is kept, for requests that are still in flight to it.
pub(super) fn end(catalog: &mut Catalog, old: KeyspaceId, returned: Returned) {
    let Some(keyspace) = catalog.keyspaces.get_mut(&old) else {
        return;
    };
    let Some(alter) = keyspace.alter.take() else {
        return;
    };
    keyspace.groups.clear();
    if let Some(successor) = catalog.keyspaces.get_mut(&alter.successor) {
        successor.before = None;
        let promoted = successor.divergence.as_mut();
        if let Some(divergence) = promoted.filter(|_| alter.promotion.is_some()) {
            divergence.returned = returned;
        }
    }
}

pub(super) fn refused(message: impl Into<String>) -> Error {
    Error::InvalidArgument {
        message: message.into(),
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, VersionVector, ZoneId};

    use super::*;
    use crate::catalog::{Mode, PolicyChange};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::ids::NodeId;

    fn catalog() -> Catalog {
        let zones = (1..=3).map(|id| ZoneSeed {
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
        placement::found(&seed, 2, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    fn change(mode: Mode) -> KeyspaceAlter {
        KeyspaceAlter {
            name: "default".to_owned(),
            ask: AlterAsk::Change(PolicyChange {
                mode: Some(mode),
                ..PolicyChange::default()
            }),
            near: ZoneId(1),
        }
    }

    fn groups(catalog: &Catalog, id: KeyspaceId) -> Vec<(GroupId, Incarnation)> {
        let groups = catalog.keyspaces[&id].groups.iter();
        groups.map(|group| (group.id, group.incarnation)).collect()
    }

    fn round(catalog: &Catalog, old: KeyspaceId) -> u64 {
        catalog.keyspaces[&old].alter.as_ref().unwrap().sealing
    }

    fn last_write(round: u64, incarnation: Incarnation) -> AlterReport {
        let mut received = VersionVector::new();
        received.advance(incarnation, 5);
        AlterReport::Final { round, received }
    }

    /// Applies all reports of an alter in order, except the last report of the last stage. Returns
    /// the group that has yet to report.
    fn all_but_the_last_report(catalog: &mut Catalog, old: KeyspaceId, new: KeyspaceId) -> GroupId {
        let after = groups(catalog, new);
        for (group, _) in &after {
            report(catalog, *group, AlterReport::Filled);
        }
        let round = round(catalog, old);
        for (group, incarnation) in groups(catalog, old) {
            report(catalog, group, last_write(round, incarnation));
        }
        let (last, rest) = after.split_last().unwrap();
        for (group, _) in rest {
            report(catalog, *group, AlterReport::Ready { round });
        }
        last.0
    }

    #[test]
    fn the_name_moves_when_the_last_group_is_ready_and_tokens_stay_good() {
        let mut catalog = catalog();
        let old = KeyspaceId::DEFAULT;
        let begun = alter(&mut catalog, change(Mode::Sync), 1).unwrap();
        let Response::KeyspaceAltered {
            successor: Some(new),
            ..
        } = begun
        else {
            panic!("a successor is made");
        };
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let last = all_but_the_last_report(&mut catalog, old, new);
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let round = round(&catalog, old);
        report(&mut catalog, last, AlterReport::Ready { round });
        let opened = catalog.keyspace_named("default").unwrap();
        assert_eq!((opened.id, opened.lineage), (new, old));
        assert_eq!(opened.policy.mode, Mode::Sync);
        assert!(opened.groups.iter().all(|group| group.id.epoch == 1));
        assert!(catalog.keyspaces[&old].moved);
    }

    #[test]
    fn reports_of_another_round_count_for_nothing() {
        let mut catalog = catalog();
        let (old, new) = (KeyspaceId::DEFAULT, KeyspaceId(2));
        alter(&mut catalog, change(Mode::Sync), 1).unwrap();
        let last = all_but_the_last_report(&mut catalog, old, new);
        let given_up = round(&catalog, old);
        catalog.revision = 77;
        give_up_sealing(&mut catalog, old, given_up);
        report(&mut catalog, last, AlterReport::Ready { round: given_up });
        assert!(catalog.keyspace_named("default").unwrap().id == old);
        for (group, _) in groups(&catalog, new) {
            report(&mut catalog, group, AlterReport::Filled);
        }
        assert_ne!(round(&catalog, old), given_up);
        for (group, incarnation) in groups(&catalog, old) {
            report(&mut catalog, group, last_write(given_up, incarnation));
        }
        for (group, _) in groups(&catalog, new) {
            report(&mut catalog, group, AlterReport::Ready { round: given_up });
        }
        let alter = catalog.keyspaces[&old].alter.clone().unwrap();
        assert!(alter.ready.is_empty() && alter.finals.is_empty());
    }

    #[test]
    fn what_a_group_said_before_its_only_replica_was_wiped_counts_for_nothing() {
        let mut catalog = catalog();
        let (old, new) = (KeyspaceId::DEFAULT, KeyspaceId(2));
        alter(&mut catalog, change(Mode::Sync), 1).unwrap();
        let last = all_but_the_last_report(&mut catalog, old, new);
        let round = round(&catalog, old);
        let (first, _) = groups(&catalog, new)[0];
        for record in &mut catalog.keyspaces.get_mut(&new).unwrap().groups {
            record.id.epoch += u32::from(record.id == first);
        }
        report(&mut catalog, last, AlterReport::Ready { round });
        assert_eq!(catalog.keyspace_named("default").unwrap().id, old);
        let (anew, _) = groups(&catalog, new)[0];
        report(&mut catalog, anew, AlterReport::Ready { round });
        assert_eq!(catalog.keyspace_named("default").unwrap().id, new);
    }

    #[test]
    fn an_alter_is_cancelled_until_the_name_has_moved() {
        let mut catalog = catalog();
        let cancel = || KeyspaceAlter {
            ask: AlterAsk::Cancel,
            ..change(Mode::Sync)
        };
        assert!(
            alter(&mut catalog, cancel(), 1).is_err(),
            "nothing to cancel"
        );
        alter(&mut catalog, change(Mode::Sync), 1).unwrap();
        assert_eq!(
            alter(&mut catalog, change(Mode::Sync), 1).unwrap(),
            altered(KeyspaceId::DEFAULT, Some(KeyspaceId(2))),
            "asked again"
        );
        assert!(
            alter(&mut catalog, change(Mode::Snapshot), 1).is_err(),
            "one at a time"
        );
        alter(&mut catalog, cancel(), 1).unwrap();
        assert_eq!(catalog.keyspaces.len(), 1);
        alter(&mut catalog, change(Mode::Sync), 1).unwrap();
        let last = all_but_the_last_report(&mut catalog, KeyspaceId::DEFAULT, KeyspaceId(3));
        let late = round(&catalog, KeyspaceId::DEFAULT);
        alter(&mut catalog, cancel(), 1).unwrap();
        report(&mut catalog, last, AlterReport::Ready { round: late });
        let keyspace = catalog.keyspace_named("default").unwrap();
        assert_eq!(
            (keyspace.id, keyspace.policy.mode),
            (KeyspaceId::DEFAULT, Mode::Async)
        );
    }

    #[test]
    fn a_change_that_moves_no_group_is_done_at_once() {
        let mut catalog = catalog();
        let bound = KeyspaceAlter {
            ask: AlterAsk::Change(PolicyChange {
                max_lag_ms: Some(Some(5_000)),
                ..PolicyChange::default()
            }),
            ..change(Mode::Async)
        };
        alter(&mut catalog, bound, 1).unwrap();
        let keyspace = catalog.keyspace_named("default").unwrap();
        assert_eq!(keyspace.policy.max_lag_ms, Some(5_000));
        assert_eq!(keyspace.policy.epoch, 1);
        assert!(keyspace.alter.is_none());
    }
}
