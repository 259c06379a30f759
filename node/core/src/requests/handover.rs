//! Serves the handover requests of an alter: an old group's leader returns the pages that a
//! successor group's leader fetches (`leader::handover`).
//!
//! `shard::handover` reads and applies the pages. `replica::alter_progress` delays a successor's
//! reports until it has them.

use crate::api::handover::HandoverRequest;
use crate::api::internal::InternalResponse;
use crate::api::request::Response;
use crate::consensus::Group;
use crate::consensus::preconditions::AccessKind;
use crate::error::Error;
use crate::node_context::NodeContext;
use crate::shard::handover::read_page;
use crate::tracker::RequestTracker;

/// Serves a page of this old group. It needs no read index: any applied state is a prefix of the
/// log, and a state that is sealed in the requested round is final for that round.
pub(super) fn serve_handover_page(
    group: &Group,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    request: &HandoverRequest,
) -> Result<Response, Error> {
    if request.source != group.id || !group.has_applied_in_term() {
        return Err(Error::NotLeader { leader: None });
    }
    group.check_preconditions(node, AccessKind::LocalRead)?;
    if group.is_quarantined() {
        return Err(Error::Quarantined);
    }
    let page = read_page(&*node.engine, request);
    let page = page.inspect_err(|error| {
        if matches!(error, Error::Corruption { .. }) {
            tracker.out.report_read_error(error);
        }
    })?;
    Ok(InternalResponse::HandoverPage(Box::new(page)).into())
}
