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

use meridian_causal::ZoneId;

use super::nodes::{place_control, refused};
use crate::api::request::Response;
use crate::catalog::policy::SYNC_ZONES_MIN;
use crate::catalog::zones::{Retiring, Stage};
use crate::catalog::{Catalog, DefaultLevel, Keyspace, Mode};
use crate::error::Error;

/// Starts retiring a zone. The request is idempotent, so it can be retried after a lost response.
pub(super) fn begin(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let zone = super::zones::named(catalog, name)?;
    if catalog.is_retiring(zone) {
        return Ok(Response::ZoneAdded(zone));
    }
    let mut others = catalog.nodes.values().filter(|node| node.zone != zone);
    if others.next().is_none() {
        return Err(refused(format!(
            "cannot retire zone {name}: it is the only zone that has nodes"
        )));
    }
    let obstacles = catalog.keyspaces.values();
    let obstacles = obstacles.filter_map(|keyspace| obstacle(catalog, keyspace, zone, name));
    let obstacles: BTreeSet<String> = obstacles.collect();
    if !obstacles.is_empty() {
        let obstacles: Vec<String> = obstacles.into_iter().collect();
        return Err(refused(format!(
            "cannot retire zone {name} until the following is resolved:\n  {}",
            obstacles.join("\n  ")
        )));
    }
    leave(catalog, zone);
    let since = catalog.revision.saturating_add(1);
    let retiring = Retiring {
        since,
        ..Retiring::default()
    };
    catalog.zone_states.retiring.insert(zone, retiring);
    go_on(catalog, zone);
    Ok(Response::ZoneAdded(zone))
}

/// If `keyspace` prevents retiring the zone, returns a message that explains why and gives the
/// command that resolves it.
fn obstacle(catalog: &Catalog, keyspace: &Keyspace, zone: ZoneId, lost: &str) -> Option<String> {
    let (policy, name) = (&keyspace.policy, keyspace.name.as_str());
    let is_there = policy.zones.contains(&zone) || keyspace.has_groups_in(zone);
    if !is_there || (keyspace.moved && !keyspace.is_deposed()) {
        return None;
    }
    if keyspace.is_deposed() {
        let mut heirs = catalog.open_keyspaces();
        let heir = heirs.find(|heir| heir.lineage == keyspace.lineage);
        let heir = heir.map_or("NAME", |heir| heir.name.as_str());
        return Some(format!(
            "keyspace {heir} is waiting for its former home zone, {lost}, to send the writes that were not replicated before the \
             promotion. To stop waiting and lose those writes: kv divergence {heir} --give-up"
        ));
    }
    if let Some(name) = keyspace.restores() {
        return Some(format!(
            "keyspace {name} is being restored from a backup. Wait for the restore to finish"
        ));
    }
    let before = keyspace.before.and_then(|id| catalog.keyspaces.get(&id));
    if !keyspace.is_at_rest() && !before.is_some_and(Keyspace::is_deposed) {
        return (!name.is_empty()).then(|| {
            format!("keyspace {name} is being altered. Wait for that to finish, or cancel it: kv keyspace alter {name} --cancel")
        });
    }
    let only = policy.zones == [zone];
    match policy.mode {
        Mode::Async | Mode::Snapshot if only => Some(format!(
            "keyspace {name} is stored only in {lost}, so retiring that zone loses all its data. Delete the keyspace first: kv \
             keyspace delete {name}"
        )),
        Mode::Sync => Some(sync_obstacle(catalog, keyspace, zone, lost)),
        Mode::Snapshot if policy.home == Some(zone) => Some(format!(
            "{lost} is the home zone of keyspace {name}. Promote one of its mirrors, for example: {}",
            catalog.promote_hint(keyspace)
        )),
        Mode::Async | Mode::Snapshot => None,
    }
}

/// Describes the ways to continue with a `sync` keyspace that has a voter in the lost zone. Each of
/// them keeps locks and conditional writes global.
fn sync_obstacle(catalog: &Catalog, keyspace: &Keyspace, zone: ZoneId, lost: &str) -> String {
    let (policy, name) = (&keyspace.policy, &keyspace.name);
    let mut others: Vec<ZoneId> = catalog.peopled_zones().filter(|id| *id != zone).collect();
    // Prefer the keyspace's home zone, then its other zones. Further zones only fill the gap.
    others.sort_by_key(|id| (policy.home != Some(*id), !policy.zones.contains(id)));
    others.truncate(policy.zones.len());
    let names = others.iter().filter_map(|id| catalog.zones.get(id));
    let names: Vec<&str> = names.map(String::as_str).collect();
    let zones = names.join(",");
    let alter = if names.len() >= SYNC_ZONES_MIN {
        format!("or move the keyspace to other zones: kv keyspace alter {name} --zones {zones}")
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
fn leave(catalog: &mut Catalog, zone: ZoneId) {
    let greatest = catalog.nodes.keys().next_back().copied();
    let members = &mut catalog.members;
    members.last_node = greatest.unwrap_or_default().max(members.last_node);
    catalog.nodes.retain(|_, node| node.zone != zone);
    let nodes = &catalog.nodes;
    members.draining.retain(|node| nodes.contains_key(node));
    members.placed.retain(|node, _| nodes.contains_key(node));
    let keyspaces = catalog.keyspaces.values_mut();
    for keyspace in keyspaces.filter(|keyspace| keyspace.policy.mode == Mode::Snapshot) {
        forget_zone(keyspace, zone);
    }
    place_control(catalog);
}

fn forget_zone(keyspace: &mut Keyspace, zone: ZoneId) {
    let policy = &mut keyspace.policy;
    policy.zones.retain(|other| *other != zone);
    let left = u16::try_from(policy.zones.len()).unwrap_or(u16::MAX);
    if let DefaultLevel::Zones { count } = &mut policy.read_level {
        *count = left.min(*count);
    }
}

/// Records that all groups in the zone `reporter` have completed the stage that started at revision
/// `since`.
pub(super) fn report(catalog: &mut Catalog, zone: ZoneId, since: u64, by: ZoneId) {
    let retiring = catalog.zone_states.retiring.get_mut(&zone);
    if let Some(retiring) = retiring.filter(|retiring| retiring.since == since) {
        retiring.ready.insert(by);
        go_on(catalog, zone);
    }
}

/// Withdraws the stage reports of the zone `reporter`, because one of its groups has lost its data
/// and must redo the stage.
pub(super) fn begin_again(catalog: &mut Catalog, by: ZoneId) {
    for retiring in catalog.zone_states.retiring.values_mut() {
        retiring.ready.remove(&by);
    }
}

/// Once all surviving zones have completed the current stage, starts the next stage or removes the
/// retired zone.
fn go_on(catalog: &mut Catalog, zone: ZoneId) {
    let (survivors, next) = (catalog.survivors(zone), catalog.revision.saturating_add(1));
    let Some(retiring) = catalog.zone_states.retiring.get_mut(&zone) else {
        return;
    };
    if !retiring.ready.is_superset(&survivors) {
        return;
    }
    if retiring.stage == Stage::Fencing && !survivors.is_empty() {
        *retiring = Retiring {
            since: next,
            stage: Stage::Comparing,
            ready: BTreeSet::new(),
        };
        return;
    }
    let keyspaces = catalog.keyspaces.values_mut();
    for keyspace in keyspaces.filter(|keyspace| keyspace.policy.mode == Mode::Async) {
        keyspace.groups.retain(|group| group.id.zone != zone);
        forget_zone(keyspace, zone);
    }
    catalog.zone_states.retiring.remove(&zone);
    super::zones::forget(catalog, zone);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Policy;
    use crate::catalog::level::Level;
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::found;
    use crate::ids::{KeyspaceId, NodeId};

    const LOST: ZoneId = ZoneId(3);

    fn catalog(policy: Policy) -> Catalog {
        let zones = 1..=3_u16;
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: zones
                .clone()
                .map(|id| ZoneSeed {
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
        let mut catalog = found(&seed, 2, policy, 7, [0; 32], 9).unwrap();
        catalog.level = Level::NEWEST;
        catalog.revision = 1;
        catalog
    }

    fn of_mode(mode: Mode) -> Catalog {
        catalog(Policy {
            mode,
            ..Policy::default()
        })
    }

    fn refusal(catalog: &mut Catalog) -> String {
        let before = catalog.clone();
        let refusal = begin(catalog, "z3").unwrap_err().to_string();
        assert_eq!(*catalog, before, "what is refused changes nothing");
        refusal
    }

    /// Reports the current stage as complete for both surviving zones.
    fn both_ready(catalog: &mut Catalog) {
        let since = catalog.zone_states.retiring[&LOST].since;
        for by in [ZoneId(1), ZoneId(2)] {
            report(catalog, LOST, since, by);
        }
        catalog.revision += 1;
    }

    #[test]
    fn a_zone_goes_once_all_others_have_fenced_and_compared() {
        let mut catalog = of_mode(Mode::Async);
        begin(&mut catalog, "z3").unwrap();
        assert!(catalog.has_removed(NodeId(3)));
        catalog.revision += 1;
        for stage in [Stage::Fencing, Stage::Comparing] {
            assert_eq!(catalog.zone_states.retiring[&LOST].stage, stage);
            assert_eq!(catalog.keyspaces[&KeyspaceId::DEFAULT].groups.len(), 6);
            both_ready(&mut catalog);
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
    fn a_report_of_the_stage_before_and_one_from_before_a_loss_count_for_nothing() {
        let mut catalog = of_mode(Mode::Async);
        begin(&mut catalog, "z3").unwrap();
        catalog.revision += 1;
        let since = catalog.zone_states.retiring[&LOST].since;
        report(&mut catalog, LOST, since, ZoneId(1));
        begin_again(&mut catalog, ZoneId(1));
        report(&mut catalog, LOST, since, ZoneId(2));
        assert_eq!(catalog.zone_states.retiring[&LOST].stage, Stage::Fencing);
        both_ready(&mut catalog);
        report(&mut catalog, LOST, since, ZoneId(1));
        assert!(catalog.zone_states.retiring[&LOST].ready.is_empty());
    }

    #[test]
    fn what_has_to_be_done_first_is_named_with_its_command() {
        assert!(refusal(&mut of_mode(Mode::Sync)).contains("kv keyspace alter default"));
        let home = |home| {
            catalog(Policy {
                mode: Mode::Snapshot,
                home: Some(home),
                ..Policy::default()
            })
        };
        assert!(refusal(&mut home(LOST)).contains("kv promote default --zone z1 --force"));
        let mut mirrored = home(ZoneId(1));
        begin(&mut mirrored, "z3").unwrap();
        assert!(!mirrored.zones.contains_key(&LOST), "nobody has to wait");
        let mut alone = catalog(Policy {
            zones: vec![LOST],
            ..Policy::default()
        });
        assert!(refusal(&mut alone).contains("kv keyspace delete default"));
        assert!(
            begin(&mut alone, "z9")
                .unwrap_err()
                .to_string()
                .contains("no zone is named")
        );
    }

    #[test]
    fn a_sync_keyspace_is_offered_only_paths_that_keep_its_locks() {
        let mut catalog = of_mode(Mode::Sync);
        let message = refusal(&mut catalog);
        let restart = message.find("with empty disks").unwrap();
        let snapshot = message.find("alter default --mode snapshot --home z1 --zones z1,z2");
        assert!(Some(restart) < snapshot, "{message}");
        assert!(message.contains("do not use --mode async"), "{message}");
        let mut fourth = catalog.nodes[&NodeId(1)].clone();
        fourth.zone = ZoneId(4);
        catalog.zones.insert(fourth.zone, "z4".to_owned());
        catalog.nodes.insert(NodeId(4), fourth);
        let message = refusal(&mut catalog);
        assert!(
            message.contains("alter default --zones z1,z2,z4"),
            "{message}"
        );
    }
}
