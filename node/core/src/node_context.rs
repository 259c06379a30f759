//! The context that all components of a core share: configuration, storage engine, catalog and
//! current time. It also maps keys and shards to groups. It is read-only while a request is served.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_storage::Engine;

use crate::api::link_delays::LinkDelays;
use crate::api::message_relay::PeerRoutes;
use crate::api::node_condition::{NodeCondition, UnhealthyNodes};
use crate::api::request::{Query, Read, Request};
use crate::api::write::ProposalWaiter;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::users::Users;
use crate::catalog::{Catalog, GroupRecord, Mode, Sharding};
use crate::config::CoreConfig;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId, ShardId};
use crate::limits::{REQUEST_ROUND_TRIPS, ROUND_TRIP_MS_MAX};
use crate::marks::Mark;
use crate::pulses::PulseTable;
use crate::time::Now;
use crate::time::cluster_clock::DriverClockState;
use crate::time::op_id_clock::OpIdClockReading;

/// A core's information about its node and its cluster. Other modules add the queries that they
/// need in their own `impl` blocks.
pub(crate) struct NodeContext {
    pub(crate) config: CoreConfig,
    pub(crate) engine: Arc<dyn Engine>,
    /// A random number drawn at each start. It distinguishes this core's proposals from those made
    /// before a restart.
    pub(crate) boot_id: u64,
    pub(crate) catalog: Arc<Catalog>,
    /// The users and roles with which the server authorizes requests. Set on core 0 only.
    pub(crate) users: Arc<Users>,
    /// The routes to the peers that this node cannot reach directly.
    pub(crate) routes: Arc<PeerRoutes>,
    pub(crate) link_delays: LinkDelays,
    pub(crate) pulses: PulseTable,
    /// The sizes of the keyspaces that have a quota, by lineage, as the driver last measured them.
    pub(crate) keyspace_bytes: Arc<BTreeMap<KeyspaceId, u64>>,
    /// The nodes, including this one, that have reported a shortage of disk space.
    pub(crate) disk_conditions: UnhealthyNodes,
    /// For nodes that are reached through a relay, whether their last relayed message reported a
    /// shortage. It overrides `disk_conditions`, which only a direct link updates.
    pub(crate) relayed_shortages: BTreeMap<NodeId, bool>,
    /// The current time, as passed by the driver (the server or the simulator) with its latest call
    /// into the core.
    pub(crate) now: Now,
    pub(crate) clock_state: DriverClockState,
    /// The last storage error that [`NodeContext::ok_or_report`] received during the current call
    /// into the core.
    pub(crate) read_error: Cell<Option<Error>>,
}

impl NodeContext {
    /// Replaces this core's copy of the catalog, and enables the storage formats that the cluster's
    /// feature level allows.
    pub(crate) fn set_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.level >= FeatureLevel::FLOOR {
            self.engine.enable_value_log();
            self.engine.enable_journal();
        }
        self.catalog = catalog;
    }

    /// Returns whether this node has a catalog, and its level is below the floor. See `membership::floor`.
    pub(crate) fn is_below_floor(&self) -> bool {
        self.catalog.level < FeatureLevel::FLOOR && self.catalog.revision > 0
    }

    /// Returns the result of a read whose caller can continue without it. A storage error yields
    /// `None`, and is reported to the server's log when the current call into the core ends.
    pub(crate) fn ok_or_report<T>(&self, read: Result<T, Error>) -> Option<T> {
        match read {
            Ok(value) => Some(value),
            Err(error) => {
                // A failed store ends the process, so later damage must not replace that error.
                let earlier = self.read_error.take();
                let fatal = earlier.filter(|earlier| *earlier == Error::Poisoned);
                self.read_error.set(fatal.or(Some(error)));
                None
            }
        }
    }

    /// Returns whether no message currently reaches `node`, directly or through a relay.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.routes.down.contains(&node)
    }

    /// Returns whether this node's zone has other nodes, and no message reaches any of them.
    pub(crate) fn is_cut_off_from_zone(&self) -> bool {
        let nodes = self.catalog.joined_nodes(self.zone());
        let mut others = nodes.filter(|node| *node != self.config.node).peekable();
        others.peek().is_some() && others.all(|node| self.is_down(node))
    }

    /// Records whether the condition that `node` has reported is a shortage of disk space.
    pub(crate) fn record_disk_condition(&mut self, node: NodeId, condition: NodeCondition) {
        if condition.is_short_of_space() {
            self.disk_conditions.insert(node, condition);
        } else {
            self.disk_conditions.remove(&node);
        }
    }

    /// Records whether a relayed message of `node` has reported a shortage of disk space. A message
    /// that arrives after the direct link has recovered may be outdated, and is ignored.
    pub(crate) fn record_relayed_shortage(&mut self, node: NodeId, is_short: bool) {
        if self.routes.relays.contains_key(&node) {
            Mark::RelayedShortage.reach_if(is_short);
            self.relayed_shortages.insert(node, is_short);
        }
    }

    /// Replaces the routes. Nodes that no longer have a relay report their condition directly.
    pub(crate) fn replace_routes(&mut self, routes: Arc<PeerRoutes>) {
        self.relayed_shortages
            .retain(|node, _| routes.relays.contains_key(node));
        self.routes = routes;
    }

    /// Returns the nodes to which planned operations must not copy data. A node that is down
    /// receives nothing, so its last report must not hold up the others.
    pub(crate) fn nodes_short_of_space(&self) -> BTreeSet<NodeId> {
        let reported = self
            .disk_conditions
            .keys()
            .chain(self.relayed_shortages.keys());
        let nodes = reported
            .copied()
            .filter(|node| self.relayed_shortages.get(node) != Some(&false));
        nodes.filter(|node| !self.is_down(*node)).collect()
    }

    /// Returns whether planned operations must not copy data to this node.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.disk_conditions.contains_key(&self.config.node)
    }

    /// Returns whether this node's disk is completely full.
    ///
    /// Messages that would have to be stored are then dropped, as a link could drop them, and their
    /// senders retry. This lets the core keep serving reads, which it could not do while blocked on
    /// the engine waiting for free space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_conditions.get(&self.config.node) == Some(&NodeCondition::DiskFull)
    }

    /// Returns whether the disk has room for a Raft snapshot of the group. The control group may use the
    /// engine's reserve.
    pub(crate) fn can_store_snapshot(&self, id: GroupId) -> bool {
        !self.is_disk_full() || id == GroupId::CONTROL
    }

    /// Returns whether an alter or a restore must stop filling the group for lack of disk space.
    pub(crate) fn is_filling_paused(&self, id: GroupId) -> bool {
        let is_paused = self
            .catalog
            .is_filling_paused(id, &self.nodes_short_of_space());
        Mark::CopyPaused.reach_if(is_paused);
        is_paused
    }

    /// Returns whether this node must stop fetching a Raft snapshot of the group for lack of disk
    /// space.
    pub(crate) fn is_snapshot_paused(&self, id: GroupId) -> bool {
        self.is_short_of_space()
            && (self.catalog.is_planned_move(id, &self.routes.down)
                || self.catalog.is_being_filled(id.keyspace))
    }

    /// Returns the time against which the timeouts of bulk transfers are checked. It stands still
    /// while a bulk message stays queued on a slow link.
    pub(crate) fn transfer_time(&self) -> Now {
        self.now.earlier_by_ms(self.link_delays.longest_ms())
    }

    /// Returns the longest round trip from this node to the zones of `keyspace`, by which timeouts are
    /// extended. The control group's keyspace has all zones.
    pub(crate) fn round_trip_ms(&self, keyspace: KeyspaceId) -> u64 {
        let policy = self
            .catalog
            .keyspaces
            .get(&keyspace)
            .map(|found| &found.policy);
        let direct_ms = self.link_delays.round_trip_ms(|zone| {
            policy.is_none_or(|policy| policy.zones.contains(&zone) || policy.witness == Some(zone))
        });

        let links = if self.routes.uses_third_zone { 2 } else { 1 };
        direct_ms.saturating_mul(links).min(2 * ROUND_TRIP_MS_MAX)
    }

    /// Returns the longest round trip to the replicas of `group`, which is 0 within a zone.
    pub(crate) fn group_round_trip_ms(&self, group: GroupId) -> u64 {
        if group.zone == ZoneId::GLOBAL {
            self.round_trip_ms(group.keyspace)
        } else {
            0
        }
    }

    /// Returns the timeout of a request to `group`: `min_ms`, or more if its replicas are far away.
    pub(crate) fn request_timeout_ms(&self, group: GroupId, min_ms: u64) -> u64 {
        min_ms.max(REQUEST_ROUND_TRIPS * self.group_round_trip_ms(group))
    }

    pub(crate) fn zone(&self) -> ZoneId {
        let seed = self
            .config
            .seed
            .nodes
            .iter()
            .find(|node| node.id == self.config.node);
        seed.map_or(ZoneId(0), |node| node.zone)
    }

    /// Returns the catalog's record of `group`, unless the group was removed or replaced.
    pub(crate) fn group_record(&self, group: GroupId) -> Option<&GroupRecord> {
        let record = self
            .catalog
            .group_of(group.keyspace, group.shard, group.zone)?;
        (record.id == group).then_some(record)
    }

    pub(crate) fn group_for_key(&self, keyspace: KeyspaceId, key: &[u8]) -> Result<GroupId, Error> {
        if self.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }
        let record = self
            .catalog
            .keyspaces
            .get(&keyspace)
            .ok_or(Error::KeyspaceNotFound)?;
        self.group_for_shard(keyspace, self.catalog.sharding(record).shard_of(key))
    }

    pub(crate) fn group_for_read(&self, read: &Read) -> Result<GroupId, Error> {
        let sharding = self.sharding(read.keyspace);
        let shard = read.query.shard(|key| sharding.shard_of(key));
        self.group_for_shard(read.keyspace, shard)
    }

    pub(crate) fn group_for_shard(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Result<GroupId, Error> {
        if self.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }
        let record = self
            .catalog
            .keyspaces
            .get(&keyspace)
            .ok_or(Error::KeyspaceNotFound)?;
        let skips_fencing =
            self.config.injected_bugs.deposed_home_serves.is_on() && record.is_deposed();
        if record.moved && !skips_fencing {
            return Err(Error::KeyspaceMoving);
        }
        self.group_even_if_moved(keyspace, shard)
    }

    /// Returns the group that serves a shard in this zone, even if a successor has replaced its
    /// keyspace, which then no longer serves clients. Transactions that were prepared there must
    /// still be resolved, or a former home zone could never report its last write after a failover.
    pub(crate) fn group_even_if_moved(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Result<GroupId, Error> {
        let record = self.catalog.serving_group(keyspace, shard, self.zone());
        record
            .map(|record| record.id)
            .ok_or_else(|| self.catalog.not_served_error(keyspace, shard, self.zone()))
    }

    /// Returns the number of shards of a keyspace, or 1 if the keyspace is unknown.
    pub(crate) fn shard_count(&self, keyspace: KeyspaceId) -> u16 {
        let record = self.catalog.keyspaces.get(&keyspace);
        record.map_or(1, |keyspace| keyspace.shards)
    }

    /// Returns how a keyspace assigns keys to shards. An unknown keyspace counts as having one shard.
    pub(crate) fn sharding(&self, keyspace: KeyspaceId) -> Sharding {
        self.catalog
            .sharding_of(keyspace)
            .unwrap_or(Sharding::by_key(1))
    }

    pub(crate) const fn proposal_waiter(&self, ticket: RequestId) -> ProposalWaiter {
        ProposalWaiter {
            node: self.config.node,
            boot: self.boot_id,
            ticket,
        }
    }

    /// Returns whether this core would receive `request` if it were sent to `node`. On this node,
    /// that holds for internal requests and reads of changes in this core's shards, and for all other requests.
    pub(crate) fn is_for_this_core(&self, node: NodeId, request: &Request) -> bool {
        let shard = if let Request::Internal(inner) = request {
            Some(inner.target_shard().1)
        } else if let Some(Query::Changes(query)) = request.as_read().map(|read| &read.query) {
            Some(query.group.shard)
        } else {
            None
        };
        node == self.config.node && shard.is_none_or(|shard| self.is_own_shard(shard))
    }

    pub(crate) fn is_own_shard(&self, shard: ShardId) -> bool {
        u32::from(shard.0).checked_rem(self.config.core_count) == Some(self.config.core_index)
    }

    /// Returns the group that serves a shard in this zone.
    pub(crate) fn serving_group(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<GroupId> {
        self.catalog
            .serving_group(keyspace, shard, self.zone())
            .map(|record| record.id)
    }

    /// Returns whether this node serves clients from a mirror of the keyspace.
    pub(crate) fn has_mirror_of(&self, keyspace: KeyspaceId) -> bool {
        let record = self.catalog.keyspaces.get(&keyspace);
        record.is_some_and(|record| {
            record.policy.mode == Mode::Snapshot && record.policy.home != Some(self.zone())
        })
    }

    /// Returns whether this node must keep its data of a keyspace that has been replaced.
    pub(crate) fn is_retained(&self, keyspace: KeyspaceId) -> bool {
        self.catalog
            .copies
            .retained
            .contains_key(&(keyspace, self.zone()))
            && !self.config.injected_bugs.erase_retained_copies.is_on()
    }

    /// Returns the home zone's group that a mirrored shard is copied from.
    pub(crate) fn home_group(&self, keyspace: KeyspaceId, shard: ShardId) -> GroupId {
        self.serving_group(keyspace, shard)
            .unwrap_or(GroupId::CONTROL)
    }

    /// Returns the wall clock time if a majority of nodes agrees on it.
    pub(crate) fn agreed_time_ms(&self) -> Option<u64> {
        self.clock_state.is_certain().then_some(self.now.wall_ms)
    }

    /// Returns the largest op id timestamp that this core's shards have applied, or below which
    /// they no longer remember op ids. The driver must read it after startup and after each turn.
    pub(crate) const fn max_op_id_stamp_ms(&self) -> u64 {
        self.clock_state.stamp_ms
    }

    /// Returns the current time, together with this core's best estimate of the timestamp that new
    /// op ids get.
    pub(crate) fn op_id_time(&self) -> OpIdClockReading {
        let latest_ms = self.clock_state.issued_ms.max(self.clock_state.stamp_ms);
        OpIdClockReading {
            now: self.now,
            stamp_ms: latest_ms.max(self.now.wall_ms),
            is_certain: self.clock_state.is_certain(),
        }
    }
}
