//! Catalog changes for retiring a permanently lost zone, so that the other zones continue without
//! it (protocol rules 14 and 15).
//!
//! ```text
//! retire     The zone's nodes are removed from the catalog, so their links are rejected.
//!            Its groups stay, and so does the data that other zones retain for them.
//! fencing    Each other zone logs that it accepts no more writes from the lost zone.
//! comparing  Each other zone runs anti-entropy with all the others, because one may have
//!            received more of the lost zone's writes than another.
//! gone       The zone's groups are removed from the keyspaces. The data retained for them is
//!            dropped, including tombstones.
//! ```
//!
//! No tombstone is dropped before all zones have fenced. Without this, a zone with an outdated
//! catalog could still receive from the lost zone a write to a key that the other zones have
//! deleted and garbage-collected. The zones would then diverge permanently.
//!
//! This module moves no data. Each group performs and reports its part in
//! `membership::zone_fencing`.

use std::collections::BTreeSet;

use az::SaturatingAs;
use meridian_causal::ZoneId;

use super::nodes::update_control_voters;
use super::validation::invalid_argument;
use crate::api::request::Response;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::replication_policy::SYNC_ZONES_MIN;
use crate::catalog::zones::{RetirementProgress, RetirementStage};
use crate::catalog::{Catalog, DefaultReadLevel, Keyspace, Mode};
use crate::error::Error;

/// Starts retiring a zone. The request is idempotent, so it can be retried after a lost response.
pub(super) fn begin(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let zone = super::zones::zone_by_name(catalog, name)?;
    if catalog.is_retiring(zone) {
        return Ok(Response::ZoneAdded(zone));
    }
    let mut others = catalog.nodes.values().filter(|node| node.zone != zone);
    if others.next().is_none() {
        return Err(invalid_argument(format!(
            "cannot retire zone {name}: it is the only zone that has nodes"
        )));
    }
    let blockers = blockers(catalog, zone);
    if !blockers.is_empty() {
        let blockers: Vec<String> = blockers.into_iter().collect();
        return Err(invalid_argument(format!(
            "cannot retire zone {name} until the following is resolved:\n  {}",
            blockers.join("\n  ")
        )));
    }
    start(catalog, zone);
    Ok(Response::ZoneAdded(zone))
}

/// Returns a message for each keyspace that prevents retiring `zone`.
pub(super) fn blockers(catalog: &Catalog, zone: ZoneId) -> BTreeSet<String> {
    let name = catalog.zones.get(&zone).map_or("", String::as_str);
    let keyspaces = catalog.keyspaces.values();
    keyspaces
        .filter_map(|keyspace| blocker_message(catalog, keyspace, zone, name))
        .collect()
}

/// Starts retiring a zone that has no blockers.
pub(super) fn start(catalog: &mut Catalog, zone: ZoneId) {
    remove_zone_nodes(catalog, zone);
    catalog.recovery.lost_zones.remove(&zone);
    let since = catalog.revision.saturating_add(1);
    let retiring = RetirementProgress {
        since,
        ..RetirementProgress::default()
    };
    catalog.zone_states.retiring.insert(zone, retiring);
    advance_all(catalog);
}

/// Advances every retirement, after a zone for which they may have been waiting was declared lost.
pub(super) fn advance_all(catalog: &mut Catalog) {
    let zones: Vec<ZoneId> = catalog.zone_states.retiring.keys().copied().collect();
    for zone in zones {
        advance_stage(catalog, zone);
    }
}

/// If `keyspace` prevents retiring the zone, returns a message that explains why and gives the
/// command that resolves it.
fn blocker_message(
    catalog: &Catalog,
    keyspace: &Keyspace,
    zone: ZoneId,
    lost: &str,
) -> Option<String> {
    let (policy, name) = (&keyspace.policy, keyspace.name.as_str());
    let uses_zone =
        policy.voting_zones().any(|other| other == zone) || keyspace.has_groups_in(zone);
    if !uses_zone || (keyspace.moved && !keyspace.is_deposed()) {
        return None;
    }
    if keyspace.is_deposed() {
        let mut open = catalog.open_keyspaces();
        let successor = open.find(|successor| successor.lineage == keyspace.lineage);
        let successor = successor.map_or("NAME", |successor| successor.name.as_str());
        return Some(format!(
            "keyspace {successor} is waiting for its former home zone, {lost}, to send the writes that were not replicated before the \
             promotion. To stop waiting and lose those writes: kv divergence {successor} --give-up"
        ));
    }
    if let Some(name) = keyspace.restore_target() {
        return Some(format!(
            "keyspace {name} is being restored from a backup. Wait for the restore to finish"
        ));
    }
    let before = keyspace
        .predecessor
        .and_then(|id| catalog.keyspaces.get(&id));
    if !keyspace.is_stable() && !before.is_some_and(Keyspace::is_deposed) {
        return (!name.is_empty()).then(|| {
            format!("keyspace {name} is being altered. Wait for that to finish, or cancel it: kv keyspace alter {name} --cancel")
        });
    }
    let is_only_zone = policy
        .zones
        .iter()
        .all(|other| *other == zone || catalog.is_zone_lost(*other));
    match policy.mode {
        Mode::Async | Mode::Snapshot | Mode::Sync if is_only_zone => Some(format!(
            "keyspace {name} is stored only in {lost}, so retiring that zone loses all its data. Delete the keyspace first: kv \
             keyspace delete {name}"
        )),
        Mode::Sync => Some(sync_blocker_message(catalog, keyspace, zone, lost)),
        Mode::Snapshot if policy.home == Some(zone) => Some(format!(
            "{lost} is the home zone of keyspace {name}. Promote one of its mirrors, for example: {}",
            catalog.promote_hint(keyspace)
        )),
        Mode::Async | Mode::Snapshot => None,
    }
}

/// Returns the error message for retiring a zone in which a `sync` keyspace has a voter. It lists
/// the operator's options, all of which keep locks and conditional writes consistent across zones.
fn sync_blocker_message(
    catalog: &Catalog,
    keyspace: &Keyspace,
    zone: ZoneId,
    lost: &str,
) -> String {
    let (policy, name) = (&keyspace.policy, &keyspace.name);
    let mut others: Vec<ZoneId> = catalog.data_zones().filter(|id| *id != zone).collect();
    // Prefer the keyspace's home zone, then its other zones. Further zones only fill the gap.
    others.sort_by_key(|id| (policy.home != Some(*id), !policy.zones.contains(id)));
    others.truncate(policy.zones.len().max(SYNC_ZONES_MIN));
    let names = others.iter().filter_map(|id| catalog.zones.get(id));
    let names: Vec<&str> = names.map(String::as_str).collect();
    let zones = names.join(",");
    let witnesses = catalog.zone_states.witnesses.iter();
    let mut witnesses = witnesses
        .filter(|other| **other != zone && catalog.eligible_nodes(**other).next().is_some());
    let witness = witnesses
        .next()
        .and_then(|witness| catalog.zones.get(witness));
    let alter = if names.len() >= SYNC_ZONES_MIN {
        format!("or move the keyspace to other zones: kv keyspace alter {name} --zones {zones}")
    } else if let Some(witness) = witness.filter(|_| names.len() + 1 == SYNC_ZONES_MIN) {
        format!(
            "or keep it in sync mode on two zones and a witness: kv keyspace alter {name} --zones {zones} --witness {witness}"
        )
    } else {
        let home = names.first().unwrap_or(&"ZONE");
        format!(
            "or switch the keyspace to snapshot mode (one zone accepts all writes) until you have a third zone: kv keyspace alter \
             {name} --mode snapshot --home \
             {home} --zones {zones}"
        )
    };
    format!(
        "keyspace {name} is in sync mode and needs three zones, so it cannot lose {lost}. Either restart that zone's nodes \
         with empty disks (on the same or other machines),\n    \
         {alter}\n    \
         (do not use --mode async if the keyspace has locks or conditional writes: each zone would grant locks and check conditions \
         on its own)"
    )
}

/// Removes the zone's nodes and mirrors from the catalog.
pub(super) fn remove_zone_nodes(catalog: &mut Catalog, zone: ZoneId) {
    let greatest = catalog.nodes.keys().next_back().copied();
    let members = &mut catalog.members;
    members.last_node = greatest.unwrap_or_default().max(members.last_node);
    catalog.nodes.retain(|_, node| node.zone != zone);
    let nodes = &catalog.nodes;
    members.draining.retain(|node| nodes.contains_key(node));
    members
        .last_placed_generation
        .retain(|node, _| nodes.contains_key(node));
    if catalog.level >= FeatureLevel::QUORUM_RECOVERY {
        members
            .mirrors
            .retain(|(_, mirror_zone), _| *mirror_zone != zone);
    }
    // An empty list of zones would stand for all zones.
    let is_mirrored = |keyspace: &&mut Keyspace| {
        keyspace.policy.mode == Mode::Snapshot && keyspace.policy.zones != [zone]
    };
    for keyspace in catalog.keyspaces.values_mut().filter(is_mirrored) {
        remove_zone_from_policy(keyspace, zone);
    }
    update_control_voters(catalog);
}

pub(super) fn remove_zone_from_policy(keyspace: &mut Keyspace, zone: ZoneId) {
    let policy = &mut keyspace.policy;
    policy.zones.retain(|other| *other != zone);
    let remaining = policy.zones.len().saturating_as::<u16>();
    if let DefaultReadLevel::Zones { count } = &mut policy.read_level {
        *count = remaining.min(*count);
    }
}

/// Records that all groups in the zone `reporter` have completed the stage of retiring `zone` that
/// started at the catalog revision `since`.
pub(super) fn record_stage_done(catalog: &mut Catalog, zone: ZoneId, since: u64, reporter: ZoneId) {
    let retiring = catalog.zone_states.retiring.get_mut(&zone);
    if let Some(retiring) = retiring.filter(|retiring| retiring.since == since) {
        retiring.ready.insert(reporter);
        advance_stage(catalog, zone);
    }
}

/// Forgets that the zone `reporter` has completed the current stage of any zone retirement, because
/// one of its groups has lost its data and must redo the stage.
pub(super) fn withdraw_reports(catalog: &mut Catalog, reporter: ZoneId) {
    for retiring in catalog.zone_states.retiring.values_mut() {
        retiring.ready.remove(&reporter);
    }
}

/// Starts the next stage of retiring `zone` once all surviving zones have completed the current
/// one. After the last stage, removes the zone from the catalog.
fn advance_stage(catalog: &mut Catalog, zone: ZoneId) {
    let (survivors, next) = (
        catalog.surviving_zones(zone),
        catalog.revision.saturating_add(1),
    );
    let Some(retiring) = catalog.zone_states.retiring.get_mut(&zone) else {
        return;
    };
    if !retiring.ready.is_superset(&survivors) {
        return;
    }
    if retiring.stage == RetirementStage::Fencing && !survivors.is_empty() {
        *retiring = RetirementProgress {
            since: next,
            stage: RetirementStage::AntiEntropy,
            ready: BTreeSet::new(),
        };
        return;
    }
    let keyspaces = catalog.keyspaces.values_mut();
    for keyspace in keyspaces.filter(|keyspace| keyspace.policy.mode == Mode::Async) {
        keyspace.groups.retain(|group| group.id.zone != zone);
        remove_zone_from_policy(keyspace, zone);
    }
    catalog.zone_states.retiring.remove(&zone);
    super::zones::delete_record(catalog, zone);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Policy;
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::initial_catalog;
    use crate::ids::{KeyspaceId, NodeId};

    const LOST: ZoneId = ZoneId(3);

    fn catalog(policy: Policy) -> Catalog {
        let zones = 1..=3_u16;
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: zones
                .clone()
                .map(|id| ZoneSeed {
                    is_witness: false,
                    id: ZoneId(id),
                    name: format!("z{id}"),
                })
                .collect(),
            nodes: zones
                .map(|id| NodeSeed {
                    id: NodeId(u64::from(id)),
                    name: format!("n{id}"),
                    zone: ZoneId(id),
                    addr: String::new(),
                    peer_addr: String::new(),
                })
                .collect(),
        };
        let mut catalog = initial_catalog(&seed, 2, policy, 7, [0; 32], 9).unwrap();
        catalog.level = FeatureLevel::NEWEST;
        catalog.revision = 1;
        catalog
    }

    fn catalog_with_mode(mode: Mode) -> Catalog {
        catalog(Policy {
            mode,
            ..Policy::default()
        })
    }

    fn rejection_message(catalog: &mut Catalog) -> String {
        let before = catalog.clone();
        let message = begin(catalog, "z3").unwrap_err().to_string();
        assert_eq!(*catalog, before, "what is refused changes nothing");
        message
    }

    /// Reports the current stage of the lost zone's retirement as complete in both surviving zones.
    fn report_both_zones(catalog: &mut Catalog) {
        let since = catalog.zone_states.retiring[&LOST].since;
        for reporter in [ZoneId(1), ZoneId(2)] {
            record_stage_done(catalog, LOST, since, reporter);
        }
        catalog.revision += 1;
    }

    #[test]
    fn zone_is_removed_once_all_others_have_fenced_it_and_run_anti_entropy() {
        let mut catalog = catalog_with_mode(Mode::Async);
        begin(&mut catalog, "z3").unwrap();
        assert!(catalog.has_removed(NodeId(3)));
        catalog.revision += 1;
        for stage in [RetirementStage::Fencing, RetirementStage::AntiEntropy] {
            assert_eq!(catalog.zone_states.retiring[&LOST].stage, stage);
            assert_eq!(catalog.keyspaces[&KeyspaceId::DEFAULT].groups.len(), 6);
            report_both_zones(&mut catalog);
        }
        assert!(!catalog.zones.contains_key(&LOST) && !catalog.is_retiring(LOST));
        let keyspace = &catalog.keyspaces[&KeyspaceId::DEFAULT];
        assert_eq!(keyspace.policy.zones, [ZoneId(1), ZoneId(2)]);
        assert_eq!(keyspace.groups.len(), 4);
        super::super::zones::add(&mut catalog, "z3".to_owned(), false).unwrap();
        assert!(
            catalog.zones.contains_key(&ZoneId(4)),
            "a number is given once"
        );
    }

    #[test]
    fn reports_from_an_earlier_stage_or_before_a_disk_loss_are_ignored() {
        let mut catalog = catalog_with_mode(Mode::Async);
        begin(&mut catalog, "z3").unwrap();
        catalog.revision += 1;
        let since = catalog.zone_states.retiring[&LOST].since;
        record_stage_done(&mut catalog, LOST, since, ZoneId(1));
        withdraw_reports(&mut catalog, ZoneId(1));
        record_stage_done(&mut catalog, LOST, since, ZoneId(2));
        assert_eq!(
            catalog.zone_states.retiring[&LOST].stage,
            RetirementStage::Fencing
        );
        report_both_zones(&mut catalog);
        record_stage_done(&mut catalog, LOST, since, ZoneId(1));
        assert!(catalog.zone_states.retiring[&LOST].ready.is_empty());
    }

    #[test]
    fn rejection_gives_the_command_that_resolves_the_blocker() {
        assert!(
            rejection_message(&mut catalog_with_mode(Mode::Sync))
                .contains("kv keyspace alter default")
        );
        let home = |home| {
            catalog(Policy {
                mode: Mode::Snapshot,
                home: Some(home),
                ..Policy::default()
            })
        };
        assert!(
            rejection_message(&mut home(LOST)).contains("kv promote default --zone z1 --force")
        );
        let mut mirrored = home(ZoneId(1));
        begin(&mut mirrored, "z3").unwrap();
        assert!(!mirrored.zones.contains_key(&LOST), "nobody has to wait");
        let mut single_zone = catalog(Policy {
            zones: vec![LOST],
            ..Policy::default()
        });
        assert!(rejection_message(&mut single_zone).contains("kv keyspace delete default"));
        assert!(
            begin(&mut single_zone, "z9")
                .unwrap_err()
                .to_string()
                .contains("no zone is named")
        );
    }

    #[test]
    fn advice_for_a_sync_keyspace_keeps_its_locks_global() {
        let mut catalog = catalog_with_mode(Mode::Sync);
        let message = rejection_message(&mut catalog);
        let restart = message.find("with empty disks").unwrap();
        let snapshot = message.find("alter default --mode snapshot --home z1 --zones z1,z2");
        assert!(Some(restart) < snapshot, "{message}");
        assert!(message.contains("do not use --mode async"), "{message}");
        let mut fourth = catalog.nodes[&NodeId(1)].clone();
        fourth.zone = ZoneId(4);
        catalog.zones.insert(fourth.zone, "z4".to_owned());
        catalog.nodes.insert(NodeId(4), fourth);
        let message = rejection_message(&mut catalog);
        assert!(
            message.contains("alter default --zones z1,z2,z4"),
            "{message}"
        );
    }
}
