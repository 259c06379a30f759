//! Catalog changes for lease grace periods.
//!
//! A group that has lost track of its leases grants no new ones until the old ones must have
//! expired. This module ends that grace period, after a report from the group or on an operator's
//! request.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use super::keyspace_alter::invalid_argument;
use crate::api::request::Response;
use crate::catalog::{Catalog, LeaseGraceReport};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};

/// Applies a group's report that either its keyspace is about to grant its first lease, or all
/// leases that the group lost track of have expired.
pub(super) fn apply_report(catalog: &mut Catalog, group: GroupId, report: LeaseGraceReport) {
    match report {
        LeaseGraceReport::FirstRequested => {
            let keyspace = catalog.keyspaces.get(&group.keyspace);
            if let Some(lineage) = keyspace.map(|keyspace| keyspace.lineage) {
                catalog.lease_grace.never_leased.remove(&lineage);
            }
        }
        LeaseGraceReport::GraceEnded => {
            catalog.lease_grace.in_grace.remove(&group);
        }
    }
}

/// Lets a zone grant leases again without waiting for those that it lost track of to expire, on an
/// operator's assurance that no client still holds one.
pub(super) fn end_grace_period(
    catalog: &mut Catalog,
    keyspace: KeyspaceId,
    zone: Option<ZoneId>,
) -> Result<Response, Error> {
    let mut waiting = catalog.zones_in_lease_grace(keyspace);
    if zone.is_some() && waiting.contains(&ZoneId::GLOBAL) {
        return Err(invalid_argument(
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
        return Err(invalid_argument(format!(
            "these zones are not granting locks, because they lost track of which locks are held: {}. For each zone, check that no \
             client still holds a lock there, then run: kv keyspace unlock {name} --zone ZONE",
            names.join(", ")
        )));
    }
    waiting.retain(|found| zone.is_none_or(|zone| zone == *found));
    let is_freed = |group: &GroupId| group.keyspace == keyspace && waiting.contains(&group.zone);
    catalog
        .lease_grace
        .in_grace
        .retain(|group| !is_freed(group));
    Ok(Response::LeasesFreed(waiting.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::request::KeyspaceChange;
    use crate::api::request::{AlterAction, KeyspaceAlter, KeyspaceCreate};
    use crate::catalog::feature_level::FeatureLevel;
    use crate::catalog::{GroupRecord, Mode, Policy, PolicyChange};
    use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
    use crate::control::{ControlOp, apply::apply, initial_catalog};
    use crate::ids::NodeId;

    /// Builds a catalog with three zones of one node each, whose keyspace `default` may have
    /// leases.
    fn catalog() -> Catalog {
        let zone = |id| ZoneSeed {
            is_witness: false,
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
        let mut catalog = initial_catalog(&seed, 2, Policy::default(), 7, [0; 32], 9).unwrap();
        catalog.level = FeatureLevel::NEWEST;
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
        catalog.prune_lease_grace();
        catalog.revision += 1;
    }

    fn create(catalog: &mut Catalog, name: &str) -> KeyspaceId {
        let change = Box::new(KeyspaceChange::create(KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(1),
            policy: Policy::default(),
            local_zone: ZoneId(1),
        }));
        match apply(catalog, ControlOp::Keyspace { change, nonce: 5 }) {
            Ok(Response::KeyspaceCreated(id)) => id,
            other => panic!("not created: {other:?}"),
        }
    }

    fn zones_in_grace(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<u16> {
        let zones = catalog.zones_in_lease_grace(keyspace);
        zones.into_iter().map(|zone| zone.0).collect()
    }

    fn groups(catalog: &Catalog, keyspace: KeyspaceId) -> Vec<GroupRecord> {
        catalog.keyspaces[&keyspace].groups.clone()
    }

    #[test]
    fn zone_that_lost_its_only_disk_is_in_grace_period_until_its_leases_expire() {
        let mut catalog = catalog();
        admit(&mut catalog, 1, true);
        let default = KeyspaceId::DEFAULT;
        assert_eq!(zones_in_grace(&catalog, default), [1]);
        for group in groups(&catalog, default) {
            apply_report(&mut catalog, group.id, LeaseGraceReport::GraceEnded);
        }
        assert_eq!(zones_in_grace(&catalog, default), [0_u16; 0]);
    }

    #[test]
    fn upgrade_allows_locks_per_zone_only_where_leases_were_used() {
        let mut catalog = catalog();
        catalog.level = FeatureLevel::FLOOR;
        let unused = create(&mut catalog, "unused");
        let allowed = |catalog: &Catalog| {
            [KeyspaceId::DEFAULT, unused].map(|id| catalog.allows_leases(&catalog.keyspaces[&id]))
        };
        assert_eq!(allowed(&catalog), [true, true]);

        let level = FeatureLevel::NEWEST;
        apply(&mut catalog, ControlOp::RaiseFeatureLevel { level }).unwrap();
        assert_eq!(allowed(&catalog), [true, false]);
    }

    #[test]
    fn second_disk_loss_restarts_the_grace_period() {
        let mut catalog = catalog();
        admit(&mut catalog, 1, true);
        let before = groups(&catalog, KeyspaceId::DEFAULT);
        admit(&mut catalog, 1, true);
        for group in before {
            apply_report(&mut catalog, group.id, LeaseGraceReport::GraceEnded);
        }
        assert_eq!(zones_in_grace(&catalog, KeyspaceId::DEFAULT), [1]);
    }

    #[test]
    fn rolled_back_store_also_starts_a_grace_period() {
        let mut catalog = catalog();
        let group = groups(&catalog, KeyspaceId::DEFAULT)[0].clone();
        let (group, old) = (group.id, group.incarnation);
        let op = ControlOp::Reincarnate {
            group,
            old,
            nonce: 4,
        };
        apply(&mut catalog, op).unwrap();
        assert!(catalog.is_in_lease_grace(group));
    }

    #[test]
    fn keyspace_that_never_granted_a_lease_has_no_grace_period() {
        let mut catalog = catalog();
        let (unused, used) = (create(&mut catalog, "unused"), create(&mut catalog, "used"));
        let group = groups(&catalog, used)[0].id;
        apply_report(&mut catalog, group, LeaseGraceReport::FirstRequested);
        admit(&mut catalog, 1, true);
        assert_eq!(zones_in_grace(&catalog, unused), [0_u16; 0]);
        assert_eq!(zones_in_grace(&catalog, used), [1]);
        let created_later = create(&mut catalog, "since");
        assert_eq!(zones_in_grace(&catalog, created_later), [0_u16; 0]);
    }

    #[test]
    fn operator_ends_the_grace_period_only_in_the_named_zone() {
        let mut catalog = catalog();
        let default = KeyspaceId::DEFAULT;
        assert_eq!(
            end_grace_period(&mut catalog, default, None),
            Ok(Response::LeasesFreed(vec![]))
        );
        admit(&mut catalog, 1, true);
        admit(&mut catalog, 2, true);
        let ambiguous = end_grace_period(&mut catalog, default, None)
            .unwrap_err()
            .to_string();
        assert!(ambiguous.contains("z1, z2"), "{ambiguous}");
        assert_eq!(zones_in_grace(&catalog, default), [1, 2]);
        let freed = end_grace_period(&mut catalog, default, Some(ZoneId(1)));
        assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(1)])));
        assert_eq!(zones_in_grace(&catalog, default), [2]);
        let freed = end_grace_period(&mut catalog, default, None);
        assert_eq!(freed, Ok(Response::LeasesFreed(vec![ZoneId(2)])));
    }

    #[test]
    fn no_grace_period_is_recorded_below_the_feature_level() {
        let mut catalog = catalog();
        catalog.level = FeatureLevel::COUNTERS;
        create(&mut catalog, "k");
        admit(&mut catalog, 1, true);
        assert_eq!(
            catalog.lease_grace,
            crate::catalog::lease_grace_period::LeaseGraceState::default()
        );
    }

    /// Alters the keyspace `default` to `mode`, and gives its name to the replacement keyspace as
    /// if the alter had finished. Returns the id of that keyspace.
    fn complete_alter(catalog: &mut Catalog, mode: Mode) -> KeyspaceId {
        let change = Box::new(KeyspaceChange::alter(KeyspaceAlter {
            name: "default".to_owned(),
            request: AlterAction::Change(PolicyChange {
                mode: Some(mode),
                ..PolicyChange::default()
            }),
            local_zone: ZoneId(2),
        }));
        let response = apply(catalog, ControlOp::Keyspace { change, nonce: 6 });
        let Ok(Response::KeyspaceAltered {
            successor: Some(successor),
            ..
        }) = response
        else {
            panic!("not altered: {response:?}");
        };
        catalog.keyspaces.get_mut(&successor).unwrap().name = "default".to_owned();
        catalog.inherit_lease_grace(KeyspaceId::DEFAULT, successor, false);
        successor
    }

    #[test]
    fn successor_keyspace_inherits_the_grace_period() {
        let mut lost = catalog();
        admit(&mut lost, 1, true);
        let successor = complete_alter(&mut lost, Mode::Sync);
        assert_eq!(zones_in_grace(&lost, successor), [ZoneId::GLOBAL.0]);
        let mut intact = catalog();
        let successor = complete_alter(&mut intact, Mode::Sync);
        assert_eq!(zones_in_grace(&intact, successor), [0_u16; 0]);
    }

    #[test]
    fn promoted_mirror_starts_with_a_grace_period() {
        let mut catalog = catalog();
        let successor = complete_alter(&mut catalog, Mode::Sync);
        catalog.inherit_lease_grace(KeyspaceId::DEFAULT, successor, true);
        assert_eq!(zones_in_grace(&catalog, successor), [ZoneId::GLOBAL.0]);
    }
}
