//! Copies leases, transaction op ids and the results of writes to the groups that replace the old
//! ones during a keyspace alter. Replication does not carry these records.
//!
//! The leader of each new group polls the old groups for pages of this *handover*, and proposes the
//! pages that they return. The position reached in each old group is stored in the shard, so a new
//! leader starts with an empty schedule and continues where the log ends.

use std::collections::BTreeMap;

use crate::api::alter_handover::{
    AdoptHandoverOp, HandoverPage, HandoverPageCursor, HandoverRequest, LeaseRecordCursor,
};
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::request::Response;
use crate::catalog::Keyspace;
use crate::catalog::lease_transfer::LeaseTransfer;
use crate::catalog::replication_peers::overlapping_groups;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::shard::handover::written_key_hash;
use crate::store::keys::AlterHandoverKey;
use crate::time::Now;
use crate::tracker::wait_reason::InternalWait;
use crate::tracker::{CallTarget, InternalCall};

/// The deadline of a request for a page of an old group's op ids and leases. A page that was
/// proposed but not applied within this time is requested again.
const PAGE_TIMEOUT_MS: u64 = 1_000;

/// How often failed requests double the deadline while the old groups still accept writes. A page
/// with a popped member of 1 MiB can take several seconds on a slow link.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;

/// The pause between two polls of an old group that had no more records to hand over. It applies
/// only while the old groups still accept writes.
const FILLING_PAUSE_MS: u64 = 250;

/// The schedule by which a new group polls each group that it replaces for op ids and leases,
/// during a keyspace alter.
#[derive(Default)]
pub(crate) struct HandoverPolls {
    sources: BTreeMap<GroupId, OldGroupPoll>,
}

#[derive(Default)]
struct OldGroupPoll {
    /// The alter's sealing round (its attempt to stop writes and switch over) when the last request
    /// was sent, or 0 if none was in progress.
    round: u64,
    /// The earliest time at which the next page may be requested from this old group.
    due_ns: u64,
    /// The position in the old group's records at which the last proposed page starts, and until
    /// when to wait for that page to be applied.
    proposed_page: Option<(HandoverPageCursor, u64)>,
    /// Whether the last page received included the old group's newest transaction op ids.
    is_caught_up: bool,
    /// The number of consecutive requests that have failed.
    failures: u32,
}

impl HandoverPolls {
    /// Returns the deadline of `request` if it is to be sent now, and records that it is in flight.
    fn start(&mut self, request: &HandoverRequest, now: Now) -> Option<u64> {
        let poll = self.sources.entry(request.source).or_default();
        let is_applying = poll.proposed_page.as_ref();
        let is_applying = is_applying
            .is_some_and(|(from, until_ns)| *from == request.from && now.mono_ns < *until_ns);
        // Writes are rejected during a round, so its first request does not wait.
        if poll.round == request.round && (is_applying || now.mono_ns < poll.due_ns) {
            return None;
        }

        let doublings = if request.round == 0 {
            poll.failures.min(TIMEOUT_DOUBLINGS_MAX)
        } else {
            0
        };
        poll.round = request.round;
        poll.due_ns = now.after_ms(PAGE_TIMEOUT_MS << doublings);
        Some(poll.due_ns)
    }

    /// Records the response to a page request, and schedules the next request. `has_backlog` says
    /// whether the old group has more records to hand over, and is `None` if the request failed.
    fn finish(&mut self, request: &HandoverRequest, has_backlog: Option<bool>, now: Now) {
        let poll = self.sources.entry(request.source).or_default();
        poll.is_caught_up = has_backlog == Some(false);
        poll.failures = has_backlog.map_or(poll.failures.saturating_add(1), |_| 0);
        if poll.round == request.round {
            let is_urgent = request.round > 0 || has_backlog == Some(true);
            poll.due_ns = now.after_ms(if is_urgent { 0 } else { FILLING_PAUSE_MS });
        }
    }

    /// Records that the page returned for `request` has been proposed to Raft, so that it is not
    /// requested again while it is being applied.
    fn mark_proposed(&mut self, request: &HandoverRequest, now: Now) {
        let poll = self.sources.entry(request.source).or_default();
        poll.proposed_page = Some((request.from.clone(), now.after_ms(PAGE_TIMEOUT_MS)));
    }

    /// Returns whether the last page from the old group `source` included its newest transaction op
    /// ids.
    fn is_caught_up(&self, source: GroupId) -> bool {
        let poll = self.sources.get(&source);
        poll.is_some_and(|poll| poll.is_caught_up)
    }

    /// Returns the due requests for pages of op ids and leases from the groups that this one
    /// replaces. Empty unless this replica leads a group that a keyspace alter is filling.
    pub(crate) fn handover_requests(
        &mut self,
        group: &Group,
        node: &NodeContext,
    ) -> Result<Vec<InternalCall>, Error> {
        let old = node.catalog.handover_source(group.id.keyspace);
        let new = node.catalog.keyspaces.get(&group.id.keyspace);
        let Some((old, new)) = old.zip(new).filter(|_| can_adopt(group)) else {
            return Ok(Vec::new());
        };
        let round = old.alter.as_ref().map_or(0, |alter| alter.sealing);
        if round > 0 && node.config.injected_bugs.ready_before_handover.is_on() {
            return Ok(Vec::new());
        }
        let progress = AlterHandoverKey::load(&*node.engine, group.id.into())?;
        let mut requests = Vec::new();
        for source in handover_sources(group, node, old) {
            let request = HandoverRequest {
                source,
                round,
                transfer: LeaseTransfer::between(
                    &old.policy,
                    source.zone,
                    &new.policy,
                    group.id.zone,
                ),
                from: progress.position(source, round),
            };
            // A group that was recreated during a round has no lease position. The round then times
            // out.
            let is_needed =
                round == 0 || !matches!(request.from.leases, None | Some(LeaseRecordCursor::End));
            if is_needed && let Some(deadline_ns) = self.start(&request, node.now) {
                let wait = InternalWait::Handover(group.id, Box::new(request.clone()));
                let pending = (wait, deadline_ns);
                let request = InternalRequest::Handover(request);
                requests.push(InternalCall::new(
                    CallTarget::Leader(source),
                    request,
                    pending,
                ));
            }
        }
        Ok(requests)
    }

    /// Proposes a page of op ids and leases that was returned by a group that this one replaces. A
    /// failed request is repeated by a later tick.
    pub(crate) fn receive_handover_page(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        request: HandoverRequest,
        result: Result<Response, Error>,
    ) {
        let old = node.catalog.handover_source(proposer.id().keyspace);
        let Some(old) = old.filter(|_| can_adopt(proposer.group())) else {
            return;
        };
        let sources = handover_sources(proposer.group(), node, old);
        if let Ok(Response::Internal(inner)) = result
            && let InternalResponse::HandoverPage(mut page) = *inner
        {
            self.finish(&request, Some(page.has_backlog), node.now);
            if page.next != request.from {
                self.mark_proposed(&request, node.now);
                retain_own_records(&mut page, proposer.id(), node);
                proposer.enqueue(Op::Adopt(Box::new(AdoptHandoverOp {
                    request,
                    sources,
                    page: *page,
                })));
            }
        } else {
            self.finish(&request, None, node.now);
        }
    }

    /// Returns whether this new group has fetched nearly all transaction op ids of the groups that
    /// it replaces, so that the alter may stop writes and switch over. True if nothing needs to be
    /// handed over.
    pub(crate) fn is_handover_caught_up(&self, group: &Group, node: &NodeContext) -> bool {
        let old = node.catalog.handover_source(group.id.keyspace);
        let sources = old.map(|old| handover_sources(group, node, old));
        let mut sources = sources.into_iter().flatten();
        sources.all(|source| self.is_caught_up(source))
    }
}

/// Returns whether this new group has copied all op ids and leases that the groups it replaces held
/// when they stopped accepting writes in the alter's sealing round `round`. True if nothing needs
/// to be handed over.
pub(crate) fn is_handover_complete(
    group: &Group,
    node: &NodeContext,
    round: u64,
) -> Result<bool, Error> {
    let old = node.catalog.handover_source(group.id.keyspace);
    let Some(old) = old.filter(|_| !node.config.injected_bugs.ready_before_handover.is_on()) else {
        return Ok(true);
    };
    let progress = AlterHandoverKey::load(&*node.engine, group.id.into())?;
    let mut sources = handover_sources(group, node, old).into_iter();
    Ok(sources.all(|source| progress.is_complete(source, round)))
}

fn can_adopt(group: &Group) -> bool {
    // A group that lost its disk must first log its own op id floor, because an adopted floor would
    // be mistaken for that one.
    group.has_applied_in_term() && !group.is_loss_marker_pending()
}

/// Removes the leases, attached keys and results that a split assigns to other children. The op ids
/// of transactions stay, because their records do not identify their keys, and so do all op ids of a
/// keyspace with hash tags.
fn retain_own_records(page: &mut HandoverPage, id: GroupId, node: &NodeContext) {
    let sharding = node.sharding(id.keyspace);
    let is_own = |name: &[u8]| sharding.shard_of(name) == id.shard;
    page.leases.retain(|(name, _)| is_own(name));
    page.attached_keys.retain(|attached| is_own(&attached.key));

    let ignores_transactions = node.config.injected_bugs.op_id_filter_drops_transactions;
    page.operations.retain(|(_, record)| {
        written_key_hash(record, ignores_transactions)
            .is_none_or(|hash| sharding.may_store_hash(id.shard, hash))
    });
}

fn handover_sources(group: &Group, node: &NodeContext, old: &Keyspace) -> Vec<GroupId> {
    overlapping_groups(&node.catalog, Some(old.id), group.id)
        .map(|source| source.id)
        .collect()
}
