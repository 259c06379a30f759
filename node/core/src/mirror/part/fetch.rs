//! Fetches a shard's pages one at a time, from the home zone node that the cut names, until the
//! generation is complete.

use super::{Arrived, Part};
use crate::api::inner::{InnerRequest, InnerResponse, MirrorFetch};
use crate::api::mirror::MirrorPage;
use crate::api::request::Response;
use crate::desk::pending::{MirrorAsk, Own};
use crate::desk::{Question, To};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_FETCH_FAILURES_MAX, MIRROR_FETCHES_MAX};
use crate::mirror::Mirrors;
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::time::Now;

/// Timeout for a page request, in milliseconds.
const FETCH_MS_MAX: u64 = 5_000;

/// Delay before retrying while the source shard has unresolved prepared transactions, in
/// milliseconds.
const WAIT_MS: u64 = 50;

/// Delay before retrying a failed page request, in milliseconds.
const RETRY_MS: u64 = 200;

impl Mirrors {
    pub(in crate::mirror) fn tick_parts(&mut self, node: &Node, groups: &Groups) -> Vec<Question> {
        let parts: Vec<(KeyspaceId, ShardId)> = self.parts.keys().copied().collect();
        let pages = parts.into_iter();
        pages
            .filter_map(|place| self.next_page(node, groups, place))
            .collect()
    }

    /// Returns the request for a shard's next page, if the shard needs one and may send it now.
    pub(super) fn next_page(
        &mut self,
        node: &Node,
        groups: &Groups,
        place: (KeyspaceId, ShardId),
    ) -> Option<Question> {
        let now = node.now;
        let asking = self.parts.values().filter(|part| part.asking).count();
        let is_fresh = |part: &Part| part.newest().is_none() && part.open_order().is_some();
        let is_fresh = self.parts.get(&place).is_some_and(is_fresh);
        let base = is_fresh.then(|| self.base_of(node, groups, place));
        let base = base.flatten();
        let part = self.parts.get_mut(&place)?;
        if asking >= MIRROR_FETCHES_MAX
            || !part.idle()
            || part.is_stray()
            || now.mono_ns < part.retry_ns
        {
            return None;
        }
        let order = part.open_order()?;
        let (keyspace, shard) = place;
        let source = order.cut.pins.get(usize::from(shard.0)).copied()?;
        let view = order.cut.view;
        let since = part.newest().filter(|_| !part.lags);
        let since = since.map(|held| (held.source, held.index));
        let partial = part.state.partial.as_ref();
        let from = partial.map(|partial| partial.from.clone());
        let from = from.unwrap_or_default();
        // If the local data cannot be read, no hashes are sent, and the source sends all records.
        let known = base.as_ref().map(|base| base.ranges(&*node.engine, &from));
        let known = known
            .and_then(|known| node.reported(known))
            .unwrap_or_default();
        part.base = base;
        part.known.clone_from(&known);
        part.asking = true;
        let fetch = InnerRequest::MirrorFetch(MirrorFetch {
            keyspace,
            shard,
            view,
            zone: node.zone(),
            since,
            from,
            known,
        });
        let ask = MirrorAsk::Page { shard, view };
        let own = (Own::Mirror { keyspace, ask }, now.after_ms(FETCH_MS_MAX));
        Some(Question::new(To::Node(source), fetch, own))
    }

    /// Handles the response to a page request, or its failure.
    pub(in crate::mirror) fn page_arrived(
        &mut self,
        node: &Node,
        place: (KeyspaceId, ShardId),
        view: u64,
        result: Result<Response, Error>,
    ) {
        let now = node.now;
        let Some(part) = self.parts.get_mut(&place) else {
            return;
        };
        part.asking = false;
        if part.open_order().is_none_or(|order| order.cut.view != view) {
            return;
        }
        let answer = match result {
            Ok(Response::Inner(inner)) => Ok(*inner),
            Ok(_) => return,
            Err(error) => Err(error),
        };
        match answer {
            Ok(InnerResponse::MirrorPage(page)) => part.take_page(node, *page),
            Ok(_) => part.retry_ns = now.after_ms(WAIT_MS),
            Err(Error::ViewLost) => part.lost = Some(view),
            Err(_) => part.fail(now),
        }
    }
}

impl Part {
    fn take_page(&mut self, node: &Node, page: MirrorPage) {
        let arrived = Arrived::open(page).map_err(|error| Error::Corruption {
            detail: format!(
                "cannot decode a batch of mirror data received from the home zone: {error}"
            ),
        });
        match node.reported(arrived) {
            Some(arrived) => {
                self.failures = 0;
                self.page = Some(arrived);
            }
            None => self.fail(node.now),
        }
    }

    /// Records a failed page request and schedules a retry. After too many consecutive failures,
    /// the cut is reported as lost.
    fn fail(&mut self, now: Now) {
        self.failures += 1;
        self.retry_ns = now.after_ms(RETRY_MS);
        if self.failures >= MIRROR_FETCH_FAILURES_MAX {
            self.lost = self.order.as_ref().map(|order| order.cut.view);
        }
    }
}
