//! The feature level of a group's log, and what it shows of conflicts, follow the catalog, by entries.

use super::Group;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::log::command::Op;
use crate::node::Node;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;

impl Group {
    /// Queues the rise to `level` where the log is behind it, once in a while until it is there. True if it did.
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

    /// The same for what writers are shown of conflicts.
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

    /// A data group follows the catalog, by entries of its own: one at a time. True: it has queued one.
    pub(crate) fn follow_catalog(&mut self, node: &Node) -> bool {
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
        let conflicts = keyspace.map(|keyspace| node.catalog.conflicts_of(keyspace));
        self.tend_level(node.catalog.level)
            || self.mark_loss(node.stamped())
            || self.tend_conflicts(conflicts.unwrap_or_default())
    }
}
