//! Copies two settings from the cluster's metadata into the Raft log of a shard: the feature level
//! and the keyspace's conflict policy.

use super::Group;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::shard::Shard;
use crate::shard::records::live_bytes::has_uncounted;

impl Group {
    pub(super) fn is_below_level(&self, level: FeatureLevel) -> bool {
        self.shard()
            .is_some_and(|shard| shard.meta().feature_level < level)
    }

    /// Puts an entry that raises the log's feature level to `level` before the queued operations.
    /// Otherwise, the writes that precede a new group's first tick would follow the rules of an
    /// earlier release, and would not store their results for retries.
    pub(super) fn raise_level_before_queue(&mut self, level: FeatureLevel) {
        let raise = Op::RaiseLevel { level };
        let needs_raise = self.queue.first().is_some_and(|first| *first != raise);
        if needs_raise && self.is_below_level(level) {
            self.queue.insert(0, raise);
        }
    }

    /// Queues an entry that raises the log's feature level to `level` if it is lower, at most once
    /// per election timeout. Returns whether it queued one.
    fn enqueue_level_raise(&mut self, level: FeatureLevel) -> bool {
        self.catalog_retry_ticks = self.catalog_retry_ticks.saturating_sub(1);
        if !self.is_below_level(level)
            || self.catalog_retry_ticks > 0
            || !self.has_applied_in_term()
        {
            return false;
        }
        self.catalog_retry_ticks = self.election_ticks;
        self.enqueue(Op::RaiseLevel { level });
        true
    }

    /// Queues an entry that sets the conflict policy if the shard has a different one, at most once
    /// per election timeout. Returns whether it queued one.
    fn enqueue_conflict_policy(&mut self, policy: ConflictPolicy) -> bool {
        let meta = self.shard().map(Shard::meta);
        if meta.is_none_or(|meta| meta.conflict_policy == policy)
            || self.catalog_retry_ticks > 0
            || !self.has_applied_in_term()
        {
            return false;
        }
        self.catalog_retry_ticks = self.election_ticks;
        self.enqueue(Op::SetConflictPolicy(policy));
        true
    }

    /// Queues an entry that counts more of the records that predate the shard's size, if any are left.
    fn enqueue_size_count(&mut self) -> bool {
        let is_due =
            self.shard().map(Shard::meta).is_some_and(has_uncounted) && self.has_applied_in_term();
        if is_due {
            self.enqueue(Op::CountLiveBytes);
        }
        is_due
    }

    /// Queues at most one log entry that brings a shard in line with the cluster's metadata: it
    /// raises the feature level, records a disk loss, sets the conflict policy or counts old records.
    /// Returns whether it queued one.
    pub(crate) fn follow_catalog(&mut self, node: &NodeContext) -> bool {
        let keyspace = node.catalog.keyspaces.get(&self.id.keyspace);
        let policy = keyspace.map(|keyspace| node.catalog.conflict_policy(keyspace));
        self.enqueue_level_raise(node.catalog.level)
            || self.enqueue_loss_marker(node.op_id_time())
            || self.enqueue_conflict_policy(policy.unwrap_or_default())
            || self.enqueue_size_count()
    }
}
