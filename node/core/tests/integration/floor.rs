//! Tests of nodes that start in a cluster whose feature level is below the floor.

use meridian_core::api::request::{ControlRequest, Query, Read, ReadLevel};
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::config::BugSwitch;
use meridian_core::ids::KeyspaceId;
use meridian_core::{Error, Input};

use crate::cores::{Cluster, TestScript, announce_release, node_id};

const OLD: FeatureLevel = FeatureLevel(12);

/// Returns three zones of one node at level `OLD`, in which the nodes 0 and 1 have been given this release, and node 2
/// is not connected.
fn two_of_three_upgraded(configure: impl FnOnce(&mut TestScript)) -> Cluster {
    let mut script = TestScript::new(3, 1, 1, Policy::default());
    script.old_level = Some(OLD);
    let mut cluster = script.bootstrap(3_000, 10_000);
    assert_eq!(cluster.catalog().level, OLD);

    cluster.script.old_level = None;
    configure(&mut cluster.script);
    cluster.stop(2);
    cluster.restart(0);
    cluster.restart(1);
    cluster
}

/// Lets node 2 try to connect with its old release for a minute. Returns whether the cluster kept its level.
fn keeps_level_beside_old_node(cluster: &mut Cluster) -> bool {
    let announcement = Some(VersionAnnouncement {
        level: OLD,
        ..VersionAnnouncement::default()
    });
    for attempt in 0..60 {
        cluster.input(
            attempt % 2,
            Input::VersionAnnounced {
                node: node_id(2),
                announcement,
            },
        );
        cluster.run(1_000);
    }
    cluster.catalog().level == OLD
}

fn read(cluster: &mut Cluster) -> Result<(), Error> {
    let read = Read {
        keyspace: KeyspaceId::DEFAULT,
        level: ReadLevel::Linearizable,
        query: Query::Get { key: "key".into() },
        session: None,
    };
    cluster.call(0, read).map(drop)
}

#[test]
fn majority_of_new_nodes_serves_only_once_the_old_one_has_stopped() {
    let mut cluster = two_of_three_upgraded(|_| {});
    assert!(keeps_level_beside_old_node(&mut cluster));
    assert_eq!(read(&mut cluster), Err(Error::NotAdmitted));
    let finished = cluster.call(0, ControlRequest::UpgradeFinish);
    assert!(
        matches!(finished, Err(Error::NodesBehind { .. })),
        "{finished:?}"
    );

    cluster.run(15_000);
    assert_eq!(cluster.catalog().level, FeatureLevel::FLOOR);
    assert_eq!(read(&mut cluster), Ok(()));
}

#[test]
fn raise_beside_an_old_node_is_detected() {
    let mut cluster =
        two_of_three_upgraded(|script| script.injected_bugs.raise_level_early = BugSwitch::ON);
    assert!(!keeps_level_beside_old_node(&mut cluster));
}

#[test]
fn cluster_whose_nodes_are_all_new_does_not_wait() {
    let mut cluster = two_of_three_upgraded(|_| {});
    cluster.start(2);
    announce_release(&mut cluster);
    cluster.run(7_000);
    assert_eq!(cluster.catalog().level, FeatureLevel::FLOOR);
}

#[test]
fn manual_upgrade_reaches_the_floor_without_a_lost_node() {
    let mut cluster = two_of_three_upgraded(|script| script.by_hand = true);
    cluster.run(30_000);
    assert_eq!(cluster.catalog().level, OLD);

    cluster.call(0, ControlRequest::UpgradeFinish).unwrap();
    cluster.run(5_000);
    assert_eq!(cluster.catalog().level, FeatureLevel::FLOOR);
    assert_eq!(read(&mut cluster), Ok(()));
}
