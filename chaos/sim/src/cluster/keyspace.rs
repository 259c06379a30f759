//! Queries about the keyspace that the workloads use, which alters, splits and promotions replace.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::api::request::{Query, ReadResult, ScanFilter};
use meridian_core::catalog::{Catalog, Mode, Policy, Sharding};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::reads;
use meridian_core::store::keys::{ShardMetaKey, ShardPrefix};

use super::nodes::Nodes;
use crate::keyspace_history::KeyspaceLineage;
use crate::node::{node_index, zone_id};
use crate::scenario::Scenario;

/// The name of the keyspace that a run uses.
pub(crate) const KEYSPACE_NAME: &str = "default";

/// The current state of that keyspace.
pub(crate) struct KeyspaceView<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) nodes: &'a Nodes,
    pub(crate) lineage: &'a KeyspaceLineage,
    pub(crate) latest_catalog: &'a Arc<Catalog>,
}

impl KeyspaceView<'_> {
    /// Returns the shard count of the keyspace that has the name in the newest catalog.
    pub(crate) fn shards(&self) -> u16 {
        self.shards_of(self.lineage.serving())
    }

    /// Returns the shard count of one keyspace of the lineage.
    pub(crate) fn shards_of(&self, keyspace: KeyspaceId) -> u16 {
        self.lineage
            .shards(keyspace)
            .unwrap_or(self.scenario.shards)
    }

    /// Returns the keyspace's replication policy according to the first node of `zone`, or the
    /// scenario's initial policy if that node does not know the keyspace.
    pub(crate) fn policy_in(&self, zone: usize) -> Policy {
        let node = self.nodes.first_in(zone);
        let catalog = self.nodes.catalog_of(node);
        let found = catalog
            .as_ref()
            .and_then(|entry| entry.keyspace_named(KEYSPACE_NAME));
        found.map_or_else(
            || self.scenario.policy.clone(),
            |keyspace| keyspace.policy.clone(),
        )
    }

    /// Returns whether the clients of `zone` are served from a mirror.
    pub(crate) fn is_mirror_zone(&self, zone: usize) -> bool {
        let policy = self.policy_in(zone);
        policy.mode == Mode::Snapshot && policy.home != Some(zone_id(zone))
    }

    /// Returns the zero-based indexes of the zones that store the keyspace.
    pub(crate) fn zones(&self) -> Vec<usize> {
        let policy = self.lineage.serving_policy();
        let all = 0..usize::from(self.scenario.data_topology().zones);
        let holds =
            |zone: &usize| policy.zones.is_empty() || policy.zones.contains(&zone_id(*zone));
        all.filter(holds).collect()
    }

    /// Reads all live keys from the disks of one zone, with the losers of conflicts.
    pub(crate) fn stored_keys(&self) -> Result<BTreeMap<Bytes, SiblingSet>, String> {
        let mut zones = self
            .zones()
            .into_iter()
            .filter(|zone| !self.is_mirror_zone(*zone));
        let node = zones
            .find_map(|zone| self.nodes.in_zone(zone).first().copied())
            .unwrap_or(0);

        let mut stored = BTreeMap::new();
        for shard in (0..self.shards()).map(ShardId) {
            let machine = self.nodes.get(self.replica_node(node, shard));
            let mut next = Some(Bytes::new());
            while let Some((from, machine)) = next.take().zip(machine) {
                let (engine, sharding) = (
                    machine.disk.engine().as_ref(),
                    Sharding::by_key(self.shards()),
                );
                let page = reads::serve(
                    engine,
                    self.lineage.serving(),
                    sharding,
                    &scan_query(shard, from),
                );
                if let ReadResult::Page { keys, more } =
                    page.map_err(|error| format!("{shard:?} is unreadable: {error}"))?
                {
                    next = next_page(&keys, more);
                    stored.extend(keys);
                }
            }
        }
        Ok(stored)
    }

    /// Returns the index of the last applied entry for each shard on each node.
    pub(crate) fn applied_indexes(&self) -> Vec<Option<u64>> {
        let keyspace = self.lineage.serving();
        let prefixes = (0..self.shards()).map(|shard| ShardPrefix {
            keyspace,
            shard: ShardId(shard),
        });
        let read_indexes = |prefix| {
            self.nodes.iter().map(move |machine| {
                let meta = ShardMetaKey::load_latest(machine.disk.engine().as_ref(), prefix);
                Some(meta.ok()??.applied)
            })
        };
        prefixes.flat_map(read_indexes).collect()
    }

    /// Returns the index of the keyspace's home zone, which accepts the writes of a `snapshot`
    /// keyspace.
    pub(crate) fn home_zone(&self) -> Option<usize> {
        let home = self.lineage.serving_policy().home?;
        self.zones().into_iter().find(|zone| zone_id(*zone) == home)
    }

    /// Returns the node from which to read the copy of `shard` in the zone of `node`.
    ///
    /// In a fixed zone of up to three nodes, every node has a replica of an `async` or `snapshot`
    /// shard. Otherwise the cluster metadata determines the node, because replicas can move: those
    /// of a `sync` keyspace in any run, such as away from a slow disk.
    pub(crate) fn replica_node(&self, node: usize, shard: ShardId) -> usize {
        let can_move = self.scenario.changes_members
            || self.scenario.has_wan_faults
            || self.scenario.topology.nodes_per_zone > 3
            || self.lineage.serving_policy().mode == Mode::Sync;
        if can_move {
            self.replica_node_in_catalog(node, shard).unwrap_or(node)
        } else {
            node
        }
    }

    /// Returns `node` if it stores `shard` according to the newest cluster metadata, or else
    /// another node of its zone that does.
    fn replica_node_in_catalog(&self, node: usize, shard: ShardId) -> Option<usize> {
        let topology = self.scenario.topology;
        let zone = topology.zone_of(node);
        let serving = self.lineage.serving();
        // The newest catalog is tracked only in runs with membership changes.
        let catalog = if self.scenario.changes_members {
            Arc::clone(self.latest_catalog)
        } else {
            self.nodes.catalog_of(node)?
        };
        let group = catalog.serving_group(serving, shard, zone_id(zone))?;
        let holders = group.voters.iter().map(|voter| node_index(voter.node()));
        let in_zone: Vec<usize> = holders
            .filter(|holder| topology.zone_of(*holder) == zone)
            .collect();
        let own = in_zone.iter().find(|holder| **holder == node);
        own.or(in_zone.first()).copied()
    }
}

/// Returns the query for a page of the live keys of `shard`.
pub(crate) const fn scan_query(shard: ShardId, from: Bytes) -> Query {
    Query::Scan {
        shard,
        from,
        to: None,
        limit: 100,
        filter: ScanFilter::Live,
        keys_only: false,
    }
}

/// Returns the key at which the page after `keys` starts.
pub(crate) fn next_page(keys: &[(Bytes, SiblingSet)], has_more: bool) -> Option<Bytes> {
    let (last, _) = keys.last().filter(|_| has_more)?;
    Some([last.as_ref(), &[0]].concat().into())
}
