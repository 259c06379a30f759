//! The requests of the handover: a successor group's leader fetches pages, and an old group's leader serves them.
//!
//! `shard::handover` reads and applies the pages. `membership::sealing` delays a successor's reports until it has them.

use crate::api::handover::{AdoptOp, HandoverRequest, LeasePosition};
use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::request::Response;
use crate::catalog::Keyspace;
use crate::catalog::handover::LeaseTransfer;
use crate::catalog::level::Level;
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::desk::pending::Own;
use crate::desk::{Lent, Question, To};
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::handover::PAGE_TIMEOUT_MS;
use crate::log::command::Op;
use crate::node::Node;
use crate::shard::handover::read_page;
use crate::store::keys::HandoverKey;

impl Group {
    /// The page requests that this group is due to send. Empty unless it leads a successor group.
    pub(crate) fn handover_requests(&mut self, node: &Node) -> Result<Vec<Question>, Error> {
        let old = node.catalog.handover_source(self.id.keyspace);
        let new = node.catalog.keyspaces.get(&self.id.keyspace);
        let Some((old, new)) = old.zip(new).filter(|_| self.can_adopt()) else {
            return Ok(Vec::new());
        };
        let round = old.alter.as_ref().map_or(0, |alter| alter.sealing);
        if round > 0 && node.config.planted.ready_before_handover {
            return Ok(Vec::new());
        }
        let progress = HandoverKey::load(&*node.engine, self.id.into())?;
        let mut requests = Vec::new();
        for source in self.handover_sources(old) {
            let request = HandoverRequest {
                source,
                round,
                transfer: LeaseTransfer::between(
                    &old.policy,
                    source.zone,
                    &new.policy,
                    self.id.zone,
                ),
                from: progress.position(source, round),
            };
            // A group that was recreated during a round has no lease position. The round then times out.
            let is_wanted =
                round == 0 || !matches!(request.from.leases, None | Some(LeasePosition::End));
            if is_wanted && self.lead.handover_polls.start(&request, node.now) {
                let own = Own::Handover(self.id, Box::new(request.clone()));
                let pending = (own, node.now.after_ms(PAGE_TIMEOUT_MS));
                let request = InnerRequest::Handover(request);
                requests.push(Question::new(To::Leader(source), request, pending));
            }
        }
        Ok(requests)
    }

    /// Proposes the page that an old group returned. A failed request is repeated by a later tick.
    pub(super) fn receive_handover_page(
        &mut self,
        node: &Node,
        request: HandoverRequest,
        result: Result<Response, Error>,
    ) {
        let old = node.catalog.handover_source(self.id.keyspace);
        let Some(old) = old.filter(|_| self.can_adopt()) else {
            return;
        };
        let sources = self.handover_sources(old);
        let polls = &mut self.lead.handover_polls;
        if let Ok(Response::Inner(inner)) = result
            && let InnerResponse::HandoverPage(page) = *inner
        {
            polls.finish(&request, Some(page.has_backlog), node.now);
            if page.next != request.from {
                polls.mark_proposed(&request, node.now);
                self.enqueue(Op::Adopt(Box::new(AdoptOp {
                    request,
                    sources,
                    page: *page,
                })));
            }
        } else {
            polls.finish(&request, None, node.now);
        }
    }

    /// Serves a page of this old group. It needs no read index: any applied state is a prefix of the log, and a state that is sealed
    /// in the requested round is final for that round.
    pub(super) fn serve_handover_page(
        &self,
        (node, desk): Lent<'_>,
        request: &HandoverRequest,
    ) -> Result<Response, Error> {
        if request.source != self.id || !self.is_current() {
            return Err(Error::NotLeader { leader: None });
        }
        self.gate(node, Asked::Held)?;
        if self.quarantined() {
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

    /// Whether so few op ids remain to be fetched that a sealing round can start. True if there is no handover.
    pub(crate) fn is_handover_caught_up(&self, node: &Node) -> bool {
        let old = node.catalog.handover_source(self.id.keyspace);
        let sources = old.map(|old| self.handover_sources(old));
        let mut sources = sources.into_iter().flatten();
        sources.all(|source| self.lead.handover_polls.is_caught_up(source))
    }

    /// Whether this group has adopted everything that the old groups held when they were sealed in `round`. True if there is no handover.
    pub(crate) fn is_handover_complete(&self, node: &Node, round: u64) -> Result<bool, Error> {
        let old = node.catalog.handover_source(self.id.keyspace);
        let Some(old) = old.filter(|_| !node.config.planted.ready_before_handover) else {
            return Ok(true);
        };
        let progress = HandoverKey::load(&*node.engine, self.id.into())?;
        let mut sources = self.handover_sources(old).into_iter();
        Ok(sources.all(|source| progress.is_complete(source, round)))
    }

    fn can_adopt(&self) -> bool {
        let level = self.shard().map(|shard| shard.meta().level);
        // A group that lost its disk first logs its own op id floor; an adopted one would be mistaken for it.
        self.is_current() && level >= Some(Level::HANDOVER) && !self.is_to_mark_loss()
    }

    fn handover_sources(&self, old: &Keyspace) -> Vec<GroupId> {
        old.groups_of(self.id.shard).map(|group| group.id).collect()
    }
}
