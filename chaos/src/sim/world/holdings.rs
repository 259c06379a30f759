//! Reads the final state of a run directly from the storage engines, bypassing the cores.
//!
//! `liveness` decides when the cluster has converged, and `checkers` validates the state.

use bytes::Bytes;
use meridian_core::api::count::{Count, Counted};
use meridian_core::api::request::{Answer, Filter, Query};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::ids::ShardId;
use meridian_core::reads;

use super::World;
use crate::checkers::{FinalState, Listed, ReplicaState};
use crate::sim::history::Operation;
use crate::sim::node::zone_id;
use crate::sim::violation::{Checked, Violation};

impl World {
    /// Reads the state of every replica directly from its storage engine.
    pub(super) fn final_state(&self) -> Result<FinalState, Box<Violation>> {
        let mut state = FinalState {
            replicas: Vec::new(),
            at_ns: self.queue.now(),
            lineage: self.observer.lineage().clone(),
            cuts: self.observer.cuts(),
            showed_newest: self.counting.showed_newest(),
            listed: None,
            retired: self.scenario.retires.map(|one| zone_id(one.zone)),
        };
        let zones = self.zones();
        let homes = |node: &usize| {
            let zone = self.scenario.topology.zone_of(*node);
            zones.contains(&zone) && !self.mirrors(zone) && self.is_there(*node)
        };
        for node in (0..self.nodes.len()).filter(homes) {
            state.replicas.push(self.replica_state(node)?);
        }
        if let Some(node) = (0..self.nodes.len()).find(homes) {
            state.listed = Some(self.listed(node)?);
        }
        Ok(state)
    }

    /// Returns the writes that `node` lists as recovered from a deposed home zone.
    fn listed(&self, node: usize) -> Result<Listed, Box<Violation>> {
        let mut listed = Listed::new();
        for shard in (0..self.scenario.shards).map(ShardId) {
            let mut from = Some(Bytes::new());
            while let Some(first) = from.take() {
                let query = Query::Returned { shard, from: first };
                if let Answer::Returned { rows, next, .. } = self.read(node, &query)? {
                    listed.extend(rows.into_iter().map(|row| (row.key, row.writes)));
                    from = next;
                }
            }
        }
        Ok(listed)
    }

    fn replica_state(&self, node: usize) -> Result<ReplicaState, Box<Violation>> {
        let zone = self.scenario.topology.zone_of(node);
        let mut state = ReplicaState {
            node,
            zone,
            ..ReplicaState::default()
        };
        let written = self.history.operations.iter().filter_map(Operation::key);
        for key in written {
            if !state.sets.contains_key(key)
                && let Answer::Key(set) = self.read(node, &Query::Get { key: key.clone() })?
            {
                state.sets.insert(key.clone(), set);
            }
        }
        for shard in (0..self.scenario.shards).map(ShardId) {
            if let Answer::Digest(digest) = self.read(node, &Query::Digest { shard })? {
                self.check_count(node, shard, digest.keys)?;
                state.digests.push(digest);
            }
            self.scan(node, shard, &mut state)?;
        }
        state.scanned.sort();
        Ok(state)
    }

    /// Checks that the key count that a shard has maintained through all faults equals the number
    /// of keys `found` by reading the entire shard.
    fn check_count(&self, node: usize, shard: ShardId, found: u64) -> Checked {
        let of = Counted::Keys(Conflicts::Siblings);
        let counted = self.read(node, &Query::Count { shard, of })?;
        if counted == Answer::Count(Count::All(found)) {
            return Ok(());
        }
        let what = format!(
            "n{}: {shard:?} has {found} keys, but a count query returned {counted:?}",
            node + 1
        );
        Err(Violation::new("read", self.queue.now(), what))
    }

    fn scan(&self, node: usize, shard: ShardId, state: &mut ReplicaState) -> Checked {
        let mut from = Bytes::new();
        loop {
            let query = Query::Scan {
                shard,
                from,
                to: None,
                limit: 100,
                filter: Filter::Live,
                keys_only: false,
            };
            let Answer::Page { keys, more } = self.read(node, &query)? else {
                return Ok(());
            };
            let Some((last, _)) = keys.last().filter(|_| more) else {
                take_page(keys, state);
                return Ok(());
            };
            from = [last.as_ref(), &[0]].concat().into();
            take_page(keys, state);
        }
    }

    fn read(&self, node: usize, query: &Query) -> Result<Answer, Box<Violation>> {
        let failed = |error: String| {
            Violation::new(
                "read",
                self.queue.now(),
                format!("n{}: {query:?}: {error}", node + 1),
            )
        };
        let shard = query.shard(|key| self.keys.shard_of(key));
        let machine = self
            .nodes
            .get(self.holder(node, shard))
            .ok_or_else(|| failed("no such node".to_string()))?;
        reads::serve(
            machine.disk.engine().as_ref(),
            self.observer.lineage().serving(),
            self.scenario.shards,
            query,
        )
        .map_err(|error| failed(error.to_string()))
    }
}

fn take_page(keys: Vec<(Bytes, meridian_causal::SiblingSet)>, state: &mut ReplicaState) {
    for (key, set) in keys {
        state.scanned.push(key.clone());
        state.sets.entry(key).or_insert(set);
    }
}
