use meridian_causal::{VersionVector, ZoneId};

use crate::api::request::{AlterAction, KeyspaceAlter, Response};
use crate::catalog::{
    Catalog, GroupReport, Keyspace, Mode, Policy, PolicyChange, PromotionPoint, WriteRecoveryStatus,
};
use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
use crate::control::{keyspace_alter, replica_placement};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId};

const OLD: KeyspaceId = KeyspaceId::DEFAULT;

fn catalog(mode: Mode) -> Catalog {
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
    let policy = Policy {
        mode,
        ..Policy::default()
    };
    replica_placement::initial_catalog(&seed, 2, policy, 7, [0; 32], 9).unwrap()
}

fn request_alter(catalog: &mut Catalog, action: AlterAction) -> Result<Response, Error> {
    let request = KeyspaceAlter {
        name: "default".to_owned(),
        request: action,
        local_zone: ZoneId(1),
    };
    keyspace_alter::alter_keyspace(catalog, request, 1)
}

fn promote(catalog: &mut Catalog, zone: u16) -> Result<Response, Error> {
    let (zone, force) = (ZoneId(zone), true);
    request_alter(catalog, AlterAction::Promote { zone, force })
}

fn serving_keyspace(catalog: &Catalog) -> &Keyspace {
    catalog.keyspace_named("default").unwrap()
}

fn groups(catalog: &Catalog, id: KeyspaceId) -> Vec<GroupId> {
    let groups = catalog.keyspaces[&id].groups.iter();
    groups.map(|group| group.id).collect()
}

/// Advances a promotion until the replacement keyspace `new` serves clients: reports that the
/// mirror is frozen at the snapshot numbered `generation`, and that all new groups have loaded it.
fn open_successor(catalog: &mut Catalog, new: KeyspaceId, generation: u64) {
    let new_groups = groups(catalog, new);
    let point = PromotionPoint {
        generation,
        ..PromotionPoint::default()
    };
    keyspace_alter::apply_report(catalog, new_groups[0], GroupReport::MirrorFrozen(point));
    for group in new_groups {
        keyspace_alter::apply_report(catalog, group, GroupReport::NearlyCaughtUp);
    }
}

/// Simulates the return of the former home zone: reports the final writes of the groups of `old`,
/// and that the groups of `new` have received them.
fn hand_over(catalog: &mut Catalog, old: KeyspaceId, new: KeyspaceId) {
    let round = catalog.keyspaces[&old].alter.as_ref().unwrap().sealing;
    for group in groups(catalog, old) {
        let received = VersionVector::new();
        keyspace_alter::apply_report(
            catalog,
            group,
            GroupReport::LastWriteMade { round, received },
        );
    }
    for group in groups(catalog, new) {
        keyspace_alter::apply_report(catalog, group, GroupReport::Ready { round });
    }
}

#[test]
fn promoted_mirror_becomes_home_with_a_higher_epoch_before_the_old_home_returns() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    assert_eq!(serving_keyspace(&catalog).id, OLD, "it is not filled yet");
    open_successor(&mut catalog, KeyspaceId(2), 5);
    let new = serving_keyspace(&catalog);
    assert_eq!(new.policy.home, Some(ZoneId(2)));
    assert!(new.policy.epoch == 1 && new.groups.iter().all(|group| group.id.epoch == 1));
    let divergence = new.divergence.clone().unwrap();
    assert_eq!(
        (divergence.old_home, divergence.point.generation),
        (ZoneId(1), 5)
    );
    assert_eq!(divergence.recovery, WriteRecoveryStatus::Pending);
    assert!(catalog.keyspaces[&OLD].is_deposed());
}

#[test]
fn first_reported_mirror_generation_is_kept() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    let group = groups(&catalog, KeyspaceId(2))[0];
    for generation in [4, 5] {
        let point = PromotionPoint {
            generation,
            ..PromotionPoint::default()
        };
        keyspace_alter::apply_report(&mut catalog, group, GroupReport::MirrorFrozen(point));
    }
    let promotion = catalog.keyspaces[&OLD].promotion().unwrap();
    assert_eq!(promotion.point.as_ref().unwrap().generation, 4);
}

#[test]
fn old_home_stays_in_the_catalog_until_its_last_writes_are_handed_over() {
    let mut catalog = catalog(Mode::Snapshot);
    let new = KeyspaceId(2);
    promote(&mut catalog, 2).unwrap();
    open_successor(&mut catalog, new, 5);
    let round = catalog.keyspaces[&OLD].alter.as_ref().unwrap().sealing;
    keyspace_alter::abandon_sealing(&mut catalog, OLD, round);
    let alter = catalog.keyspaces[&OLD].alter.clone().unwrap();
    assert_eq!(alter.sealing, round, "it stays sealed for good");
    let planned = AlterAction::Change(PolicyChange {
        home: Some(ZoneId(1)),
        ..PolicyChange::default()
    });
    assert!(request_alter(&mut catalog, planned.clone()).is_err());
    assert!(
        request_alter(&mut catalog, AlterAction::Cancel).is_err(),
        "it has happened"
    );
    hand_over(&mut catalog, OLD, new);
    let divergence = serving_keyspace(&catalog).divergence.clone().unwrap();
    assert_eq!(divergence.recovery, WriteRecoveryStatus::Complete);
    assert!(
        !catalog.keyspaces[&OLD].groups.is_empty(),
        "what the old home has need not be shipped to its mirror"
    );
    let mut mirrored = catalog.clone();
    let first = groups(&mirrored, new)[0];
    keyspace_alter::apply_report(&mut mirrored, first, GroupReport::Mirrored);
    assert!(mirrored.keyspaces[&OLD].groups.is_empty());
    assert_eq!(serving_keyspace(&mirrored).predecessor, None);
    request_alter(&mut catalog, planned).unwrap();
    assert!(
        catalog.keyspaces[&OLD].groups.is_empty(),
        "nor is it in the way"
    );
}

/// In a planned failover, the old home zone's groups are kept until that zone mirrors the new home.
/// Reports keep arriving during that time.
#[test]
fn duplicate_report_does_not_transfer_the_name_again() {
    let mut catalog = catalog(Mode::Snapshot);
    let (old, new) = (OLD, KeyspaceId(2));
    let failover = AlterAction::Change(PolicyChange {
        home: Some(ZoneId(2)),
        ..PolicyChange::default()
    });
    request_alter(&mut catalog, failover).unwrap();
    for group in groups(&catalog, new) {
        keyspace_alter::apply_report(&mut catalog, group, GroupReport::NearlyCaughtUp);
    }
    hand_over(&mut catalog, old, new);
    assert_eq!(serving_keyspace(&catalog).id, new);
    hand_over(&mut catalog, old, new);
    assert_eq!(serving_keyspace(&catalog).id, new);
    assert!(!catalog.keyspaces[&old].groups.is_empty());
}

#[test]
fn second_home_can_be_lost_before_the_first_returns() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    open_successor(&mut catalog, KeyspaceId(2), 5);
    promote(&mut catalog, 3).unwrap();
    open_successor(&mut catalog, KeyspaceId(3), 2);
    assert_eq!(serving_keyspace(&catalog).policy.home, Some(ZoneId(3)));
    hand_over(&mut catalog, OLD, KeyspaceId(2));
    assert_eq!(catalog.keyspaces[&KeyspaceId(2)].predecessor, None);
    assert!(catalog.keyspaces[&KeyspaceId(2)].is_deposed());
    hand_over(&mut catalog, KeyspaceId(2), KeyspaceId(3));
    let first = groups(&catalog, KeyspaceId(3))[0];
    keyspace_alter::apply_report(&mut catalog, first, GroupReport::Mirrored);
    let last = serving_keyspace(&catalog);
    assert_eq!(last.predecessor, None);
    assert_eq!(
        last.divergence.as_ref().unwrap().recovery,
        WriteRecoveryStatus::Complete
    );
}

/// A keyspace's home zone is lost twice in a row. The first home has returned and handed over all
/// writes, and its groups are kept until it mirrors the second home. When the second home is also
/// lost, no zone will ever mirror it, so those groups are dropped.
#[test]
fn old_home_waiting_to_mirror_a_lost_home_is_dropped() {
    let mut catalog = catalog(Mode::Snapshot);
    let (second, third) = (KeyspaceId(2), KeyspaceId(3));
    promote(&mut catalog, 2).unwrap();
    open_successor(&mut catalog, second, 5);
    promote(&mut catalog, 3).unwrap();
    hand_over(&mut catalog, OLD, second);
    assert!(!groups(&catalog, OLD).is_empty());
    open_successor(&mut catalog, third, 2);
    assert!(!catalog.keyspaces.contains_key(&OLD));
    assert_eq!(catalog.keyspaces[&second].predecessor, None);
    assert!(catalog.keyspaces[&second].is_deposed());
}

#[test]
fn mirror_without_a_visible_generation_is_not_promoted() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    let group = groups(&catalog, KeyspaceId(2))[0];
    keyspace_alter::apply_report(&mut catalog, group, GroupReport::MirrorEmpty);
    assert!(serving_keyspace(&catalog).id == OLD && serving_keyspace(&catalog).alter.is_none());
    assert!(!catalog.keyspaces.contains_key(&KeyspaceId(2)));
    promote(&mut catalog, 3).unwrap();
    let group = groups(
        &catalog,
        serving_keyspace(&catalog).alter.as_ref().unwrap().successor,
    )[0];
    keyspace_alter::apply_report(
        &mut catalog,
        group,
        GroupReport::MirrorFrozen(PromotionPoint::default()),
    );
    keyspace_alter::apply_report(&mut catalog, group, GroupReport::MirrorEmpty);
    assert!(
        serving_keyspace(&catalog).promotion().is_some(),
        "it stands already"
    );
}

#[test]
fn recovery_from_a_home_that_never_returns_can_be_abandoned() {
    let mut catalog = catalog(Mode::Snapshot);
    assert!(request_alter(&mut catalog, AlterAction::AbandonRecovery).is_err());
    promote(&mut catalog, 2).unwrap();
    open_successor(&mut catalog, KeyspaceId(2), 5);
    promote(&mut catalog, 3).unwrap();
    open_successor(&mut catalog, KeyspaceId(3), 2);
    request_alter(&mut catalog, AlterAction::AbandonRecovery).unwrap();
    let old = |id: KeyspaceId| catalog.keyspaces[&id].groups.len();
    assert_eq!((old(OLD), old(KeyspaceId(2))), (0, 0));
    let divergence = serving_keyspace(&catalog).divergence.clone().unwrap();
    assert_eq!(divergence.recovery, WriteRecoveryStatus::Abandoned);
}

#[test]
fn promotion_can_be_cancelled_until_the_name_is_transferred() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    assert!(promote(&mut catalog, 3).is_err(), "one at a time");
    let retried = promote(&mut catalog, 2).unwrap();
    assert_eq!(
        retried,
        keyspace_alter::altered_response(OLD, Some(KeyspaceId(2)))
    );
    request_alter(&mut catalog, AlterAction::Cancel).unwrap();
    assert_eq!(catalog.keyspaces.len(), 1);
    promote(&mut catalog, 3).unwrap();
}

#[test]
fn promotion_requires_a_mirror_and_force() {
    let mut snapshot = catalog(Mode::Snapshot);
    assert!(promote(&mut snapshot, 1).is_err(), "home already");
    assert!(promote(&mut snapshot, 9).is_err(), "no such mirror");
    let (zone, force) = (ZoneId(2), false);
    assert!(request_alter(&mut snapshot, AlterAction::Promote { zone, force }).is_err());
    assert!(promote(&mut catalog(Mode::Async), 2).is_err());
    assert!(promote(&mut catalog(Mode::Sync), 2).is_err());
}

#[test]
fn deleting_a_keyspace_deletes_its_predecessors() {
    let mut catalog = catalog(Mode::Snapshot);
    promote(&mut catalog, 2).unwrap();
    open_successor(&mut catalog, KeyspaceId(2), 5);
    let name = "default".to_owned();
    super::super::apply::apply(
        &mut catalog,
        super::super::ControlOp::KeyspaceDelete { name },
    )
    .unwrap();
    assert!(catalog.keyspaces.is_empty());
}
