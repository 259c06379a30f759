//! Tests of the conditions for a rebuild. The nodes are numbered from 1, zone by zone, and node 1 is
//! the one to rebuild.

use meridian_causal::ZoneId;
use meridian_storage::{Batch, Durability, Engine, MemoryEngine};

use super::*;
use crate::api::transaction::TransactionId;
use crate::catalog::Policy;
use crate::config::{ClusterSeed, NodeSeed, ZoneSeed};
use crate::control::initial_catalog;
use crate::ids::KeyspaceId;
use crate::store::keys::IntentKey;

const NODE: NodeId = NodeId(1);
const NOW_MS: u64 = 10 * REBUILD_INTERVAL_MS_MIN;

struct Cluster {
    catalog: Catalog,
    reports: NodeReports,
}

impl Cluster {
    /// Returns a healthy cluster in which the last node leads every group.
    fn new(zones: u16, nodes_per_zone: u16, mode: Mode) -> Self {
        let zone = |id| ZoneSeed {
            is_witness: false,
            id: ZoneId(id),
            name: format!("z{id}"),
        };
        let node = |id: u16| NodeSeed {
            id: NodeId(u64::from(id)),
            name: format!("n{id}"),
            zone: ZoneId(id.div_ceil(nodes_per_zone)),
            addr: String::new(),
            peer_addr: String::new(),
        };
        let seed = ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=zones).map(zone).collect(),
            nodes: (1..=zones * nodes_per_zone).map(node).collect(),
        };
        let policy = Policy {
            mode,
            ..Policy::default()
        };
        let catalog = initial_catalog(&seed, 1, policy, 7, [0; 32], 9).unwrap();
        let nodes = catalog.nodes.keys();
        let mut reports: NodeReports = nodes.map(|node| (*node, NodeReport::default())).collect();
        reports.values_mut().next_back().unwrap().health.led = expected_groups(&catalog);
        Self { catalog, reports }
    }

    fn report(&mut self, node: u64) -> &mut NodeReport {
        self.reports.get_mut(&NodeId(node)).unwrap()
    }

    fn check(&self, cause: RebuildCause) -> Result<(), RebuildObstacle> {
        check_rebuild(&self.catalog, NODE, cause, &self.reports, NOW_MS)
    }
}

/// Returns the obstacle to rebuilding a damaged node of a 3x3 cluster after `change`.
fn obstacle_after(change: impl FnOnce(&mut Cluster)) -> Option<RebuildObstacle> {
    let mut cluster = Cluster::new(3, 3, Mode::Async);
    change(&mut cluster);
    cluster.check(RebuildCause::Damage).err()
}

#[test]
fn values_are_repaired_from_every_zone_that_has_a_voter() {
    for (mode, last) in [(Mode::Async, 3), (Mode::Sync, 9)] {
        let catalog = Cluster::new(3, 3, mode).catalog;
        let sources = crate::scrub::value_repair::value_sources(&catalog, NODE);
        assert_eq!(sources, (2..=last).map(NodeId).collect());
    }
}

#[test]
fn rebuild_needs_every_other_replica_to_be_complete() {
    let missing_on = |node| {
        obstacle_after(|cluster| {
            let health = &mut cluster.report(9).health;
            health.add_missing(KeyspaceId::DEFAULT, NodeId(node), 1);
        })
    };
    assert_eq!(missing_on(1), None);
    assert_eq!(
        missing_on(2),
        Some(RebuildObstacle::Incomplete("n2".into()))
    );
    let unreported = Some(RebuildObstacle::Unreported("n2".into()));
    assert_eq!(
        obstacle_after(|cluster| cluster.reports.retain(|node, _| node.0 != 2)),
        unreported
    );
    assert_eq!(
        obstacle_after(|cluster| cluster.report(2).health.revision = 5),
        unreported
    );
    let leaderless = obstacle_after(|cluster| cluster.report(9).health.led -= 1);
    assert_eq!(leaderless, Some(RebuildObstacle::Unsettled));
}

#[test]
fn one_other_replica_must_be_free_of_damage() {
    assert_eq!(
        obstacle_after(|cluster| cluster.report(2).is_damaged = true),
        None
    );
    let both = obstacle_after(|cluster| {
        cluster.report(2).is_damaged = true;
        cluster.report(3).is_damaged = true;
    });
    assert_eq!(
        both,
        Some(RebuildObstacle::NoIntactSource("default".into()))
    );
}

#[test]
fn one_of_two_copies_is_discarded_only_if_a_repair_in_place_has_failed() {
    let mut cluster = Cluster::new(3, 1, Mode::Sync);
    cluster.catalog.zone_states.witnesses.insert(ZoneId(3));
    for keyspace in cluster.catalog.keyspaces.values_mut() {
        keyspace.policy.witness = keyspace.policy.zones.pop();
    }
    let cause = |is_overdue| RebuildCause::Damage.when_overdue(is_overdue);
    let single = Err(RebuildObstacle::SingleSource("default".into()));
    assert_eq!(cluster.check(cause(false)), single);
    assert_eq!(cluster.check(cause(true)), Ok(()));
    cluster.report(2).is_damaged = true;
    let damaged = Err(RebuildObstacle::NoIntactSource("default".into()));
    assert_eq!(cluster.check(cause(true)), damaged);
}

#[test]
fn second_rebuild_waits_for_the_first_and_a_repeated_one_for_an_operator() {
    let mut cluster = Cluster::new(3, 3, Mode::Async);
    cluster.catalog.rebuilds.last_ms.insert(NODE, NOW_MS - 1);
    let repeated = cluster.check(RebuildCause::Damage);
    assert_eq!(repeated, Err(RebuildObstacle::RebuiltRecently("n1".into())));
    assert_eq!(cluster.check(RebuildCause::Operator), Ok(()));
    cluster.catalog.grant_rebuild(NodeId(5), 0, NOW_MS).unwrap();
    let second = cluster.check(RebuildCause::Operator);
    assert_eq!(second, Err(RebuildObstacle::OtherRebuild("n5".into())));
    assert!(cluster.catalog.grant_rebuild(NODE, 0, NOW_MS).is_err());
}

#[test]
fn grant_is_rejected_if_the_catalog_changed_after_the_check() {
    let mut cluster = Cluster::new(3, 3, Mode::Async);
    cluster.catalog.revision = 2;
    assert!(cluster.catalog.grant_rebuild(NODE, 1, NOW_MS).is_err());
}

#[test]
fn only_replica_of_a_zone_is_rebuilt_only_if_it_can_hand_over_and_must() {
    let cluster = Cluster::new(3, 1, Mode::Async);
    let needs_operator = Err(RebuildObstacle::NeedsOperator("n1".into()));
    assert_eq!(cluster.check(RebuildCause::Damage), needs_operator);
    assert_eq!(cluster.check(RebuildCause::FatalDamage), Ok(()));
    let unusable = cluster.check(RebuildCause::UnusableStore);
    assert_eq!(unusable, Err(RebuildObstacle::UnreplicatedWrites));
    assert_eq!(
        Cluster::new(3, 1, Mode::Sync).check(RebuildCause::Damage),
        Ok(())
    );
}

#[test]
fn only_copy_and_needed_control_voter_are_never_rebuilt() {
    let only_copy = Err(RebuildObstacle::OnlyCopy("default".into()));
    let check = |zones, mode| Cluster::new(zones, 1, mode).check(RebuildCause::Operator);
    assert_eq!(check(1, Mode::Async), only_copy);
    assert_eq!(check(3, Mode::Snapshot), only_copy);
    assert_eq!(check(2, Mode::Async), Err(RebuildObstacle::NeededForQuorum));
}

#[test]
fn unusable_store_is_discarded_only_while_its_node_is_down() {
    let mut cluster = Cluster::new(1, 3, Mode::Async);
    let running = cluster.check(RebuildCause::UnusableStore);
    assert_eq!(running, Err(RebuildObstacle::StillRunning));
    cluster.reports.remove(&NODE);
    assert_eq!(cluster.check(RebuildCause::UnusableStore), Ok(()));
}

#[test]
fn handover_needs_one_zone_without_lag_and_no_open_transaction() {
    let group = sole_groups(&Cluster::new(3, 1, Mode::Async).catalog, NODE)[0];
    let lag = |entries| ZoneLag {
        to: ZoneId(2),
        lag_ms: 0,
        entries,
        bytes: 0,
    };
    let (store, mut batch) = (MemoryEngine::new(), Batch::new());
    assert_eq!(is_handed_over(&store, group, &[lag(1), lag(0)]), Ok(true));
    assert_eq!(is_handed_over(&store, group, &[lag(1), lag(2)]), Ok(false));
    assert_eq!(is_handed_over(&store, group, &[]), Ok(false));
    batch.put(IntentKey::encode(group.into(), TransactionId(1)), vec![1]);
    store.write(&batch, Durability::Synced).unwrap();
    assert_eq!(is_handed_over(&store, group, &[lag(0)]), Ok(false));
}
