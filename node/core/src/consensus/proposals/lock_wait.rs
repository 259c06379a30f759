//! Holds writes that are blocked by a prepared transaction. They wait at the leader, and are
//! proposed again when a transaction is resolved.

use crate::api::request_wait::RequestWait;
use crate::consensus::{AppliedOpOutcome, Group};
use crate::log::command::{Op, WriteOp, WriteOutcome};
use crate::marks::Mark;
use crate::shard::ResolvedTxnPart;

/// Maximum number of writes per group that may wait for keys locked by prepared transactions.
/// Further writes are rejected, and their clients must retry.
const BLOCKED_WRITES_MAX: usize = 4096;

impl Group {
    /// Drops the transaction commit decisions that are queued but not yet proposed, after this
    /// replica has lost leadership. They must not be proposed if it becomes leader again.
    pub(crate) fn drop_queued_decisions(&mut self) {
        self.queue
            .retain(|op| !matches!(op, Op::Decide(_) | Op::DecideWithReads(..)));
    }

    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn has_blocked_writes(&self) -> bool {
        !self.blocked_writes.is_empty()
    }

    /// Holds writes whose keys are locked by a prepared transaction, until a transaction commits or
    /// aborts. A write gets the outcome `Locked` instead if its request is not waiting at this
    /// leader, or if too many writes are held.
    pub(in crate::consensus) fn park_blocked_writes(&mut self, blocked: Vec<WriteOp>) {
        for op in blocked {
            let is_own_request = op.waiter.node == self.replica.node() && self.is_leader();
            if is_own_request && self.blocked_writes.len() < BLOCKED_WRITES_MAX {
                self.lock_waits.push((op.waiter.ticket, RequestWait::Lock));
                Mark::WriteBlocked.reach();
                self.blocked_writes.push(op);
            } else {
                self.outcomes.push(AppliedOpOutcome::Write(
                    op.waiter,
                    op.op_id,
                    WriteOutcome::Locked,
                ));
            }
        }
    }

    /// Returns this shard's parts of prepared transactions that were committed or aborted in the
    /// batch just written. If there are any, queues the writes that were waiting for locks to be
    /// proposed again.
    pub(in crate::consensus) fn take_resolved(&mut self) -> Vec<ResolvedTxnPart> {
        let resolved = std::mem::take(&mut self.resolved);
        let blocked = if resolved.is_empty() && self.is_leader() {
            Vec::new()
        } else {
            std::mem::take(&mut self.blocked_writes)
        };
        if self.is_leader() {
            let resumed = blocked
                .iter()
                .map(|op| (op.waiter.ticket, RequestWait::Quorum));
            self.lock_waits.extend(resumed);
            self.queue.extend(blocked.into_iter().map(Op::Write));
        }
        resolved
    }
}
