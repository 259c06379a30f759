//! Copies a predecessor's history into the group that replaces it in an alter.
//!
//! The successor's leader reads that history like a watcher, and proposes each page. The position is stored in
//! the shard, so the next leader continues there.

use crate::api::feed::{FeedCursor, InheritanceRequest};
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response};
use crate::api::watch::{ChangesQuery, ChangesRequest, WatchResult};
use crate::catalog::replication_peers::overlapping_groups;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::store::keys::{HistoryHeadKey, Inheritance};
use crate::tracker::wait_reason::InternalWait;
use crate::tracker::{CallTarget, InternalCall};

/// The deadline of a request, in addition to the delay of the links. A page that was proposed but not applied
/// within this time is requested again.
const PAGE_TIMEOUT_MS: u64 = 2_000;

/// How often failed requests double the deadline.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;

/// The pause after a failed request.
const RETRY_MS: u64 = 200;

/// The schedule of a successor's requests for the history of its predecessor.
#[derive(Default)]
pub(crate) struct InheritancePoll {
    /// The start of the page that is requested or proposed, and the time until which it is awaited.
    awaited: Option<(Option<FeedCursor>, u64)>,
    failures: u32,
}

impl InheritancePoll {
    /// Returns the request for the next page, if one is due.
    pub(crate) fn next_request(
        &mut self,
        group: &Group,
        node: &NodeContext,
    ) -> Option<InternalCall> {
        let source = source_of(group, node)?;
        let meta = group.shard()?.meta();
        if !group.has_applied_in_term() || meta.anti_entropy.is_some() {
            return None;
        }
        let inherited = node.ok_or_report(load(group, node))?;
        if inherited
            .as_ref()
            .is_some_and(|inherited| inherited.is_complete)
        {
            return None;
        }

        let after = inherited.map(|inherited| inherited.through);
        let is_awaited = |(start, until_ns): &(Option<FeedCursor>, u64)| {
            *start == after && node.now.mono_ns < *until_ns
        };
        if self.awaited.as_ref().is_some_and(is_awaited) {
            return None;
        }
        let timeout_ms = PAGE_TIMEOUT_MS << self.failures.min(TIMEOUT_DOUBLINGS_MAX);
        let deadline_ns = node
            .now
            .after_ms(timeout_ms + node.link_delays.longest_ms());
        self.awaited = Some((after.clone(), deadline_ns));

        let sharding = node.sharding(group.id.keyspace);
        let request = ChangesRequest::Inheritance(Box::new(InheritanceRequest {
            after,
            shard: group.id.shard,
            shards: sharding.shards,
            has_hash_tags: sharding.has_hash_tags,
        }));
        let read = Read {
            keyspace: source.keyspace,
            level: ReadLevel::Eventual,
            query: Query::Changes(Box::new(ChangesQuery {
                group: source,
                request,
            })),
            session: None,
        };
        let wait = (InternalWait::Inheritance(group.id), deadline_ns);
        Some(InternalCall::new(
            CallTarget::Leader(source),
            Request::from(read),
            wait,
        ))
    }

    /// Proposes the page in a response. After a failure, a later tick repeats the request.
    pub(crate) fn receive_page(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        result: Result<Response, Error>,
    ) {
        if let Ok(Response::Read(ReadResult::Changes(WatchResult::Inheritance(page)))) = result {
            self.failures = 0;
            if proposer.is_leader() && source_of(proposer.group(), node).is_some() {
                proposer.enqueue(Op::Inherit(page));
            }
        } else if let Some((_, until_ns)) = &mut self.awaited {
            self.failures = self.failures.saturating_add(1);
            *until_ns = node.now.after_ms(RETRY_MS);
        }
    }
}

/// Returns whether the group has all the history that it can inherit.
pub(crate) fn has_inherited(group: &Group, node: &NodeContext) -> Result<bool, Error> {
    Ok(source_of(group, node).is_none()
        || load(group, node)?.is_some_and(|inherited| inherited.is_complete))
}

/// Returns the group from which a successor inherits, preferably in this zone. There is none if the successor
/// has received all of its writes as effects.
fn source_of(group: &Group, node: &NodeContext) -> Option<GroupId> {
    let old = node.catalog.handover_source(group.id.keyspace)?;
    if group.shard()?.meta().changes_floor == 0 {
        return None;
    }
    let sources = overlapping_groups(&node.catalog, Some(old.id), group.id);
    let nearest = sources.min_by_key(|source| (source.disk_lost, source.id.zone != node.zone()));
    nearest.map(|source| source.id)
}

fn load(group: &Group, node: &NodeContext) -> Result<Option<Inheritance>, Error> {
    Ok(HistoryHeadKey::load(&*node.engine, group.id.into())?.and_then(|head| head.inherited))
}
