//! Serves the requests with which a new group of an altered keyspace fetches leases and transaction
//! op ids from a group that it replaces. This transfer is the *handover*, and
//! `leader::alter_handover` sends its requests.
//!
//! `shard::handover` reads and applies the pages. `replica::alter_progress` delays a new group's
//! progress reports until it has them.

use crate::api::alter_handover::HandoverRequest;
use crate::api::internal_requests::InternalResponse;
use crate::api::request::Response;
use crate::consensus::Group;
use crate::consensus::access_preconditions::AccessKind;
use crate::error::Error;
use crate::node_context::NodeContext;
use crate::shard::handover::read_page;
use crate::tracker::RequestTracker;

/// Returns a page of this group's leases and transaction op ids to the group that replaces it in a
/// keyspace alter.
///
/// This needs no read index: any applied state is a prefix of the log, and a state that is sealed
/// (closed to writes) in the requested round of the alter is final for that round.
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
