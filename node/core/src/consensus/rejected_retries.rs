//! Keeps a leader from reporting "no effect" for an operation that its group has applied.
//!
//! Applying an entry begins with the lookup of its op id. A leader also rejects writes without the log,
//! for example at a quota. Such a rejection is true only for an operation that is new, so the leader
//! checks the op id first. Writes that are accepted do not pay for this check.
//!
//! Errors that [describe only the attempt](Error::describes_only_attempt) need no check.

use meridian_causal::OpId;

use super::Group;
use crate::error::Error;
use crate::log::command::Op;
use crate::marks::Mark;
use crate::node_context::NodeContext;

impl Group {
    /// Reviews the `rejection` of the operation `op_id`, and returns the error to send. Returns `Ok` if an
    /// earlier attempt was applied or is about to be. The retry must then go through the log, which has
    /// its result.
    pub(crate) fn review_rejection(
        &self,
        node: &NodeContext,
        op_id: OpId,
        rejection: Error,
    ) -> Result<(), Error> {
        let is_unchecked = node.config.injected_bugs.reject_without_op_id_check.is_on();
        let shard = self.shard().filter(|_| !is_unchecked);
        let Some(shard) = shard.filter(|_| !rejection.describes_only_attempt()) else {
            return Err(rejection);
        };

        if shard.has_op_id(&*node.engine, op_id)? || self.is_pending(op_id) {
            Mark::RetryPassedLimit.reach();
            return Ok(());
        }
        let meta = shard.meta();
        if op_id.stamp_ms < meta.op_ids_complete_since_ms().max(meta.increment_floor_ms) {
            return Err(Error::OutcomeUnknown { op_id });
        }

        // Another leader may have applied the operation.
        let responsive = self.voters().filter(|voter| self.is_responsive(*voter));
        if !self.has_applied_in_term() || responsive.count() < self.view().majority() {
            return Err(Error::NoQuorum);
        }
        Err(rejection)
    }

    /// Returns whether this leader has accepted the operation, and has not applied it yet.
    fn is_pending(&self, op_id: OpId) -> bool {
        let unlogged = self.unlogged_commands.iter().map(|(_, command)| command);
        let proposed = self.proposal_cache.commands().chain(unlogged);
        let ops = proposed.flat_map(|command| &command.ops).chain(&self.queue);

        let blocked = self.blocked_writes.iter().map(|write| write.op_id);
        let mut pending = ops.filter_map(Op::client_op_id).chain(blocked);
        pending.any(|other| other.id == op_id.id)
    }
}
