//! Batches of pipelined commands that each map to a single operation (the fast path). A batch's
//! operations are sent to the `KvService` together.

use bytes::Bytes;
use meridian_node_server::service::ShardOp;

use super::fast_path::{FastPathCommand, ReplyFormat};

/// Operations that can be executed concurrently, each with the format of its reply.
#[derive(Default)]
pub(crate) struct FastPathBatch {
    pub(crate) ops: Vec<ShardOp>,
    pub(super) formats: Vec<ReplyFormat>,
    /// The name and the size of each command.
    pub(super) names: Vec<(Bytes, usize)>,
}

impl FastPathBatch {
    pub(super) fn push(&mut self, name: Bytes, size_bytes: usize, command: FastPathCommand) {
        self.names.push((name, size_bytes));
        self.ops.push(command.op);
        self.formats.push(command.format);
    }

    /// Returns whether `next` has to wait until this batch is complete.
    ///
    /// The `KvService` preserves order only between writes to the same key. Any other pair of
    /// operations conflicts if both may access the same key and at least one is a write.
    pub(super) fn conflicts_with(&self, next: &ShardOp) -> bool {
        let is_key_write = |op: &ShardOp| op.is_write() && op.key().is_some();
        let may_overlap = |op: &ShardOp| match (op.key(), next.key()) {
            (Some(one), Some(other)) => one == other,
            // The keys of a transaction are not known here, so it may access any key.
            (None, _) | (_, None) => true,
        };
        let conflicts = |earlier: &ShardOp| {
            let is_ordered = is_key_write(earlier) && is_key_write(next);
            let are_reads = !earlier.is_write() && !next.is_write();
            !is_ordered && !are_reads && may_overlap(earlier)
        };
        self.ops.iter().any(conflicts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_proto::kv::v1 as kv;
    use meridian_proto::kv::v1::operation::Operation;

    fn batch(ops: Vec<ShardOp>) -> FastPathBatch {
        FastPathBatch {
            ops,
            ..FastPathBatch::default()
        }
    }

    fn get(key: &'static str) -> ShardOp {
        ShardOp::Client(Operation::Get(kv::Get {
            key: key.into(),
            ..kv::Get::default()
        }))
    }

    fn put(key: &'static str) -> ShardOp {
        ShardOp::Client(Operation::Put(kv::Put {
            key: key.into(),
            ..kv::Put::default()
        }))
    }

    #[test]
    fn read_and_write_of_the_same_key_conflict() {
        assert!(batch(vec![put("a")]).conflicts_with(&get("a")));
        assert!(batch(vec![put("b"), get("a")]).conflicts_with(&put("a")));
        assert!(
            batch(vec![put("a")]).conflicts_with(&ShardOp::Client(Operation::Transact(
                kv::Transact::default()
            )))
        );
    }

    #[test]
    fn writes_to_one_key_and_operations_on_other_keys_share_a_batch() {
        assert!(!batch(vec![put("a")]).conflicts_with(&put("a")));
        assert!(!batch(vec![get("a"), get("b")]).conflicts_with(&get("a")));
        assert!(!batch(vec![put("a"), get("b")]).conflicts_with(&put("c")));
    }
}
