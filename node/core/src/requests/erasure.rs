//! Proposes a step of an erasure at a shard's leader.

use crate::api::erasure::Removal;
use crate::consensus::Proposer;
use crate::consensus::access_preconditions::AccessKind;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

/// Queues `removal`. The request gets its response once the entry is applied.
pub(super) fn propose_removal(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    removal: Removal,
) {
    let access = AccessKind::Write {
        needs_space: false,
        depends_on_prior_state: true,
    };
    if let Err(error) = proposer.group().check_preconditions(node, access) {
        return tracker.respond(routed.origin, Err(error));
    }

    if let Some(ticket) = tracker.register_request(routed, WaitReason::Control) {
        proposer.enqueue(Op::Erase(Box::new(removal), node.proposal_waiter(ticket)));
    }
}
