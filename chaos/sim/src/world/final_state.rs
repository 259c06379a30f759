//! Reads the final state of a run directly from the storage engines, bypassing the nodes' request
//! handling.
//!
//! `liveness` decides when the cluster has converged, and `checkers` validates the state.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_core::api::key_count::{CountKind, KeyCount};
use meridian_core::api::request::{Query, ReadResult, ScanFilter};
use meridian_core::catalog::Sharding;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::ids::ShardId;
use meridian_core::reads;

use crate::checkers::{FinalClusterState, RecoveredWrites, ReplicaState, check_own_key};
use crate::cluster::Cluster;
use crate::cluster::keyspace::{next_page, scan_query};
use crate::history::{Operation, OperationHistory, OperationOutcome};
use crate::node::zone_id;
use crate::violation::{CheckerResult, Violation};

/// Checks the history against the state of all replicas.
pub(super) fn check(cluster: &Cluster) -> CheckerResult {
    let reader = FinalStateReader { cluster };
    cluster
        .observer
        .check_run(&reader.history_to_check(), &reader.final_state()?)
}

struct FinalStateReader<'a> {
    cluster: &'a Cluster,
}

impl FinalStateReader<'_> {
    /// Reads the state of every replica directly from its storage engine.
    fn final_state(&self) -> Result<FinalClusterState, Box<Violation>> {
        let mut state = FinalClusterState {
            replicas: Vec::new(),
            at_ns: self.cluster.now(),
            lineage: self.cluster.observer.lineage().clone(),
            cuts: self.cluster.observer.cuts(),
            used_lww: self.cluster.observer.has_used_lww,
            recovered: None,
            retired: self
                .cluster
                .scenario
                .retirement
                .map(|retirement| zone_id(retirement.zone)),
        };
        let zones = self.cluster.keyspace().zones();
        let is_replica = |node: &usize| {
            let zone = self.cluster.scenario.topology.zone_of(*node);
            zones.contains(&zone)
                && !self.cluster.keyspace().is_mirror_zone(zone)
                && self.cluster.nodes.is_member(*node)
        };
        for node in (0..self.cluster.nodes.len()).filter(is_replica) {
            state.replicas.push(self.replica_state(node)?);
        }
        if let Some(node) = (0..self.cluster.nodes.len()).find(is_replica) {
            state.recovered = Some(self.recovered_writes(node)?);
        }
        Ok(state)
    }

    /// Returns the writes that `node` lists as recovered after a forced failover: those that the
    /// old home zone had not yet replicated to the promoted mirror.
    fn recovered_writes(&self, node: usize) -> Result<RecoveredWrites, Box<Violation>> {
        let mut recovered = RecoveredWrites::new();
        for shard in (0..self.cluster.keyspace().shards()).map(ShardId) {
            let mut from = Some(Bytes::new());
            while let Some(first) = from.take() {
                let query = Query::RecoveredWrites { shard, from: first };
                if let ReadResult::RecoveredWrites { rows, next, .. } =
                    self.query_engine(node, &query)?
                {
                    recovered.extend(rows.into_iter().map(|row| (row.key, row.writes)));
                    from = next;
                }
            }
        }
        Ok(recovered)
    }

    fn replica_state(&self, node: usize) -> Result<ReplicaState, Box<Violation>> {
        let zone = self.cluster.scenario.topology.zone_of(node);
        let mut state = ReplicaState {
            node,
            zone,
            ..ReplicaState::default()
        };
        let written = self
            .cluster
            .history
            .operations
            .iter()
            .filter_map(Operation::key);
        for key in written {
            if !state.sets.contains_key(key)
                && let ReadResult::Key(set) =
                    self.query_engine(node, &Query::Get { key: key.clone() })?
            {
                state.sets.insert(key.clone(), set);
            }
        }
        for shard in (0..self.cluster.keyspace().shards()).map(ShardId) {
            if let ReadResult::Digest(digest) = self.query_engine(node, &Query::Digest { shard })? {
                self.check_key_count(node, shard, digest.keys)?;
                state.digests.push(digest);
            }
            let scanned_before = state.scanned.len();
            self.scan_shard(node, shard, &mut state)?;
            self.check_descending_scan(node, shard, state.scanned.iter().skip(scanned_before))?;
        }
        state.scanned.sort();
        Ok(state)
    }

    /// Checks that a shard's incrementally maintained key count equals the number of keys `found`
    /// by reading the entire shard.
    fn check_key_count(&self, node: usize, shard: ShardId, found: u64) -> CheckerResult {
        let kind = CountKind::Keys(ConflictPolicy::Siblings);
        let counted = self.query_engine(node, &Query::Count { shard, kind })?;
        if counted == ReadResult::Count(KeyCount::Complete(found)) {
            return Ok(());
        }
        let message = format!(
            "n{}: {shard:?} has {found} keys, but a count query returned {counted:?}",
            node + 1
        );
        Err(Violation::new("read", self.cluster.now(), message))
    }

    fn scan_shard(&self, node: usize, shard: ShardId, state: &mut ReplicaState) -> CheckerResult {
        let mut from = Bytes::new();
        loop {
            let query = scan_query(shard, from);
            let ReadResult::Page { keys, more } = self.query_engine(node, &query)? else {
                return Ok(());
            };
            for (key, _) in &keys {
                check_own_key(
                    self.cluster.now(),
                    key,
                    shard,
                    self.cluster.keyspace().shards(),
                )?;
            }
            let next = next_page(&keys, more);
            record_page(keys, state);
            let Some(next) = next else {
                return Ok(());
            };
            from = next;
        }
    }

    /// Checks that a descending scan in small pages returns the keys of the `ascending` one, in reverse.
    fn check_descending_scan<'a>(
        &self,
        node: usize,
        shard: ShardId,
        ascending: impl DoubleEndedIterator<Item = &'a Bytes>,
    ) -> CheckerResult {
        let mut found: Vec<Bytes> = Vec::new();
        loop {
            let query = Query::Scan {
                shard,
                from: Bytes::new(),
                to: found.last().cloned(),
                limit: 3,
                filter: ScanFilter::LiveDescending,
                keys_only: false,
            };
            let ReadResult::Page { keys, more } = self.query_engine(node, &query)? else {
                break;
            };
            found.extend(keys.into_iter().map(|(key, _)| key));
            if !more || !found.is_sorted_by(|earlier, later| earlier > later) {
                break;
            }
        }

        if ascending.rev().eq(&found) {
            return Ok(());
        }
        let message = format!(
            "n{}: a descending scan of {shard:?} returned {found:?}, unlike an ascending one",
            node + 1
        );
        Err(Violation::new("read", self.cluster.now(), message))
    }

    fn query_engine(&self, node: usize, query: &Query) -> Result<ReadResult, Box<Violation>> {
        let failed = |error: String| {
            Violation::new(
                "read",
                self.cluster.now(),
                format!("n{}: {query:?}: {error}", node + 1),
            )
        };
        let shard = query.shard(|key| self.cluster.keys.shard_of(key));
        let machine = self
            .cluster
            .nodes
            .get(self.cluster.keyspace().replica_node(node, shard))
            .ok_or_else(|| failed("no such node".to_string()))?;
        reads::serve(
            machine.disk.engine().as_ref(),
            self.cluster.observer.lineage().serving(),
            Sharding::by_key(self.cluster.keyspace().shards()),
            query,
        )
        .map_err(|error| failed(error.to_string()))
    }

    /// Returns the operation history for the checkers, adjusted so that nothing is guaranteed to
    /// the clients of a permanently lost zone.
    ///
    /// Two kinds of operation by that zone's clients get an unknown outcome: acknowledged writes,
    /// and operations that had not returned before the loss. The latter are served by other zones,
    /// which may be missing the lost zone's data.
    fn history_to_check(&self) -> Cow<'_, OperationHistory> {
        let Some(plan) = self.cluster.scenario.retirement else {
            return Cow::Borrowed(&self.cluster.history);
        };
        let mut history = self.cluster.history.clone();
        let operations = history.operations.iter_mut();
        let is_lost = |op: &&mut Operation| {
            let is_after_loss = op.return_ns.is_none_or(|at| at >= plan.at_ns);
            op.zone == plan.zone && (is_after_loss || op.receipt().is_some())
        };
        let lost = operations.filter(is_lost);
        for operation in lost {
            operation.outcome = OperationOutcome::Info;
        }
        Cow::Owned(history)
    }
}

fn record_page(keys: Vec<(Bytes, meridian_causal::SiblingSet)>, state: &mut ReplicaState) {
    for (key, set) in keys {
        state.scanned.push(key.clone());
        state.sets.entry(key).or_insert(set);
    }
}
