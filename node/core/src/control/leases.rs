//! Catalog changes for lease grace periods.
//!
//! A group that has lost track of its leases grants no new ones until the old ones must have
//! expired. This module ends that grace period, after a report from the group or on an operator's
//! request.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use super::alter::refused;
use crate::api::request::Response;
use crate::catalog::{Catalog, LeaseReport};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};

/// Applies a group's lease report: either the keyspace is about to grant its first lease, or the
/// group's grace period has ended.
pub(super) fn report(catalog: &mut Catalog, group: GroupId, report: LeaseReport) {
    match report {
        LeaseReport::Wanted => {
            let keyspace = catalog.keyspaces.get(&group.keyspace);
            if let Some(lineage) = keyspace.map(|keyspace| keyspace.lineage) {
                catalog.leases.unused.remove(&lineage);
            }
        }
        LeaseReport::Over => {
            catalog.leases.forgotten.remove(&group);
        }
    }
}

/// Ends the grace period in a zone, on an operator's assurance that no client holds a lease that
/// the zone lost track of.
pub(super) fn free(
    catalog: &mut Catalog,
    keyspace: KeyspaceId,
    zone: Option<ZoneId>,
) -> Result<Response, Error> {
    let mut waiting = catalog.zones_without_leases(keyspace);
    if zone.is_some() && waiting.contains(&ZoneId::GLOBAL) {
        return Err(refused(
            "--zone does not apply to this keyspace, because its locks are shared by all zones; run the command without --zone",
        ));
    }
    if zone.is_none() && waiting.len() > 1 {
        let names: BTreeSet<&str> = waiting
            .iter()
            .filter_map(|zone| catalog.zones.get(zone))
            .map(String::as_str)
            .collect();
        let names: Vec<&str> = names.into_iter().collect();
        let found = catalog.keyspaces.get(&keyspace);
        let name = found.map_or("KEYSPACE", |found| found.name.as_str());
        return Err(refused(format!(
            "these zones are not granting locks, because they lost track of which locks are held: {}. For each zone, check that no \
             client still holds a lock there, then run: kv keyspace unlock {name} --zone ZONE",
            names.join(", ")
        )));
    }
    waiting.retain(|found| zone.is_none_or(|zone| zone == *found));
    let is_freed = |group: &GroupId| group.keyspace == keyspace && waiting.contains(&group.zone);
    catalog.leases.forgotten.retain(|group| !is_freed(group));
    Ok(Response::LeasesFreed(waiting.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::request::{AlterAsk, KeyspaceAlter, KeyspaceCreate};
    use crate::catalog::level::Level;
    use crate::catalog::{GroupRecord, Mode, Policy, PolicyChange};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::{ControlOp, apply::apply, found};
    use crate::ids::NodeId;

    /// Builds a catalog with three zones of one node each, whose keyspace `default` may have
    /// leases.
    fn catalog() -> Catalog {
        let zone = |id| ZoneSeed {
            id: ZoneId(id),
            name: format!("z{id}"),
        };
        let node = |id: u16| NodeSeed {
            id: NodeId(u64::from(id)),
            name: format!("n{id}"),
            zone: ZoneId(id),
            addr: String::new(),
            peer_addr: String::new(),
        };
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=3).map(zone).collect(),
            nodes: (1..=3).map(node).collect(),
        };
        let mut catalog = found(&seed, 2, Policy::default(), 7, [0; 32], 9).unwrap();
        catalog.level = Level::NEWEST;
        for node in 1..=3 {
            admit(&mut catalog, node, false);
        }
        catalog
    }

    fn admit(catalog: &mut Catalog, node: u64, wiped: bool) {
        let op = ControlOp::Admit {
            node: NodeId(node),
            store: u128::from(catalog.revision) * 10 + u128::from(node),
            wiped,
            nonce: 3,
        };
        apply(catalog, op).unwrap();
        catalog.tidy_leases();
        catalog.revision += 1;
    }

    fn create(catalog: &mut Catalog, name: &str) -> KeyspaceId {
        let create = Box::new(KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(1),
            policy: Policy::default(),
            near: ZoneId(1),
        });
        match apply(catalog, ControlOp::KeyspaceCreate { create, nonce: 5 }) {
            Ok(Response::KeyspaceCreated(id)) => id,
            other => panic!("not created: {other:?}"),
        }
    }

    fn waiting(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<u16> {
        let zones = catalog.zones_without_leases(keyspace);
        zones.into_iter().map(|zone| zone.0).collect()
    }

    fn groups(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<GroupRecord> {
        catalog.keyspaces[&keyspace].groups.clone()
    }

    #[test]
    fn a_zone_that_has_lost_its_only_disk_has_forgotten_its_leases_until_they_are_over() {
        let mut catalog = catalog();
        admit(&mut catalog, 1, true);
        let default = KeyspaceId::DEFAULT;
        assert_eq!(waiting(&catalog, default), [1]);
        for group in groups(&catalog, default) {
            report(&mut catalog, group.id, LeaseReport::Over);
        }
        assert_eq!(waiting(&catalog, default), [0_u16; 0]);
    }

    #[test]
    fn a_second_loss_begins_the_wait_anew() {
        let mut catalog = catalog();
        admit(&mut catalog, 1, true);
        let before = groups(&catalog, KeyspaceId::DEFAULT);
        admit(&mut catalog, 1, true);
        for group in before {
            report(&mut catalog, group.id, LeaseReport::Over);
        }
        assert_eq!(waiting(&catalog, KeyspaceId::DEFAULT), [1]);
    }

    #[test]
    fn an_old_copy_has_forgotten_its_leases_too() {
        let mut catalog = catalog();
        let group = groups(&catalog, KeyspaceId::DEFAULT)[0].clone();
        let (group, old) = (group.id, group.incarnation);
        let op = ControlOp::Reincarnate {
            group,
            old,
            nonce: 4,
        };
        apply(&mut catalog, op).unwrap();
        assert!(catalog.forgot_leases(group));
    }

    #[test]
    fn where_nobody_has_taken_a_lease_there_is_none_to_wait_for() {
        let mut catalog = catalog();
        let (unused, used) = (create(&mut catalog, "unused"), create(&mut catalog, "used"));
        let group = groups(&catalog, used)[0].id;
        report(&mut catalog, group, LeaseReport::Wanted);
        admit(&mut catalog, 1, true);
        assert_eq!(waiting(&catalog, unused), [0_u16; 0]);
        assert_eq!(waiting(&catalog, used), [1]);
        let since = create(&mut catalog, "since");
        assert_eq!(waiting(&catalog, since), [0_u16; 0]);
    }

    #[test]
    fn an_operator_frees_the_zone_that_is_named_and_no_other() {
        let mut catalog = catalog();
        let default = KeyspaceId::DEFAULT;
        assert_eq!(
            free(&mut catalog, default, None),
            Ok(Response::LeasesFreed(vec![]))
        );
        admit(&mut catalog, 1, true);
        admit(&mut catalog, 2, true);
        let ambiguous = free(&mut catalog, default, None).unwrap_err().to_string();
        assert!(ambiguous.contains("z1, z2"), "{ambiguous}");
        assert_eq!(waiting(&catalog, default), [1, 2]);
        let freed = free(&mut catalog, default, Some(ZoneId(1)));
        assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(1)])));
        assert_eq!(waiting(&catalog, default), [2]);
        let freed = free(&mut catalog, default, None);
        assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(2)])));
    }

    #[test]
    fn below_the_feature_level_nothing_is_noted() {
        let mut catalog = catalog();
        catalog.level = Level::COUNTS;
        create(&mut catalog, "k");
        admit(&mut catalog, 1, true);
        assert_eq!(catalog.leases, crate::catalog::leases::Leases::default());
    }

    /// Alters `default` to `mode` and transfers the name, as if every group of both keyspaces had
    /// reported. Returns the successor.
    fn altered(catalog: &mut Catalog, mode: Mode) -> KeyspaceId {
        let alter = Box::new(KeyspaceAlter {
            name: "default".to_owned(),
            ask: AlterAsk::Change(PolicyChange {
                mode: Some(mode),
                ..PolicyChange::default()
            }),
            near: ZoneId(2),
        });
        let altered = apply(catalog, ControlOp::KeyspaceAlter { alter, nonce: 6 });
        let Ok(Response::KeyspaceAltered {
            successor: Some(successor),
            ..
        }) = altered
        else {
            panic!("not altered: {altered:?}");
        };
        catalog.keyspaces.get_mut(&successor).unwrap().name = "default".to_owned();
        catalog.inherit_leases(KeyspaceId::DEFAULT, successor, false);
        successor
    }

    #[test]
    fn what_a_zone_has_forgotten_the_successor_of_its_keyspace_does_not_know_either() {
        let mut lost = catalog();
        admit(&mut lost, 1, true);
        let successor = altered(&mut lost, Mode::Sync);
        assert_eq!(waiting(&lost, successor), [ZoneId::GLOBAL.0]);
        let mut whole = catalog();
        let successor = altered(&mut whole, Mode::Sync);
        assert_eq!(waiting(&whole, successor), [0_u16; 0]);
    }

    #[test]
    fn a_promoted_mirror_does_not_know_the_leases_of_the_home_that_is_gone() {
        let mut catalog = catalog();
        let successor = altered(&mut catalog, Mode::Sync);
        catalog.inherit_leases(KeyspaceId::DEFAULT, successor, true);
        assert_eq!(waiting(&catalog, successor), [ZoneId::GLOBAL.0]);
    }
}
