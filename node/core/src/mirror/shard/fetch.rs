//! Fetches a snapshot of one shard, a page at a time, from the node in the home zone that holds it
//! or from the shard's other replica in this zone.

use bytes::Bytes;

use super::{MirrorShard, ReceivedPage};
use crate::api::internal_requests::{
    InternalRequest, InternalResponse, MirrorFetch, MirrorPartnerFetch,
};
use crate::api::mirror::{MirrorBase, MirrorPage};
use crate::api::request::Response;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_FETCH_FAILURES_MAX, MIRROR_FETCHES_MAX, MIRROR_RESUME_FAILURES_MAX};
use crate::mirror::Mirrors;
use crate::mirror::predecessor_reuse::PredecessorCopy;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::time::Now;
use crate::tracker::wait_reason::{InternalWait, MirrorCall};
use crate::tracker::{CallTarget, InternalCall};

/// Timeout for a page request, in milliseconds.
const FETCH_TIMEOUT_MS: u64 = 5_000;

/// Timeout for a page request to the shard's other replica, in milliseconds.
const PARTNER_TIMEOUT_MS: u64 = 2_000;

/// Delay before retrying while the source does not have the page yet, in milliseconds. The home zone
/// waits for prepared transactions, and the other replica for its own pages.
const NOT_READY_RETRY_MS: u64 = 50;

/// Delay before retrying a failed page request, in milliseconds.
const RETRY_MS: u64 = 200;

/// The node from which a replica of a mirrored shard fetches a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mirror) enum PageSource {
    /// The node in the home zone that holds the cut.
    Home,
    /// The node with the shard's other replica in this zone.
    Partner,
}

impl Mirrors {
    pub(in crate::mirror) fn tick_shards(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<InternalCall> {
        for key in &self.busy_shards {
            let Some(mirror) = self.shards.get_mut(key) else {
                continue;
            };
            mirror.partner.expire(node.now);
            if node.has_mirror_standbys(key.0) {
                let oldest = mirror.oldest_retained();
                mirror
                    .gc_delay
                    .get_or_insert_default()
                    .tick(node.now, oldest);
            } else {
                mirror.gc_delay = None;
            }
        }
        self.request_pages(node, groups)
    }

    /// Returns the requests for the next pages of the shards that have waited the longest. The home
    /// zone would drop its view of a shard that waited until the others are complete.
    pub(super) fn request_pages(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<InternalCall> {
        let in_flight = self.busy().filter(|(_, mirror)| mirror.is_fetching).count();
        if in_flight >= MIRROR_FETCHES_MAX {
            return Vec::new();
        }
        let waiting = self.busy().filter(|(_, mirror)| mirror.may_fetch(node));
        let mut waiting: Vec<_> = waiting
            .map(|(key, mirror)| (mirror.requested_ns, *key))
            .collect();
        waiting.sort_unstable();

        let waiting = waiting.into_iter();
        let calls = waiting.filter_map(|(_, key)| self.request_next_page(node, groups, key));
        calls
            .take(MIRROR_FETCHES_MAX.saturating_sub(in_flight))
            .collect()
    }

    /// Returns the request for a shard's next page, if a node can provide it.
    fn request_next_page(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
        shard_key: (KeyspaceId, ShardId),
    ) -> Option<InternalCall> {
        self.shards.get_mut(&shard_key)?.requested_ns = node.now.mono_ns;
        let mirror = self.shards.get(&shard_key)?;
        match mirror.page_source(node, shard_key)? {
            PageSource::Partner => self
                .shards
                .get_mut(&shard_key)?
                .fetch_from_partner(node, shard_key),
            PageSource::Home => {
                let is_first_fill = mirror.newest().is_none();
                let base =
                    is_first_fill.then(|| self.find_predecessor_copy(node, groups, shard_key));
                self.shards
                    .get_mut(&shard_key)?
                    .fetch_from_home(node, shard_key, base.flatten())
            }
        }
    }

    /// Handles the response to a page request, or its failure.
    pub(in crate::mirror) fn on_page_response(
        &mut self,
        node: &NodeContext,
        shard_key: (KeyspaceId, ShardId),
        view: u64,
        source: PageSource,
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
            Ok(InternalResponse::MirrorPage(page)) => mirror.accept_page(node, source, *page),
            Ok(_) => mirror.retry_ns = now.after_ms(NOT_READY_RETRY_MS),
            Err(_) if source == PageSource::Partner => mirror.record_miss(now),
            Err(Error::ViewLost) => mirror.lost_view = Some(view),
            Err(_) if mirror.has_lost_source(node, shard_key.1) => mirror.lost_view = Some(view),
            Err(_) if mirror.is_interrupted(node, shard_key.1) => {
                mirror.failures = 0;
                mirror.retry_ns = now.after_ms(RETRY_MS);
            }
            Err(_) => mirror.record_failure(now),
        }
    }
}

impl MirrorShard {
    /// Returns whether the shard needs a page, and may request it now.
    fn may_fetch(&self, node: &NodeContext) -> bool {
        self.pending_order().is_some()
            && self.is_idle()
            && !self.has_stale_partial()
            && !self.lacks_space(node)
            && node.now.mono_ns >= self.retry_ns
    }

    /// Returns whether the home node that holds the cut of `shard` is down while its zone is
    /// reachable, and can therefore offer a new cut. During a partition, a transfer keeps its progress.
    fn has_lost_source(&self, node: &NodeContext, shard: ShardId) -> bool {
        let order = self.pending_order();
        let source = order.and_then(|order| order.cut.pins.get(usize::from(shard.0)));
        let down = source.filter(|source| node.is_down(**source));
        down.and_then(|source| node.catalog.nodes.get(source))
            .is_some_and(|source| {
                let mut nodes = node.catalog.nodes.iter();
                nodes.any(|(id, other)| other.zone == source.zone && !node.is_down(*id))
            })
    }

    /// Returns whether `shard` has stored a part of its cut, and cannot reach the node with the rest.
    fn is_interrupted(&self, node: &NodeContext, shard: ShardId) -> bool {
        let order = self.pending_order();
        let source = order.and_then(|order| order.cut.pins.get(usize::from(shard.0)));
        self.state.partial.is_some() && source.is_some_and(|source| node.is_down(*source))
    }

    /// Returns whether the next page must wait for disk space. A shard's first copy pauses early,
    /// unless it fits into one page. Later snapshots are replication, which only a full disk stops.
    fn lacks_space(&self, node: &NodeContext) -> bool {
        let is_first_copy = self.newest().is_none() && self.state.partial.is_some();
        node.is_disk_full() || (is_first_copy && node.is_short_of_space())
    }

    /// Returns the first key of the next page.
    fn next_key(&self) -> Bytes {
        let partial = self.state.partial.as_ref();
        partial
            .map(|partial| partial.from.clone())
            .unwrap_or_default()
    }

    /// Returns the request for the next page from the home zone. `base` is local data of the
    /// keyspace's predecessor, which the home zone need not send again.
    fn fetch_from_home(
        &mut self,
        node: &NodeContext,
        (keyspace, shard): (KeyspaceId, ShardId),
        base: Option<PredecessorCopy>,
    ) -> Option<InternalCall> {
        let cut = &self.pending_order()?.cut;
        let (view, source) = (cut.view, cut.pins.get(usize::from(shard.0)).copied()?);
        let since = self.newest().filter(|_| !self.is_behind);
        let since = since.map(|stored| (stored.source, stored.index));
        let from = self.next_key();
        // If the local data cannot be read, no hashes are sent, and the source sends all records.
        let known = base
            .as_ref()
            .map(|base| base.range_hashes(&*node.engine, &from));
        let known = known
            .and_then(|known| node.ok_or_report(known))
            .unwrap_or_default();
        self.base = base;
        self.sent_hashes.clone_from(&known);
        self.is_fetching = true;
        let fetch = MirrorFetch {
            keyspace,
            shard,
            view,
            zone: node.zone(),
            since,
            from,
            range_hashes: known,
        };
        let request = if node.has_mirror_standbys(keyspace) {
            let confirmed = self.partner.common_position(since);
            InternalRequest::MirrorReplicaFetch { fetch, confirmed }
        } else {
            InternalRequest::MirrorFetch(fetch)
        };
        let call = MirrorCall::Page { shard, view };
        let wait = (
            InternalWait::Mirror { keyspace, call },
            node.now.after_ms(FETCH_TIMEOUT_MS),
        );
        Some(InternalCall::new(CallTarget::Node(source), request, wait))
    }

    /// Returns the request for the next page from the shard's other replica.
    fn fetch_from_partner(
        &mut self,
        node: &NodeContext,
        (keyspace, shard): (KeyspaceId, ShardId),
    ) -> Option<InternalCall> {
        let (order, partner) = (
            self.pending_order()?,
            node.mirror_partner((keyspace, shard))?,
        );
        let view = order.cut.view;
        let request = InternalRequest::MirrorPartnerFetch(MirrorPartnerFetch {
            keyspace,
            shard,
            generation: order.generation,
            view,
            base: self.newest().map(|stored| MirrorBase {
                generation: stored.generation,
                view: stored.view,
                position: (stored.source, stored.index),
            }),
            from: self.next_key(),
        });
        self.is_fetching = true;
        let call = MirrorCall::PartnerPage { shard, view };
        let wait = (
            InternalWait::Mirror { keyspace, call },
            node.now.after_ms(PARTNER_TIMEOUT_MS),
        );
        Some(InternalCall::new(CallTarget::Node(partner), request, wait))
    }

    fn accept_page(&mut self, node: &NodeContext, source: PageSource, page: MirrorPage) {
        if let Some(order) = self
            .pending_order()
            .filter(|_| source == PageSource::Partner)
        {
            let base = MirrorBase {
                generation: order.generation,
                view: order.cut.view,
                position: (page.source, page.index),
            };
            self.partner.confirm(node.now, Some(base), base.generation);
            self.partner.misses = 0;
        }
        let received = ReceivedPage::decode(page).map_err(|error| Error::Corruption {
            detail: format!(
                "cannot decode a batch of mirror data received from another node: {error}"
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

    /// Records a failed request to the shard's other replica, and schedules a retry.
    fn record_miss(&mut self, now: Now) {
        self.partner.misses = self.partner.misses.saturating_add(1);
        let delay_ms = NOT_READY_RETRY_MS * u64::from(self.partner.misses);
        self.retry_ns = now.after_ms(delay_ms.min(RETRY_MS));
    }

    /// Records a failed page request and schedules a retry. After too many consecutive failures,
    /// the snapshot being fetched is reported to the coordinator as unreadable.
    fn record_failure(&mut self, now: Now) {
        self.failures += 1;
        self.retry_ns = now.after_ms(RETRY_MS);
        let failures_max = if self.state.partial.is_some() {
            MIRROR_RESUME_FAILURES_MAX
        } else {
            MIRROR_FETCH_FAILURES_MAX
        };
        if self.failures >= failures_max {
            self.lost_view = self.order.as_ref().map(|order| order.cut.view);
        }
    }
}
