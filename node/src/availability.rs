//! Finds unavailable shards from the placement of their replicas and the set of nodes that are
//! down.
//!
//! A replica reports the state of its own Raft group, but a shard whose replicas are all down has
//! no replica left to report it, and a follower does not know which zones its leader reaches. This
//! module covers those cases for the shards that the node's clients use.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{GroupStatus, RejectReasons};
use meridian_core::catalog::mirror_placement::mirror_replicas;
use meridian_core::catalog::{AckRequirement, Catalog, GroupRecord, Keyspace, Mode, OnZoneLoss};
use meridian_core::ids::{GroupId, NodeId, ReplicaId, ShardId};

/// A shard that rejects requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnavailableShard {
    /// The id of the shard's Raft group. If a mirror is unavailable, the `zone` in the id is the
    /// mirror's zone.
    pub(crate) group: GroupId,
    pub(crate) rejected: RejectReasons,
    /// Whether only this zone's mirror of the shard is unavailable.
    pub(crate) is_mirror: bool,
}

/// One node's knowledge of which other nodes are down.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeLiveness {
    /// The zone of the observing node.
    pub(crate) zone: ZoneId,
    /// The nodes that neither the observing node nor any of its peers reaches.
    pub(crate) down: BTreeSet<NodeId>,
}

impl NodeLiveness {
    /// Returns the shards that reject requests from this node's clients. `local` has the status of
    /// each replica on this node.
    pub(crate) fn unavailable_shards(
        &self,
        catalog: &Catalog,
        local: &[GroupStatus],
    ) -> Vec<UnavailableShard> {
        let placement = AvailabilityCheck {
            catalog,
            zone: self.zone,
            down: &self.down,
            local: local.iter().map(|status| (status.group, status)).collect(),
        };
        let mut unavailable = Vec::new();
        for keyspace in catalog.open_keyspaces() {
            let shards = (0..keyspace.shards).map(ShardId);
            unavailable.extend(shards.filter_map(|shard| placement.check(keyspace, shard)));
        }
        unavailable
    }
}

/// The inputs for checking which shards are available to one node's clients: the replica placement,
/// the nodes that are down, and the status of the local replicas.
struct AvailabilityCheck<'a> {
    catalog: &'a Catalog,
    zone: ZoneId,
    down: &'a BTreeSet<NodeId>,
    local: BTreeMap<GroupId, &'a GroupStatus>,
}

impl AvailabilityCheck<'_> {
    fn check(&self, keyspace: &Keyspace, shard: ShardId) -> Option<UnavailableShard> {
        let group = self.catalog.serving_group(keyspace.id, shard, self.zone)?;
        if keyspace.policy.mode == Mode::Snapshot && group.id.zone != self.zone {
            return self.check_mirror(keyspace, group.id);
        }
        let local = self
            .local
            .get(&group.id)
            .filter(|status| !status.is_witness);
        let rejected = match local {
            _ if self.catalog.is_recovered(keyspace.id) => RejectReasons::both(&Error::NoQuorum),
            Some(status) if status.is_leader || status.rejections.writes.is_some() => {
                status.rejections
            }
            None if !self.has_quorum(group) => RejectReasons::both(&Error::NoQuorum),
            Some(_) | None => self.check_zones(keyspace, group),
        };
        rejected.writes.map(|_| UnavailableShard {
            group: group.id,
            rejected,
            is_mirror: false,
        })
    }

    /// Reports the shard if every replica of its mirror in this zone is down.
    fn check_mirror(&self, keyspace: &Keyspace, home: GroupId) -> Option<UnavailableShard> {
        let mut replicas =
            mirror_replicas(self.catalog, (keyspace.id, home.shard), self.zone).peekable();
        replicas.peek()?;
        let is_mirrored = keyspace.policy.zones.contains(&self.zone);
        (is_mirrored && replicas.all(|node| self.down.contains(&node))).then(|| UnavailableShard {
            group: GroupId {
                zone: self.zone,
                ..home
            },
            rejected: RejectReasons::both(&Error::NoQuorum),
            is_mirror: true,
        })
    }

    fn has_quorum(&self, group: &GroupRecord) -> bool {
        let live = self.live_replicas(group).count();
        // During a membership change, the catalog does not record which replicas are currently
        // voters.
        if self
            .catalog
            .members
            .reconfigurations
            .contains_key(&group.id)
        {
            return live > 0;
        }
        2 * live > group.voters.len()
    }

    /// Returns why a shard rejects writes for lack of zones, if it does. In a keyspace with
    /// `--ack all`, writes need a live replica in every zone of the keyspace.
    fn check_zones(&self, keyspace: &Keyspace, group: &GroupRecord) -> RejectReasons {
        let policy = &keyspace.policy;
        if policy.ack != AckRequirement::All || policy.on_zone_loss != OnZoneLoss::Refuse {
            return RejectReasons::default();
        }
        let nodes = self.live_replicas(group);
        let nodes = nodes.filter_map(|replica| self.catalog.nodes.get(&replica.node()));
        let zones: BTreeSet<ZoneId> = nodes.map(|node| node.zone).collect();
        if policy.zones.iter().all(|zone| zones.contains(zone)) {
            return RejectReasons::default();
        }
        let error = Error::ZonesShort {
            zones: zones.into_iter().collect(),
            need: policy.zones.len().saturating_as::<u16>(),
        };
        RejectReasons {
            writes: Some(error.reason()),
            reads: None,
        }
    }

    fn live_replicas(&self, group: &GroupRecord) -> impl Iterator<Item = ReplicaId> {
        let replicas = group.voters.iter().copied();
        let replicas = replicas.chain(self.catalog.leaving_replicas(group.id));
        replicas.filter(|replica| !self.down.contains(&replica.node()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use meridian_causal::Incarnation;
    use meridian_core::api::request::ShardKeyStats;
    use meridian_core::catalog::membership::GroupReconfiguration;
    use meridian_core::catalog::{NodeRecord, Policy};
    use meridian_core::ids::KeyspaceId;

    use super::*;

    const ZONES: [ZoneId; 3] = [ZoneId(1), ZoneId(2), ZoneId(3)];
    const HEALTHY: [(u16, &str); 0] = [];

    /// Returns the status of a healthy follower.
    pub(crate) fn follower(group: GroupId) -> GroupStatus {
        GroupStatus {
            group,
            leader: None,
            is_leader: false,
            term: 1,
            commit: 1,
            applied: 1,
            log_entries: 0,
            log_bytes: 0,
            outbox_bytes: 0,
            op_ids: 0,
            in_anti_entropy: false,
            disk_lost: false,
            degraded: Vec::new(),
            breach_ms: None,
            backup_ms: 0,
            lease_grace_until_ms: None,
            is_witness: false,
            witness_log: None,
            backlogs: meridian_core::api::catch_up::GroupBacklogs::default(),
            counts: ShardKeyStats::default(),
            rejections: RejectReasons::default(),
        }
    }

    fn group_id(zone: ZoneId, shard: u16) -> GroupId {
        GroupId {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(shard),
            zone,
            epoch: 0,
        }
    }

    /// Builds cluster metadata in which nodes 11 to 13 are in zone 1, nodes 21 to 23 in zone 2, and
    /// so on. Its only keyspace has one shard for each list of node ids in `voters`.
    fn catalog(policy: Policy, zone: ZoneId, voters: &[&[u64]]) -> Catalog {
        let group = |(shard, nodes): (u16, &&[u64])| GroupRecord {
            id: group_id(zone, shard),
            incarnation: Incarnation::new(zone, 1),
            initial_voters: Vec::new(),
            voters: nodes.iter().map(|id| replica(*id)).collect(),
            disk_lost: false,
        };
        let shards = u16::try_from(voters.len()).unwrap();
        let policy = Policy {
            zones: ZONES.into(),
            ..policy
        };
        let mut keyspace = Keyspace::new(KeyspaceId::DEFAULT, "default", shards, policy);
        keyspace.groups = (0..).zip(voters).map(group).collect();
        let node = |zone: ZoneId, index: u64| {
            let record = NodeRecord {
                name: String::new(),
                zone,
                addr: String::new(),
                peer_addr: String::new(),
                store: None,
                generation: 0,
            };
            (NodeId(10 * u64::from(zone.0) + index), record)
        };
        let nodes = ZONES.map(|zone| [1, 2, 3].map(|index| node(zone, index)));
        Catalog {
            keyspaces: BTreeMap::from([(keyspace.id, keyspace)]),
            nodes: nodes.into_iter().flatten().collect(),
            ..Catalog::default()
        }
    }

    fn replica(node: u64) -> ReplicaId {
        ReplicaId::new(NodeId(node), 0)
    }

    fn sync(ack: AckRequirement, on_zone_loss: OnZoneLoss) -> Catalog {
        let policy = Policy {
            mode: Mode::Sync,
            ack,
            on_zone_loss,
            ..Policy::default()
        };
        catalog(policy, ZoneId::GLOBAL, &[&[11, 21, 31], &[12, 22, 32]])
    }

    /// Returns the shards that a node in zone 1 reports as unavailable, each with its reason.
    fn check(catalog: &Catalog, down: &[u64], local: &[GroupStatus]) -> Vec<(u16, &'static str)> {
        let liveness = NodeLiveness {
            zone: ZONES[0],
            down: down.iter().copied().map(NodeId).collect(),
        };
        let shards = liveness.unavailable_shards(catalog, local).into_iter();
        shards
            .map(|shard| (shard.group.shard.0, shard.rejected.writes.unwrap()))
            .collect()
    }

    #[test]
    fn shard_without_a_local_replica_is_unavailable_once_a_majority_is_down() {
        let catalog = sync(AckRequirement::Majority, OnZoneLoss::Refuse);
        assert_eq!(check(&catalog, &[11, 22, 33], &[]), HEALTHY);
        assert_eq!(check(&catalog, &[11, 21], &[]), [(0, "NO_QUORUM")]);
        assert_eq!(check(&catalog, &[12, 22, 32], &[]), [(1, "NO_QUORUM")]);
    }

    #[test]
    fn followers_report_a_missing_zone_only_if_writes_need_it() {
        let local = [follower(group_id(ZoneId::GLOBAL, 0))];
        let strict = sync(AckRequirement::All, OnZoneLoss::Refuse);
        assert_eq!(check(&strict, &[], &local), HEALTHY);
        assert_eq!(check(&strict, &[31], &local), [(0, "ZONES_SHORT")]);
        assert_eq!(check(&strict, &[32], &local), [(1, "ZONES_SHORT")]);
        let degrading = sync(AckRequirement::All, OnZoneLoss::Degrade);
        assert_eq!(check(&degrading, &[31, 32], &local), HEALTHY);
    }

    #[test]
    fn zone_reports_only_its_own_async_shards() {
        let voters: [&[u64]; 2] = [&[11], &[12]];
        let own = catalog(Policy::default(), ZONES[0], &voters);
        assert_eq!(check(&own, &[12], &[]), [(1, "NO_QUORUM")]);
        let other = catalog(Policy::default(), ZONES[1], &[&[21], &[22]]);
        assert_eq!(check(&other, &[21, 22], &[]), HEALTHY);
    }

    #[test]
    fn reconfiguring_group_is_unavailable_only_if_all_replicas_are_down() {
        let mut catalog = catalog(Policy::default(), ZONES[0], &[&[12]]);
        let reconfiguration = GroupReconfiguration {
            leaving: BTreeSet::from([replica(13)]),
            since: 1,
        };
        catalog.members.reconfigurations =
            BTreeMap::from([(group_id(ZONES[0], 0), reconfiguration)]);
        assert_eq!(check(&catalog, &[12], &[]), HEALTHY);
        assert_eq!(check(&catalog, &[12, 13], &[]), [(0, "NO_QUORUM")]);
    }

    #[test]
    fn mirror_zone_reports_the_shards_whose_mirror_node_is_down() {
        let policy = Policy {
            mode: Mode::Snapshot,
            home: Some(ZONES[1]),
            ..Policy::default()
        };
        let catalog = catalog(policy, ZONES[1], &[&[21], &[22]]);
        assert_eq!(check(&catalog, &[21, 22], &[]), HEALTHY);
        assert_eq!(check(&catalog, &[12], &[]), [(1, "NO_QUORUM")]);
    }
}
