//! Writes that have met a prepared transaction: they wait at the leader until one is resolved, and are proposed again.

use super::{Group, Outcome};
use crate::log::command::{Op, WriteOp, WriteOutcome};
use crate::shard::Resolved;

/// So many wait in a group: past it they are told to come again.
const LOCKED_MAX: usize = 4096;

impl Group {
    /// This replica no longer leads: what was not proposed yet and must not be by a later leadership goes.
    pub(crate) fn drop_undecided(&mut self) {
        self.queue.retain(|op| !matches!(op, Op::Decide(_)));
    }

    /// Keeps writes that met a prepared transaction until one is resolved.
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

    /// What was resolved in the turn that is written now; writes that waited are proposed again.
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
