//! Chooses the nodes for the replicas of new keyspaces and for the control group's voters, and
//! builds the initial catalog.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{Incarnation, ZoneId};

use super::replica_balancing::replica_count;
use crate::api::node_requests::NodeRequest;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, GroupRecord, Keyspace, Mode, NodeRecord, Policy};
use crate::config::ClusterSeed;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, ShardId};

/// Maximum number of voters in the control group. Five voters stay available when two fail, and
/// more would only slow down every change.
const CONTROL_VOTERS_MAX: usize = 5;

/// Builds the initial catalog of a new cluster.
pub(crate) fn initial_catalog(
    seed: &ClusterSeed,
    shards: u16,
    policy: Policy,
    cluster_id: u128,
    token_key: [u8; 32],
    nonce: u64,
) -> Result<Catalog, Error> {
    let mut catalog = Catalog {
        cluster_id,
        cluster: seed.cluster.clone(),
        token_key,
        zones: seed
            .zones
            .iter()
            .map(|zone| (zone.id, zone.name.clone()))
            .collect(),
        nodes: seed
            .nodes
            .iter()
            .map(|node| {
                let record = NodeRecord {
                    name: node.name.clone(),
                    zone: node.zone,
                    addr: node.addr.clone(),
                    peer_addr: node.peer_addr.clone(),
                    store: None,
                    generation: 0,
                };
                (node.id, record)
            })
            .collect(),
        next_keyspace: KeyspaceId(KeyspaceId::DEFAULT.0.saturating_add(1)),
        control_voters: control_voters(seed),
        level: FeatureLevel::NEWEST,
        ..Catalog::default()
    };
    for zone in seed.zones.iter().filter(|zone| zone.is_witness) {
        catalog.zone_states.witnesses.insert(zone.id);
    }
    let near = catalog.zones.keys().next().copied().unwrap_or_default();
    let policy = policy.resolve(&catalog, near)?;
    // Under the placement rules of the first level, a zone that starts with two nodes stores this keyspace on both.
    let first = Catalog {
        level: FeatureLevel::FIRST,
        ..catalog.clone()
    };
    let has_witness = !catalog.zone_states.witnesses.is_empty();
    let keyspace = new_keyspace(
        if has_witness { &catalog } else { &first },
        KeyspaceId::DEFAULT,
        "default",
        shards,
        policy,
        nonce,
    );
    catalog.keyspaces.insert(KeyspaceId::DEFAULT, keyspace);
    Ok(catalog)
}

/// Builds a keyspace and places its groups in the zones that its mode requires.
pub(super) fn new_keyspace(
    catalog: &Catalog,
    id: KeyspaceId,
    name: &str,
    shards: u16,
    policy: Policy,
    nonce: u64,
) -> Keyspace {
    let group_zones: Vec<ZoneId> = match policy.mode {
        Mode::Async => policy.zones.clone(),
        Mode::Sync => vec![ZoneId::GLOBAL],
        Mode::Snapshot => policy.home.into_iter().collect(),
    };
    let mut groups = Vec::new();
    for zone in group_zones {
        for shard in (0..shards).map(ShardId) {
            let group = GroupId {
                keyspace: id,
                shard,
                zone,
                epoch: 0,
            };
            let voters = if zone == ZoneId::GLOBAL {
                multi_zone_replicas(catalog, shard, &policy)
            } else {
                zone_replicas(catalog, shard, zone)
            };
            let incarnation = new_incarnation(catalog, group, nonce);
            groups.push(GroupRecord {
                id: group,
                incarnation,
                initial_voters: voters.clone(),
                voters,
                disk_lost: false,
            });
        }
    }
    Keyspace {
        groups,
        ..Keyspace::new(id, name, shards, policy)
    }
}

/// Chooses the replicas of a shard whose group spans zones: one in each zone, so that no zone has
/// half of them (protocol rule 19).
///
/// The first replica is the intended initial leader. It is in the home zone if the keyspace has
/// one; otherwise the zones are assigned round-robin over the shards.
fn multi_zone_replicas(catalog: &Catalog, shard: ShardId, policy: &Policy) -> Vec<ReplicaId> {
    let zones = &policy.zones;
    let start = usize::from(shard.0).checked_rem(zones.len()).unwrap_or(0);
    let mut order: Vec<ZoneId> = zones
        .iter()
        .cycle()
        .skip(start)
        .take(zones.len())
        .copied()
        .collect();
    order.sort_by_key(|zone| Some(*zone) != policy.home);
    order
        .into_iter()
        .chain(policy.witness)
        .filter_map(|zone| zone_replicas(catalog, shard, zone).first().copied())
        .collect()
}

/// Chooses the replicas of a shard within a zone, with the intended initial leader first. Nodes are
/// assigned round-robin over the shards. A dead node is used only if the zone has no other.
fn zone_replicas(catalog: &Catalog, shard: ShardId, zone: ZoneId) -> Vec<ReplicaId> {
    let eligible = catalog.eligible_nodes(zone);
    let nodes: Vec<ReplicaId> = eligible
        .map(|(id, record)| ReplicaId::new(id, record.generation))
        .collect();
    // Earlier releases place two replicas in a zone of two nodes, so do the same below the feature
    // level for membership changes.
    let current = if catalog.supports_membership_changes() {
        0
    } else {
        nodes.len()
    };
    let count = replica_count(nodes.len(), current);
    let (dead, live): (Vec<ReplicaId>, Vec<ReplicaId>) =
        nodes.iter().partition(|id| catalog.is_dead(id.node()));
    let start = usize::from(shard.0).checked_rem(live.len()).unwrap_or(0);
    let rotated = live.iter().cycle().skip(start).take(live.len());
    rotated.chain(&dead).take(count).copied().collect()
}

/// Derives a new incarnation by hashing the proposer's random `nonce`. The result differs from
/// every incarnation in the catalog.
pub(super) fn new_incarnation(catalog: &Catalog, group: GroupId, nonce: u64) -> Incarnation {
    let is_taken = |candidate: Incarnation| {
        let groups = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        groups
            .into_iter()
            .any(|record| record.incarnation == candidate)
    };
    let mut round = 0_u64;
    loop {
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(&nonce.to_be_bytes())
            .update(&round.to_be_bytes());
        hasher.update(format!("{group}").as_bytes());
        let mut bytes = [0_u8; 8];
        hasher.finalize_xof().fill(&mut bytes);
        let candidate = Incarnation::new(group.zone, u64::from_be_bytes(bytes));
        if !is_taken(candidate) {
            return candidate;
        }
        round = round.saturating_add(1);
    }
}

/// Returns the initial voters of the control group: an odd number of nodes, taken round-robin from
/// the zones. In a cluster of two nodes, both vote.
///
/// Every release must compute the same voters from a cluster file, or nodes that bootstrap together
/// could form two quorums. So a large zone may hold the majority here, until
/// [`spread_control_voters`] corrects that.
pub(crate) fn control_voters(seed: &ClusterSeed) -> Vec<ReplicaId> {
    let nodes = seed.nodes.iter().map(|node| (node.zone, node.id, false));
    let order = round_robin_by_zone(nodes);
    let count = if order.len() == 2 {
        2
    } else {
        odd_voter_count(order.len())
    };
    let voters = order.into_iter().take(count);
    voters.map(|node| ReplicaId::new(node, 0)).collect()
}

/// Returns the voters that the control group should have with the current nodes: an odd number of
/// nodes that are not draining, taken round-robin from the zones.
///
/// Current voters are kept unless they are dead or replacing them improves the placement. With three or more zones,
/// no zone gets a majority, so the catalog survives the loss of any one zone.
pub(super) fn target_control_voters(catalog: &Catalog) -> Vec<ReplicaId> {
    let is_voter = |node| catalog.control_voters.iter().any(|id| id.node() == node);
    let zones = catalog.zones.keys();
    let nodes = zones.flat_map(|zone| catalog.eligible_nodes(*zone));
    let nodes =
        nodes.map(|(node, record)| (record.zone, node, (catalog.is_dead(node), !is_voter(node))));
    let order = round_robin_by_zone(nodes);
    let keep_both = order.len() == 2 && order.iter().all(|node| is_voter(*node));
    let mut count = if keep_both {
        2
    } else {
        odd_voter_count(order.len())
    };
    let zone_of = |node: &NodeId| catalog.nodes.get(node).map(|record| record.zone);
    let zones: BTreeSet<ZoneId> = order.iter().filter_map(zone_of).collect();
    let zone_has_majority = |count| {
        zones.iter().any(|zone| {
            let voters = order.iter().take(count);
            2 * voters.filter(|node| zone_of(node) == Some(*zone)).count() > count
        })
    };
    while zones.len() > 2 && count > 3 && zone_has_majority(count) {
        count = count.saturating_sub(2);
    }
    let voters = order.into_iter().take(count);
    voters.filter_map(|node| catalog.replica_of(node)).collect()
}

/// Returns a request that recomputes the control group's voters, if one zone holds their majority
/// and another placement avoids that.
///
/// It is a request to stop draining a node that is neither draining nor dead. That has no other effect,
/// and every release that can move voters applies it identically, so the correction does not wait
/// for the end of an upgrade. It must not be applied to a later catalog, where that node
/// may be draining.
pub(crate) fn spread_control_voters(catalog: &Catalog) -> Option<NodeRequest> {
    let is_due = has_majority_zone(catalog, &catalog.control_voters)
        && !has_majority_zone(catalog, &target_control_voters(catalog));
    let mut eligible = catalog
        .zones
        .keys()
        .flat_map(|zone| catalog.eligible_nodes(*zone));
    let (_, node) = is_due.then(|| eligible.find(|(node, _)| !catalog.is_dead(*node)))??;
    let name = node.name.clone();
    Some(NodeRequest::Resume { name })
}

impl Catalog {
    /// Whether the control group's voters are being changed, or are about to be because one zone
    /// holds their majority.
    pub fn is_moving_control_voters(&self) -> bool {
        self.members
            .reconfigurations
            .contains_key(&GroupId::CONTROL)
            || spread_control_voters(self).is_some()
    }
}

/// Whether a single zone holds more than half of these voters.
fn has_majority_zone(catalog: &Catalog, voters: &[ReplicaId]) -> bool {
    let zone_of = |voter: &ReplicaId| catalog.nodes.get(&voter.node()).map(|node| node.zone);
    let zones = || voters.iter().filter_map(zone_of);
    zones().any(|zone| 2 * zones().filter(|other| *other == zone).count() > voters.len())
}

/// Orders nodes round-robin across their zones. Within a zone, the nodes with the lowest cost, which
/// is the third element of each item, come first.
fn round_robin_by_zone<C: Ord>(nodes: impl Iterator<Item = (ZoneId, NodeId, C)>) -> Vec<NodeId> {
    let mut sorted: Vec<(ZoneId, C, NodeId)> =
        nodes.map(|(zone, node, cost)| (zone, cost, node)).collect();
    sorted.sort();
    let mut ranks: BTreeMap<ZoneId, usize> = BTreeMap::new();
    let mut order: Vec<(usize, ZoneId, NodeId)> = Vec::new();
    for (zone, _, node) in sorted {
        let rank = ranks.entry(zone).or_default();
        order.push((*rank, zone, node));
        *rank = rank.saturating_add(1);
    }
    order.sort();
    order.into_iter().map(|(_, _, node)| node).collect()
}

/// Returns the largest odd number of voters that `nodes` nodes allow, up to `CONTROL_VOTERS_MAX`.
fn odd_voter_count(nodes: usize) -> usize {
    let capped = nodes.min(CONTROL_VOTERS_MAX);
    if capped.is_multiple_of(2) {
        capped.saturating_sub(1)
    } else {
        capped
    }
}

/// Returns the initial members that are not voters of the control group. They replicate the catalog
/// as learners.
pub(crate) fn control_learners(seed: &ClusterSeed) -> Vec<ReplicaId> {
    let voters = control_voters(seed);
    let all = seed.nodes.iter().map(|node| ReplicaId::new(node.id, 0));
    all.filter(|replica| !voters.contains(replica)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::api::node_requests::NodeAdd;
    use crate::config::{NodeSeed, ZoneSeed};
    use crate::control::ControlOp;
    use crate::control::apply::apply;

    fn seed(zones: u16, nodes: u64) -> ClusterSeed {
        uneven_seed(&vec![nodes; usize::from(zones)])
    }

    fn uneven_seed(sizes: &[u64]) -> ClusterSeed {
        let zones = u16::try_from(sizes.len()).unwrap();
        ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=zones)
                .map(|id| ZoneSeed {
                    is_witness: false,
                    id: ZoneId(id),
                    name: format!("z{id}"),
                })
                .collect(),
            nodes: (1..=zones)
                .zip(sizes)
                .flat_map(|(zone, nodes)| (0..*nodes).map(move |rank| (zone, rank)))
                .map(|(zone, rank)| NodeSeed {
                    id: NodeId(u64::from(zone) * 10 + rank),
                    name: format!("n{zone}{rank}"),
                    zone: ZoneId(zone),
                    addr: String::new(),
                    peer_addr: String::new(),
                })
                .collect(),
        }
    }

    pub(in crate::control) fn new_catalog(zones: u16, nodes: u64) -> Catalog {
        initial_catalog(&seed(zones, nodes), 1, Policy::default(), 7, [0; 32], 9).unwrap()
    }

    #[test]
    fn control_voters_are_odd_and_spread_over_zones() {
        let zones = |seed: &ClusterSeed| -> Vec<u64> {
            control_voters(seed)
                .iter()
                .map(|id| id.node().0 / 10)
                .collect()
        };
        assert_eq!(zones(&seed(3, 1)), [1, 2, 3]);
        assert_eq!(zones(&seed(3, 3)), [1, 2, 3, 1, 2]);
        assert_eq!(zones(&seed(1, 3)), [1, 1, 1]);
        assert_eq!(zones(&seed(2, 2)), [1, 2, 1]);
        assert_eq!(control_learners(&seed(3, 3)).len(), 4);
    }

    #[test]
    fn with_three_zones_none_has_a_majority_of_control_voters() {
        let mut catalog =
            initial_catalog(&seed(3, 3), 4, Policy::default(), 7, [0; 32], 9).unwrap();
        let zones = |catalog: &Catalog| -> Vec<u64> {
            let voters = target_control_voters(catalog).into_iter();
            voters.map(|id| id.node().0 / 10).collect()
        };
        assert_eq!(zones(&catalog), [1, 2, 3, 1, 2]);
        for node in [21, 22, 31, 32] {
            catalog.nodes.remove(&NodeId(node));
        }
        assert_eq!(zones(&catalog), [1, 2, 3]);
        catalog.nodes.remove(&NodeId(30));
        assert_eq!(
            zones(&catalog),
            [1, 2, 1],
            "two zones cannot be spread better"
        );
    }

    #[test]
    fn initial_catalog_has_a_group_per_shard_and_zone_with_distinct_incarnations() {
        let catalog = initial_catalog(&seed(3, 3), 4, Policy::default(), 7, [0; 32], 9).unwrap();
        let groups = &catalog.keyspaces[&KeyspaceId::DEFAULT].groups;
        assert_eq!(groups.len(), 12);
        let distinct: std::collections::BTreeSet<_> =
            groups.iter().map(|group| group.incarnation).collect();
        assert_eq!(distinct.len(), 12);
        assert!(
            groups
                .iter()
                .all(|group| group.voters.len() == 3 && group.incarnation.zone() == group.id.zone)
        );
    }

    #[test]
    fn initial_leaders_are_spread_over_the_nodes_of_a_zone() {
        let catalog = initial_catalog(&seed(1, 3), 3, Policy::default(), 7, [0; 32], 9).unwrap();
        let groups = &catalog.keyspaces[&KeyspaceId::DEFAULT].groups;
        let first: std::collections::BTreeSet<_> =
            groups.iter().map(|group| group.voters[0]).collect();
        assert_eq!(first.len(), 3);
    }

    #[test]
    fn sync_keyspace_has_one_group_per_shard_and_no_zone_has_half_the_voters() {
        let policy = Policy {
            mode: Mode::Sync,
            ..Policy::default()
        };
        let catalog = initial_catalog(&seed(3, 3), 6, policy, 7, [0; 32], 9).unwrap();
        let groups = &catalog.keyspaces[&KeyspaceId::DEFAULT].groups;
        assert_eq!(groups.len(), 6);
        for group in groups {
            assert_eq!(group.id.zone, ZoneId::GLOBAL);
            let zones: std::collections::BTreeSet<_> = group
                .voters
                .iter()
                .map(|voter| voter.node().0 / 10)
                .collect();
            assert_eq!(zones.len(), 3);
        }
        let first: std::collections::BTreeSet<_> = groups
            .iter()
            .map(|group| group.initial_voters[0].node().0 / 10)
            .collect();
        assert_eq!(first.len(), 3, "the zones take turns to lead");
    }

    #[test]
    fn sync_keyspace_is_led_from_its_home_zone_and_requires_three_zones() {
        let policy = Policy {
            mode: Mode::Sync,
            home: Some(ZoneId(2)),
            ..Policy::default()
        };
        let catalog = initial_catalog(&seed(3, 1), 6, policy.clone(), 7, [0; 32], 9).unwrap();
        let groups = &catalog.keyspaces[&KeyspaceId::DEFAULT].groups;
        assert!(
            groups
                .iter()
                .all(|group| group.initial_voters[0].node().0 / 10 == 2)
        );
        assert!(initial_catalog(&seed(2, 1), 6, policy, 7, [0; 32], 9).is_err());
    }

    /// Builds the catalog of a new cluster whose zones have `sizes` nodes, after
    /// the control group's voters were spread over the zones.
    fn corrected_catalog(sizes: &[u64]) -> Catalog {
        let seed = uneven_seed(sizes);
        let mut catalog = initial_catalog(&seed, 1, Policy::default(), 7, [0; 32], 9).unwrap();

        if let Some(request) = spread_control_voters(&catalog) {
            let op = ControlOp::Nodes(Box::new(request));
            apply(&mut catalog, op).unwrap();
        }
        catalog
    }

    /// Asserts that a majority of the voters survives the loss of any one zone, if three or more
    /// zones can vote.
    fn assert_survives_any_zone(catalog: &Catalog) {
        let zones = catalog.zones.keys();
        let zones = zones.filter(|zone| catalog.eligible_nodes(**zone).next().is_some());
        let (zones, voters): (Vec<_>, _) = (zones.collect(), &catalog.control_voters);
        for lost in zones.iter().filter(|_| zones.len() >= 3) {
            let surviving = voters.iter();
            let surviving = surviving.filter(|voter| catalog.nodes[&voter.node()].zone != **lost);
            assert!(2 * surviving.count() > voters.len(), "{lost}: {catalog:?}");
        }
    }

    /// Returns a random change to the nodes or zones. Many of these changes are invalid for the
    /// given catalog.
    fn random_change(catalog: &Catalog, rng: &mut StdRng) -> ControlOp {
        let nodes = catalog.nodes.iter();
        let (id, node) = nodes.cycle().nth(rng.random_range(0..64)).unwrap();
        let zones = catalog.zones.iter();
        let (zone, zone_name) = zones.cycle().nth(rng.random_range(0..64)).unwrap();
        let (name, fresh) = (node.name.clone(), format!("x{}", rng.random::<u32>()));
        let request = match rng.random_range(0..12) {
            0 => NodeRequest::ZoneAdd { name: fresh },
            1 => NodeRequest::WitnessAdd { name: fresh },
            2 => NodeRequest::ZoneRetire {
                name: zone_name.clone(),
                force: true,
            },
            3 => NodeRequest::ZoneRemove {
                name: zone_name.clone(),
            },
            4 => NodeRequest::Drain { name },
            5 => NodeRequest::Resume { name },
            6 => NodeRequest::Remove { name },
            7 | 8 => NodeRequest::Add(NodeAdd {
                id: None,
                zone: *zone,
                addr: format!("{fresh}:1"),
                peer_addr: format!("{fresh}:2"),
                name: fresh,
            }),
            _ => {
                let awaited = catalog
                    .nodes
                    .iter()
                    .find(|(_, node)| node.is_pending_join());
                return ControlOp::Admit {
                    node: *awaited.map_or(id, |(id, _)| id),
                    store: rng.random(),
                    wiped: true,
                    nonce: rng.random(),
                };
            }
        };
        ControlOp::Nodes(Box::new(request))
    }

    #[test]
    fn large_zone_loses_the_majority_that_it_had_at_bootstrap() {
        for sizes in [[3, 1, 1], [1, 5, 1], [1, 1, 9]] {
            let catalog = corrected_catalog(&sizes);
            assert_eq!(catalog.control_voters.len(), 3, "{sizes:?}");
            assert!(catalog.is_moving_control_voters());
            assert_survives_any_zone(&catalog);
        }
    }

    #[test]
    fn voters_stay_where_no_placement_is_better() {
        for sizes in [&[3][..], &[3, 1], &[2, 2], &[3, 3, 3], &[2, 2, 1]] {
            assert!(
                !corrected_catalog(sizes).is_moving_control_voters(),
                "{sizes:?}"
            );
        }
    }

    #[test]
    fn catalog_survives_the_loss_of_any_zone_after_random_changes() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let zones = 0..rng.random_range(1..=5);
            let sizes: Vec<u64> = zones.map(|_| 1 << rng.random_range(0..3)).collect();
            let mut catalog = corrected_catalog(&sizes);
            for _ in 0..40 {
                assert_survives_any_zone(&catalog);
                assert_eq!(spread_control_voters(&catalog), None, "seed {seed}");
                let (before, op) = (catalog.clone(), random_change(&catalog, &mut rng));
                if apply(&mut catalog, op).is_err() {
                    assert_eq!(catalog, before, "seed {seed}");
                }
            }
        }
    }
}
