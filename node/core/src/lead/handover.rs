//! The schedule by which the leader of a successor group polls the old groups for handover pages.
//!
//! The positions are stored in the shard, so a new leader starts with an empty schedule and continues where the log ends.

use std::collections::BTreeMap;

use crate::api::handover::{HandoverPosition, HandoverRequest};
use crate::ids::GroupId;
use crate::time::Now;

/// The deadline of a request, and the time after which a page that was not applied is requested again.
pub(crate) const PAGE_TIMEOUT_MS: u64 = 1_000;

/// The pause between two polls of an old group that had no backlog, outside a sealing round.
const FILLING_PAUSE_MS: u64 = 250;

/// The poll state of each old group.
#[derive(Default)]
pub(crate) struct HandoverPolls {
    sources: BTreeMap<GroupId, Poll>,
}

#[derive(Default)]
struct Poll {
    /// The round of the last request.
    round: u64,
    /// The earliest time of the next request.
    due_ns: u64,
    /// The start of the page that was proposed last, and until when to wait for it to be applied.
    proposed: Option<(HandoverPosition, u64)>,
    /// The last page reached the end of the old group's op ids.
    is_caught_up: bool,
}

impl HandoverPolls {
    /// Returns whether `request` is to be sent now, and if so records that it is in flight.
    pub(crate) fn start(&mut self, request: &HandoverRequest, now: Now) -> bool {
        let poll = self.sources.entry(request.source).or_default();
        let is_applying = poll.proposed.as_ref();
        let is_applying = is_applying
            .is_some_and(|(from, until_ns)| *from == request.from && now.mono_ns < *until_ns);
        // Writes are rejected during a round, so its first request does not wait.
        if poll.round == request.round && (is_applying || now.mono_ns < poll.due_ns) {
            return false;
        }
        poll.round = request.round;
        poll.due_ns = now.after_ms(PAGE_TIMEOUT_MS);
        true
    }

    /// Records the response to a request. `has_backlog` is `None` if the request failed.
    pub(crate) fn finish(
        &mut self,
        request: &HandoverRequest,
        has_backlog: Option<bool>,
        now: Now,
    ) {
        let poll = self.sources.entry(request.source).or_default();
        poll.is_caught_up = has_backlog == Some(false);
        if poll.round == request.round {
            let is_urgent = request.round > 0 || has_backlog == Some(true);
            poll.due_ns = now.after_ms(if is_urgent { 0 } else { FILLING_PAUSE_MS });
        }
    }

    /// Records that the page for `request` has been proposed.
    pub(crate) fn mark_proposed(&mut self, request: &HandoverRequest, now: Now) {
        let poll = self.sources.entry(request.source).or_default();
        poll.proposed = Some((request.from.clone(), now.after_ms(PAGE_TIMEOUT_MS)));
    }

    /// Whether the last page of `source` reached the end of its op ids.
    pub(crate) fn is_caught_up(&self, source: GroupId) -> bool {
        let poll = self.sources.get(&source);
        poll.is_some_and(|poll| poll.is_caught_up)
    }
}
