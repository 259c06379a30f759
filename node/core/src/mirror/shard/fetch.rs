//! Fetches a snapshot of one shard, a page at a time, from the node in the home zone that holds it.

use super::{MirrorShard, ReceivedPage};
use crate::api::internal_requests::{InternalRequest, InternalResponse, MirrorFetch};
use crate::api::mirror::MirrorPage;
use crate::api::request::Response;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_FETCH_FAILURES_MAX, MIRROR_FETCHES_MAX};
use crate::mirror::Mirrors;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::time::Now;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall};

/// Timeout for a page request, in milliseconds.
const FETCH_TIMEOUT_MS: u64 = 5_000;

/// Delay before retrying while the source shard has unresolved prepared transactions, in
/// milliseconds.
const UNRESOLVED_RETRY_MS: u64 = 50;

/// Delay before retrying a failed page request, in milliseconds.
const RETRY_MS: u64 = 200;

impl Mirrors {
    pub(in crate::mirror) fn tick_shards(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<InternalCall> {
        let shard_keys: Vec<(KeyspaceId, ShardId)> = self.shards.keys().copied().collect();
        let pages = shard_keys.into_iter();
        pages
            .filter_map(|shard_key| self.request_next_page(node, groups, shard_key))
            .collect()
    }

    /// Returns the request for a shard's next page, if the shard needs one and may send it now.
    pub(super) fn request_next_page(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
        shard_key: (KeyspaceId, ShardId),
    ) -> Option<InternalCall> {
        let now = node.now;
        let in_flight = self
            .shards
            .values()
            .filter(|mirror| mirror.is_fetching)
            .count();
        let is_first_fill =
            |mirror: &MirrorShard| mirror.newest().is_none() && mirror.pending_order().is_some();
        let is_first_fill = self.shards.get(&shard_key).is_some_and(is_first_fill);
        let base = is_first_fill.then(|| self.find_predecessor_copy(node, groups, shard_key));
        let base = base.flatten();
        let mirror = self.shards.get_mut(&shard_key)?;
        if in_flight >= MIRROR_FETCHES_MAX
            || !mirror.is_idle()
            || mirror.has_stale_partial()
            || now.mono_ns < mirror.retry_ns
        {
            return None;
        }
        let order = mirror.pending_order()?;
        let (keyspace, shard) = shard_key;
        let source = order.cut.pins.get(usize::from(shard.0)).copied()?;
        let view = order.cut.view;
        let since = mirror.newest().filter(|_| !mirror.needs_full_copy);
        let since = since.map(|stored| (stored.source, stored.index));
        let partial = mirror.state.partial.as_ref();
        let from = partial.map(|partial| partial.from.clone());
        let from = from.unwrap_or_default();
        // If the local data cannot be read, no hashes are sent, and the source sends all records.
        let known = base
            .as_ref()
            .map(|base| base.range_hashes(&*node.engine, &from));
        let known = known
            .and_then(|known| node.ok_or_report(known))
            .unwrap_or_default();
        mirror.base = base;
        mirror.sent_hashes.clone_from(&known);
        mirror.is_fetching = true;
        let fetch = InternalRequest::MirrorFetch(MirrorFetch {
            keyspace,
            shard,
            view,
            zone: node.zone(),
            since,
            from,
            range_hashes: known,
        });
        let call = MirrorCall::Page { shard, view };
        let wait = (
            InternalWait::Mirror { keyspace, call },
            now.after_ms(FETCH_TIMEOUT_MS),
        );
        Some(InternalCall::new(CallTarget::Node(source), fetch, wait))
    }

    /// Handles the response to a page request, or its failure.
    pub(in crate::mirror) fn on_page_response(
        &mut self,
        node: &NodeContext,
        shard_key: (KeyspaceId, ShardId),
        view: u64,
        result: Result<Response, Error>,
    ) {
        let now = node.now;
        let Some(mirror) = self.shards.get_mut(&shard_key) else {
            return;
        };
        mirror.is_fetching = false;
        if mirror
            .pending_order()
            .is_none_or(|order| order.cut.view != view)
        {
            return;
        }
        let response = match result {
            Ok(Response::Internal(inner)) => Ok(*inner),
            Ok(_) => return,
            Err(error) => Err(error),
        };
        match response {
            Ok(InternalResponse::MirrorPage(page)) => mirror.accept_page(node, *page),
            Ok(_) => mirror.retry_ns = now.after_ms(UNRESOLVED_RETRY_MS),
            Err(Error::ViewLost) => mirror.lost_view = Some(view),
            Err(_) => mirror.record_failure(now),
        }
    }
}

impl MirrorShard {
    fn accept_page(&mut self, node: &NodeContext, page: MirrorPage) {
        let received = ReceivedPage::decode(page).map_err(|error| Error::Corruption {
            detail: format!(
                "cannot decode a batch of mirror data received from the home zone: {error}"
            ),
        });
        match node.ok_or_report(received) {
            Some(received) => {
                self.failures = 0;
                self.page = Some(received);
            }
            None => self.record_failure(node.now),
        }
    }

    /// Records a failed page request and schedules a retry. After too many consecutive failures,
    /// the snapshot being fetched is reported to the coordinator as unreadable.
    fn record_failure(&mut self, now: Now) {
        self.failures += 1;
        self.retry_ns = now.after_ms(RETRY_MS);
        if self.failures >= MIRROR_FETCH_FAILURES_MAX {
            self.lost_view = self.order.as_ref().map(|order| order.cut.view);
        }
    }
}
