//! The routing table: the last known topology, and the presumed shard leaders in each keyspace's *local zone*.
//! That is the client's zone or, if it does not store the keyspace, the nearest one that does.
//!
//! Leader hints may be out of date at any time. This is safe, because nodes forward requests to the
//! leader and responses correct the hints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_proto::admin::v1::TopologyResponse;
use meridian_proto::kv::v1::operation::Operation;
use meridian_proto::routing::{hash_tag, shard_of, shard_of_op_id};

use super::shard_routing::{ShardRef, target_shard};
use crate::connection::link::Link;
use crate::connection::node_address::NodeAddress;
use crate::reason;
use crate::values::error::{Error, ErrorKind};

/// Marks a shard whose leader is unknown.
const UNKNOWN_LEADER: usize = usize::MAX;

/// A node in the routing table, with the client's connection to it.
pub(crate) struct RouteNode {
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) addr: String,
    pub(crate) link: Arc<Link>,
    /// Whether the node's zone is a witness, which serves no keys.
    is_witness: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
struct KeyspaceRoutes {
    /// The zones that store the keyspace. Empty if the topology does not name them.
    zones: Vec<String>,
    local_zone: String,
    has_strict_zones: bool,
    shards: u32,
    has_hash_tags: bool,
    /// Whether each shard is one Raft group across zones. If so, no node of a partitioned zone can
    /// reach a quorum.
    spans_zones: bool,
    /// Whether several zones accept writes without seeing each other's.
    has_concurrent_zones: bool,
    /// For each shard, the index of its leader in `RoutingTable::nodes`, or [`UNKNOWN_LEADER`].
    leaders: Vec<AtomicUsize>,
}

/// The routing table for one version of the topology. The nodes of the client's zone come first.
pub(crate) struct RoutingTable {
    pub(crate) local_zone: String,
    pub(crate) nodes: Vec<RouteNode>,
    /// The number of nodes in the client's zone.
    local_node_count: usize,
    keyspaces: BTreeMap<String, KeyspaceRoutes>,
}

/// The zones to which an operation may be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RoutingScope {
    /// Only the client's zone.
    Local,
    /// The client's zone first, then any other zone.
    AnyZone,
    /// Like `AnyZone` in a `sync` keyspace, whose zones share one log, and otherwise like `Local`.
    AnyZoneIfSync,
    /// Only the named zone.
    Zone(String),
}

impl RoutingTable {
    /// Builds the routing table, and fails if `requested_zone` does not exist. `link_to` supplies
    /// the connection to each node, and must return the same one for the same address.
    pub(crate) fn new(
        topology: &TopologyResponse,
        requested_zone: Option<&str>,
        link_to: impl Fn(&NodeAddress) -> Result<Arc<Link>, Error>,
    ) -> Result<Self, Error> {
        let local_zone = requested_zone.unwrap_or_else(|| default_zone(topology));
        if !topology.zones.iter().any(|zone| zone.name == local_zone) {
            return Err(unknown_zone(local_zone, topology));
        }
        Self::with_local_zone(topology, local_zone, link_to)
    }

    /// Builds the routing table like [`new`](Self::new), but does not require `local_zone` to
    /// exist.
    pub(crate) fn with_local_zone(
        topology: &TopologyResponse,
        local_zone: &str,
        link_to: impl Fn(&NodeAddress) -> Result<Arc<Link>, Error>,
    ) -> Result<Self, Error> {
        let local_zone = local_zone.to_owned();
        let mut listed: Vec<_> = topology.nodes.iter().collect();
        listed.sort_by_key(|node| (node.zone != local_zone, node.id));
        let mut nodes = Vec::with_capacity(listed.len());
        for node in listed {
            nodes.push(RouteNode {
                name: node.name.clone(),
                zone: node.zone.clone(),
                addr: node.addr.clone(),
                link: link_to(&NodeAddress::named(&node.name, &node.addr))?,
                is_witness: is_witness(topology, &node.zone),
            });
        }
        let local_node_count = nodes.iter().filter(|node| node.zone == local_zone).count();
        let keyspaces = topology.keyspaces.iter().map(|keyspace| {
            let leaders = (0..keyspace.shards.max(1)).map(|_| AtomicUsize::new(UNKNOWN_LEADER));
            let routes = KeyspaceRoutes {
                zones: keyspace
                    .policy
                    .iter()
                    .flat_map(|policy| policy.zones.clone())
                    .collect(),
                local_zone: local_zone.clone(),
                has_strict_zones: keyspace.strict_zones,
                shards: keyspace.shards.max(1),
                has_hash_tags: keyspace.hash_tags,
                spans_zones: keyspace.mode == "sync",
                has_concurrent_zones: keyspace.mode == "async"
                    && keyspace
                        .policy
                        .as_ref()
                        .is_none_or(|policy| policy.zones.len() != 1),
                leaders: leaders.collect(),
            };
            (keyspace.name.clone(), routes)
        });
        let routes = Self {
            keyspaces: keyspaces.collect(),
            local_zone,
            local_node_count,
            nodes,
        };
        routes.record_leaders(topology);
        Ok(routes)
    }

    fn record_leaders(&self, topology: &TopologyResponse) {
        for leader in &topology.leaders {
            if leader.zone.is_empty() || leader.zone == self.zone_for(&leader.keyspace) {
                self.record_leader(&leader.keyspace, Some(leader.shard), &leader.node);
            }
        }
    }

    /// Routes the keyspaces that the client's zone does not store to the nearest of their zones. A choice of the
    /// `previous` table stays, because locks and transactions of an `async` keyspace belong to one zone.
    pub(crate) fn route_to_nearest_zones(
        &mut self,
        topology: &TopologyResponse,
        previous: Option<&Self>,
    ) {
        for (name, routes) in &mut self.keyspaces {
            if routes.zones.contains(&self.local_zone) {
                continue;
            }
            let earlier = previous.map(|previous| previous.zone_for(name));
            let zones = routes
                .zones
                .iter()
                .filter(|zone| !is_witness(topology, zone));
            let nearest = zones.min_by_key(|zone| {
                (
                    earlier != Some(zone.as_str()),
                    distance(topology, &self.local_zone, zone),
                )
            });
            if let Some(nearest) = nearest {
                routes.local_zone.clone_from(nearest);
                routes
                    .leaders
                    .iter()
                    .for_each(|leader| leader.store(UNKNOWN_LEADER, Ordering::Relaxed));
            }
        }
        self.record_leaders(topology);
    }

    /// Returns the local zone of `keyspace`.
    pub(crate) fn zone_for(&self, keyspace: &str) -> &str {
        self.keyspaces
            .get(keyspace)
            .map_or(&self.local_zone, |routes| &routes.local_zone)
    }

    /// Returns whether the data of `keyspace` must not pass through other zones than its own.
    pub(crate) fn has_strict_zones(&self, keyspace: &str) -> bool {
        self.keyspaces
            .get(keyspace)
            .is_some_and(|routes| routes.has_strict_zones)
    }

    pub(crate) const fn has_local_nodes(&self) -> bool {
        self.local_node_count > 0
    }

    /// Returns the shard of `key`, or `None` if the keyspace is unknown.
    pub(crate) fn shard(&self, keyspace: &str, key: &[u8]) -> Option<u32> {
        self.shard_after_split(keyspace, key, 1)
            .map(|(shard, _)| shard)
    }

    /// Returns the shard of `key` and the number of shards, if each shard were split into `factor`.
    fn shard_after_split(&self, keyspace: &str, key: &[u8], factor: u32) -> Option<(u32, u32)> {
        let routes = self.keyspaces.get(keyspace)?;
        let hashed = if routes.has_hash_tags {
            hash_tag(key)
        } else {
            key
        };
        let shards = routes.shards.saturating_mul(factor);
        Some((shard_of(hashed, shards), shards))
    }

    /// Returns the shard that a new op id must name to be decided at `target`, with the number of shards. It also holds after
    /// most splits that this table does not have yet.
    pub(crate) fn anchor(&self, keyspace: &str, target: ShardRef<'_>) -> Option<(u32, u32)> {
        /// It has many divisors, and an op id can name this many times the most shards.
        const SPLIT_FACTOR: u32 = 240;

        match target {
            ShardRef::Key(key) => self.shard_after_split(keyspace, key, SPLIT_FACTOR),
            ShardRef::Shard(shard) => Some((shard, self.shard_count(keyspace)?)),
            ShardRef::OpId(_) => None,
        }
    }

    /// Returns the number of shards of the keyspace, if the table has it.
    pub(crate) fn shard_count(&self, keyspace: &str) -> Option<u32> {
        Some(self.keyspaces.get(keyspace)?.shards)
    }

    /// Returns the shard whose leader should receive `operation`, if it has one.
    pub(crate) fn shard_of_operation(&self, keyspace: &str, operation: &Operation) -> Option<u32> {
        match target_shard(operation)? {
            ShardRef::Key(key) => self.shard(keyspace, key),
            ShardRef::Shard(shard) => Some(shard),
            ShardRef::OpId(id) => Some(shard_of_op_id(id, self.shard_count(keyspace)?)),
        }
    }

    /// Returns whether each of the keyspace's shards is one Raft group across zones, as in a `sync`
    /// keyspace.
    pub(crate) fn spans_zones(&self, keyspace: &str) -> bool {
        let routes = self.keyspaces.get(keyspace);
        routes.is_some_and(|routes| routes.spans_zones)
    }

    /// Returns whether several zones may accept writes to the keyspace without seeing each other's. One that was
    /// created after this table may.
    pub(crate) fn has_concurrent_zones(&self, keyspace: &str) -> bool {
        let routes = self.keyspaces.get(keyspace);
        routes.is_none_or(|routes| routes.has_concurrent_zones)
    }

    /// Records `node` as the leader of a shard. Nodes outside the keyspace's local zone are ignored.
    /// Returns whether the table named another node as the leader.
    pub(crate) fn record_leader(&self, keyspace: &str, shard: Option<u32>, node: &str) -> bool {
        let position = self
            .nodes
            .iter()
            .position(|known| known.name == node && known.zone == self.zone_for(keyspace));
        let Some(position) = position else {
            return false;
        };
        let changed = self
            .leader_cell(keyspace, shard)
            .filter(|leader| leader.load(Ordering::Relaxed) != position);
        changed.is_some_and(|leader| leader.swap(position, Ordering::Relaxed) != UNKNOWN_LEADER)
    }

    fn leader_cell(&self, keyspace: &str, shard: Option<u32>) -> Option<&AtomicUsize> {
        let routes = self.keyspaces.get(keyspace)?;
        routes.leaders.get(usize::try_from(shard?).ok()?)
    }

    fn leader(&self, keyspace: &str, shard: Option<u32>) -> Option<usize> {
        let leader = self.leader_cell(keyspace, shard)?.load(Ordering::Relaxed);
        (leader != UNKNOWN_LEADER).then_some(leader)
    }

    /// Returns the node to try first, or `None` if no node is eligible. This is the presumed
    /// leader, unless the leader failed recently or is unready.
    ///
    /// If the leader is unknown, `rotation` selects among the zone's nodes round-robin.
    pub(crate) fn first_candidate(
        &self,
        keyspace: &str,
        shard: Option<u32>,
        scope: &RoutingScope,
        rotation: usize,
    ) -> Option<&RouteNode> {
        let leader = match scope {
            RoutingScope::Local | RoutingScope::AnyZone | RoutingScope::AnyZoneIfSync => {
                self.leader(keyspace, shard)
            }
            RoutingScope::Zone(_) => None,
        };
        let leader = leader.and_then(|index| self.nodes.get(index));
        if let Some(leader) =
            leader.filter(|node| !node.link.is_suspect() && !node.link.is_unready())
        {
            return Some(leader);
        }
        let candidates = self.candidates(keyspace, shard, scope, rotation);
        let healthy = candidates.iter().find(|node| !node.link.is_suspect());
        healthy.or(candidates.first()).copied()
    }

    /// Returns all nodes in the zones that `scope` allows, in the order in which a request should
    /// try them.
    ///
    /// The shard's presumed leader comes first, then the other nodes of the client's zone, with the
    /// unready ones last. With [`RoutingScope::AnyZone`], the nodes of the keyspace's other zones follow,
    /// except those of a witness, which serves no keys.
    pub(crate) fn candidates(
        &self,
        keyspace: &str,
        shard: Option<u32>,
        scope: &RoutingScope,
        rotation: usize,
    ) -> Vec<&RouteNode> {
        if let RoutingScope::Zone(zone) = scope {
            return self
                .nodes
                .iter()
                .filter(|node| node.zone == *zone)
                .collect();
        }
        let (local_zone, leader) = (self.zone_for(keyspace), self.leader(keyspace, shard));
        let mut order: Vec<&RouteNode> = self
            .nodes
            .iter()
            .filter(|node| node.zone == local_zone)
            .collect();
        let offset = rotation.checked_rem(order.len()).unwrap_or(0);
        order.rotate_left(offset);
        if let Some(leader) = leader.and_then(|index| self.nodes.get(index)) {
            order.sort_by_key(|node| node.name != leader.name);
        }
        // The keys are cached, because a health check may change them during the sort.
        order.sort_by_cached_key(|node| node.link.is_unready());
        let is_sync_failover = *scope == RoutingScope::AnyZoneIfSync && self.spans_zones(keyspace);
        if *scope == RoutingScope::AnyZone || is_sync_failover {
            let zones = self
                .keyspaces
                .get(keyspace)
                .map_or(&[][..], |routes| &routes.zones);
            let stores = |node: &&RouteNode| {
                !node.is_witness && (zones.is_empty() || zones.contains(&node.zone))
            };
            order.extend(
                self.nodes
                    .iter()
                    .filter(|node| node.zone != local_zone)
                    .filter(stores),
            );
        }
        order
    }
}

/// Ranks the zone `to` for a client in `from`: by its region, and then by the round trip, if `topology` is from there.
/// The round trip is rounded, so that the clients of a zone agree on the nearest.
fn distance(topology: &TopologyResponse, from: &str, to: &str) -> (bool, u32) {
    const RESOLUTION_MS: u32 = 10;
    let find = |name: &str| topology.zones.iter().find(|zone| zone.name == name);
    let region = |name| {
        find(name)
            .map(|zone| &zone.region)
            .filter(|region| !region.is_empty())
    };

    let round_trip_ms = find(to)
        .and_then(|zone| zone.round_trip_ms)
        .filter(|_| topology.zone == from);
    (
        region(from).is_none() || region(from) != region(to),
        round_trip_ms.unwrap_or(u32::MAX) / RESOLUTION_MS,
    )
}

/// Returns whether a zone is a witness, which votes in Raft groups but serves no keys.
pub(crate) fn is_witness(topology: &TopologyResponse, zone: &str) -> bool {
    topology
        .zones
        .iter()
        .any(|known| known.witness && known.name == zone)
}

/// Returns the zone to use for a client that has not configured one: the zone of the node that sent
/// `topology`. If that is a witness zone, which serves no keys, returns the first zone that has
/// nodes and stores keys.
fn default_zone(topology: &TopologyResponse) -> &str {
    if !is_witness(topology, &topology.zone) {
        return &topology.zone;
    }
    let mut zones = topology.nodes.iter().map(|node| &node.zone);
    zones
        .find(|zone| !is_witness(topology, zone))
        .unwrap_or(&topology.zone)
}

fn unknown_zone(zone: &str, topology: &TopologyResponse) -> Error {
    let known: Vec<_> = topology
        .zones
        .iter()
        .map(|zone| zone.name.as_str())
        .collect();
    Error::new(
        ErrorKind::NotFound,
        reason::ZONE_NOT_FOUND,
        format!(
            "zone {zone:?} does not exist in this cluster: use one of {}",
            known.join(", ")
        ),
    )
}

#[cfg(test)]
mod tests {
    use crate::connection::node_address::TransportSettings;
    use meridian_proto::admin::v1::{Keyspace, LeaderHint, Node, Zone};

    use super::*;

    /// Returns a test topology as reported by node b1. Zone a has nodes a1 and a2, and zone b has
    /// b1 and b2. Nodes a2 and b2 each lead shard 0 in their zone.
    fn topology() -> TopologyResponse {
        let node = |id, name: &str| Node {
            id,
            name: name.to_owned(),
            zone: zone_of(name),
            addr: format!("127.0.0.1:{id}"),
            ..Node::default()
        };
        let leader = |name: &str| LeaderHint {
            keyspace: "default".to_owned(),
            zone: zone_of(name),
            node: name.to_owned(),
            ..LeaderHint::default()
        };
        TopologyResponse {
            zones: ["a", "b"]
                .map(|name| Zone {
                    name: name.to_owned(),
                    ..Zone::default()
                })
                .into(),
            nodes: vec![node(1, "a1"), node(2, "a2"), node(3, "b1"), node(4, "b2")],
            keyspaces: vec![Keyspace {
                name: "default".to_owned(),
                shards: 1,
                ..Keyspace::default()
            }],
            leaders: vec![leader("a2"), leader("b2")],
            zone: "b".to_owned(),
            node: "b1".to_owned(),
            ..TopologyResponse::default()
        }
    }

    fn zone_of(node: &str) -> String {
        node.chars().take(1).collect()
    }

    fn routes(zone: Option<&str>) -> Result<RoutingTable, Error> {
        RoutingTable::new(&topology(), zone, link_to)
    }

    fn link_to(address: &NodeAddress) -> Result<Arc<Link>, Error> {
        Link::new(address, &TransportSettings::default()).map(Arc::new)
    }

    fn names(order: Vec<&RouteNode>) -> Vec<&str> {
        order.into_iter().map(|node| node.name.as_str()).collect()
    }

    #[tokio::test]
    async fn local_leader_comes_first_and_other_zones_last() {
        let routes = routes(Some("a")).unwrap();
        let order = names(routes.candidates("default", Some(0), &RoutingScope::AnyZone, 0));
        assert_eq!(order, ["a2", "a1", "b1", "b2"]);
        let first = routes
            .first_candidate("default", Some(0), &RoutingScope::Local, 7)
            .unwrap();
        assert_eq!(first.name, "a2");
    }

    #[tokio::test]
    async fn local_zone_defaults_to_the_responding_nodes_zone() {
        let routes = routes(None).unwrap();
        assert_eq!(
            names(routes.candidates("default", None, &RoutingScope::Local, 1)),
            ["b2", "b1"]
        );
    }

    #[tokio::test]
    async fn single_zone_scope_excludes_other_zones() {
        let routes = routes(Some("a")).unwrap();
        assert_eq!(
            names(routes.candidates("default", Some(0), &RoutingScope::Local, 0)),
            ["a2", "a1"]
        );
        let zone = RoutingScope::Zone("b".to_owned());
        assert_eq!(
            names(routes.candidates("default", Some(0), &zone, 0)),
            ["b1", "b2"]
        );
    }

    #[tokio::test]
    async fn failed_leader_is_skipped_until_all_nodes_have_failed() {
        let routes = routes(Some("a")).unwrap();
        let first = || {
            routes
                .first_candidate("default", Some(0), &RoutingScope::Local, 0)
                .unwrap()
        };
        first().link.mark_suspect();
        assert_eq!(first().name, "a1");
        first().link.mark_suspect();
        assert_eq!(first().name, "a2");
    }

    #[tokio::test]
    async fn node_that_accepts_connections_but_hangs_stays_suspect_until_it_is_gone() {
        let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = NodeAddress::named("a1", &frozen.local_addr().unwrap().to_string());
        let link = link_to(&address).unwrap();
        link.mark_suspect();
        link.end_suspect_time();
        tokio::task::yield_now().await;
        assert!(link.is_suspect());
        drop(frozen);
        while link.is_suspect() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn recorded_leader_is_tried_first_and_remote_leader_is_ignored() {
        let routes = routes(Some("a")).unwrap();
        let first = || {
            routes
                .first_candidate("default", Some(0), &RoutingScope::Local, 0)
                .unwrap()
        };
        routes.record_leader("default", Some(0), "a1");
        assert_eq!(first().name, "a1");
        routes.record_leader("default", Some(0), "b1");
        routes.record_leader("default", Some(9), "a2");
        routes.record_leader("elsewhere", Some(0), "a2");
        assert_eq!(first().name, "a1");
    }

    #[tokio::test]
    async fn only_sync_keyspace_spans_zones() {
        let mut topology = topology();
        topology.keyspaces.push(Keyspace {
            name: "ledger".to_owned(),
            mode: "sync".to_owned(),
            shards: 1,
            ..Keyspace::default()
        });
        let routes = RoutingTable::new(&topology, None, link_to).unwrap();
        assert!(routes.spans_zones("ledger"));
        assert!(!routes.spans_zones("default") && !routes.spans_zones("elsewhere"));
    }

    /// Returns a topology from zone a, whose keyspace `eu` is stored only in the zones b and c.
    fn topology_with_round_trips(to_b_ms: u32, to_c_ms: u32) -> TopologyResponse {
        let mut topology = topology();
        topology.zone = "a".to_owned();
        topology.zones[1].round_trip_ms = Some(to_b_ms);
        topology.zones.push(Zone {
            name: "c".to_owned(),
            round_trip_ms: Some(to_c_ms),
            ..Zone::default()
        });
        topology.nodes.push(Node {
            id: 5,
            name: "c1".to_owned(),
            zone: "c".to_owned(),
            addr: "127.0.0.1:5".to_owned(),
            ..Node::default()
        });
        let policy = meridian_proto::admin::v1::Policy {
            zones: vec!["b".to_owned(), "c".to_owned()],
            ..Default::default()
        };
        topology.keyspaces.push(Keyspace {
            name: "eu".to_owned(),
            policy: Some(policy),
            ..Keyspace::default()
        });
        topology
    }

    #[tokio::test]
    async fn keyspace_is_routed_only_to_its_own_zones_and_stays_with_the_nearest() {
        let (first, later) = (
            topology_with_round_trips(90, 30),
            topology_with_round_trips(30, 90),
        );
        let mut routes = RoutingTable::new(&first, None, link_to).unwrap();
        routes.route_to_nearest_zones(&first, None);
        assert_eq!(
            names(routes.candidates("eu", None, &RoutingScope::AnyZone, 0)),
            ["c1", "b1", "b2"]
        );
        assert_eq!(routes.zone_for("default"), "a");

        let mut refreshed = RoutingTable::new(&later, None, link_to).unwrap();
        refreshed.route_to_nearest_zones(&later, Some(&routes));
        assert_eq!(refreshed.zone_for("eu"), "c");
    }

    #[tokio::test]
    async fn unknown_zone_error_lists_the_existing_zones() {
        let error = routes(Some("c")).err().unwrap();
        assert_eq!(error.reason(), "ZONE_NOT_FOUND");
        assert!(error.message().contains("a, b"));
    }
}
