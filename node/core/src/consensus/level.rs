//! Copies the feature level and the conflict policy from the catalog into a data group's log.

use super::Group;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::log::command::Op;
use crate::node::Node;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;

impl Group {
    /// Queues an entry that raises the log to `level` if it is lower, at most once per election
    /// timeout. Returns whether it queued one.
    fn tend_level(&mut self, level: Level) -> bool {
        self.rise_pause = self.rise_pause.saturating_sub(1);
        let behind = self.shard().is_some_and(|shard| shard.meta().level < level);
        if !behind || self.rise_pause > 0 || !self.is_current() {
            return false;
        }
        self.rise_pause = self.election_ticks;
        self.enqueue(Op::Rise { level });
        true
    }

    /// Queues an entry that sets the conflict policy if the shard has a different one, at most once
    /// per election timeout. Returns whether it queued one.
    fn tend_conflicts(&mut self, conflicts: Conflicts) -> bool {
        let meta = self.shard().map(Shard::meta);
        let other = |meta: &ShardMeta| meta.shows != conflicts && meta.level >= Level::COUNTS;
        if !meta.is_some_and(other) || self.rise_pause > 0 || !self.is_current() {
            return false;
        }
        self.rise_pause = self.election_ticks;
        self.enqueue(Op::Conflicts(conflicts));
        true
    }

    /// Queues at most one entry that brings a data group in line with the catalog. Returns whether
    /// it queued one.
    pub(crate) fn follow_catalog(&mut self, node: &Node) -> bool {
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
        let conflicts = keyspace.map(|keyspace| node.catalog.conflicts_of(keyspace));
        self.tend_level(node.catalog.level)
            || self.mark_loss(node.stamped())
            || self.tend_conflicts(conflicts.unwrap_or_default())
    }
}
