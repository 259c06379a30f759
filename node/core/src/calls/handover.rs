//! Serves the handover requests of an alter: an old group's leader returns the pages that a
//! successor group's leader fetches (`leader::handover`).
//!
//! `shard::handover` reads and applies the pages. `replica::alter_progress` delays a successor's
//! reports until it has them.

use crate::api::handover::HandoverRequest;
use crate::api::inner::InnerResponse;
use crate::api::request::Response;
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::desk::Desk;
use crate::error::Error;
use crate::node::Node;
use crate::shard::handover::read_page;

/// Serves a page of this old group. It needs no read index: any applied state is a prefix of the
/// log, and a state that is sealed in the requested round is final for that round.
pub(super) fn serve_handover_page(
    group: &Group,
    node: &Node,
    desk: &mut Desk,
    request: &HandoverRequest,
) -> Result<Response, Error> {
    if request.source != group.id || !group.is_current() {
        return Err(Error::NotLeader { leader: None });
    }
    group.gate(node, Asked::Held)?;
    if group.quarantined() {
        return Err(Error::Quarantined);
    }
    let page = read_page(&*node.engine, request);
    let page = page.inspect_err(|error| {
        if matches!(error, Error::Corruption { .. }) {
            desk.out.unreadable(error);
        }
    })?;
    Ok(InnerResponse::HandoverPage(Box::new(page)).into())
}
