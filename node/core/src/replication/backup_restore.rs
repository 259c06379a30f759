//! Imports versions from a backup into a shard, by merging them like writes replicated from another
//! zone.

use super::Replicator;
use super::receiver::ReceivedEffects;
use crate::api::backup::{RestoreBatch, RestoreProgress};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::consensus::Proposer;
use crate::log::command::Op;

impl Replicator {
    /// Proposes to merge the versions from a backup that this shard does not have yet, and returns
    /// how far the restore has been applied. The caller continues to send from that position.
    ///
    /// The op id floor (the oldest operation timestamp for which retries are recognized) is
    /// reported as 0 until the shard has applied the conflict policy `policy`. This keeps the
    /// keyspace from serving before then.
    pub(crate) fn restore(
        &mut self,
        proposer: &mut Proposer<'_>,
        restored: RestoreBatch,
        policy: ConflictPolicy,
    ) -> RestoreProgress {
        let Some(meta) = proposer.shard().map(crate::shard::Shard::meta) else {
            return RestoreProgress::default();
        };
        let (floor_ms, is_ready) = (meta.op_floor_ms, meta.conflict_policy == policy);
        let received = RestoreProgress {
            through: meta.received.get(restored.incarnation),
            op_floor_ms: if is_ready { floor_ms } else { 0 },
        };
        if restored.op_floor_ms > floor_ms {
            proposer.enqueue(Op::EvictOpIds {
                through_index: 0,
                floor_ms: restored.op_floor_ms,
            });
        }
        self.receiver.merge_new_effects(
            proposer,
            ReceivedEffects {
                incarnation: restored.incarnation,
                first: restored.first,
                effects: restored.effects,
            },
        );
        received
    }
}
