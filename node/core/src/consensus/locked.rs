//! Holds writes that are blocked by a prepared transaction. They wait at the leader, and are
//! proposed again when a transaction is resolved.

use super::{Group, Outcome};
use crate::log::command::{Op, WriteOp, WriteOutcome};
use crate::shard::Resolved;

/// Maximum number of blocked writes per group. Further writes are rejected, and their clients must
/// retry.
const LOCKED_MAX: usize = 4096;

impl Group {
    /// Drops the queued commit decisions after this replica has lost leadership. They must not be
    /// proposed if it becomes leader again.
    pub(crate) fn drop_undecided(&mut self) {
        self.queue.retain(|op| !matches!(op, Op::Decide(_)));
    }

    /// Keeps writes that a prepared transaction has blocked until a transaction is resolved. A
    /// write gets the outcome `Locked` instead if it does not belong to this leader or the list is
    /// full.
    pub(super) fn park(&mut self, locked: Vec<WriteOp>) {
        for op in locked {
            let own = op.waiter.node == self.replica.node() && self.leads();
            if own && self.locked.len() < LOCKED_MAX {
                self.locked.push(op);
            } else {
                self.outcomes
                    .push(Outcome::Write(op.waiter, op.op_id, WriteOutcome::Locked));
            }
        }
    }

    /// Returns the transaction parts that were resolved in the turn just written. If there are any,
    /// queues the blocked writes to be proposed again.
    pub(super) fn take_resolved(&mut self) -> Vec<Resolved> {
        let resolved = std::mem::take(&mut self.resolved);
        let locked = if resolved.is_empty() && self.leads() {
            Vec::new()
        } else {
            std::mem::take(&mut self.locked)
        };
        if self.leads() {
            self.queue.extend(locked.into_iter().map(Op::Write));
        }
        resolved
    }
}
