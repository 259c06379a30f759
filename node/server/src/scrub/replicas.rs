//! The second half of a scrub: compares this node's replica of each shard with another replica.
//!
//! Each node compares its replica with that of the next voter, so every replica takes part. A third
//! replica is read only if those two differ, to determine which of them is wrong.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::catalog::GroupRecord;
use meridian_core::config::BugSwitch;
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_core::limits::SCRUB_SLICE_BYTES;
use meridian_core::scrub::comparison::{
    PageComparison, PageDifference, PageHashes, PageRequest, ReplicaSide, read_page,
};
use meridian_proto::peer::v1::{PageHashesRequest, PageHashesResponse};
use meridian_storage::Engine;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Scrubber;
use crate::status::scrub::{ScrubPosition, ShardMismatch, replicated_groups};
use crate::support::task::read_blocking;

/// How long a comparison waits for one reading. A replica that is further behind is skipped.
const READING_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a replica that is behind is read again.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// Hashes a page of this node's replica. Returns `None` if the replica cannot provide it now.
async fn read_own_page(engine: &Arc<dyn Engine>, request: &PageRequest) -> Option<PageHashes> {
    let (engine, request) = (Arc::clone(engine), request.clone());
    let page = read_blocking(move || Ok(read_page(&*engine.uncached_view()?, &request))).await;
    let page = page.map_err(meridian_core::Error::from).flatten();
    page.inspect_err(|error| tracing::warn!(%error, "cannot read a replica for a comparison"))
        .ok()?
}

/// Serves the pages of this node's replicas to the scrubs of other nodes.
#[derive(Clone)]
pub(crate) struct PageReader(pub(crate) Arc<dyn Engine>);

impl std::fmt::Debug for PageReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PageReader")
    }
}

impl PageReader {
    pub(crate) async fn serve(
        &self,
        request: &PageHashesRequest,
    ) -> Result<PageHashesResponse, Status> {
        let invalid = |error| {
            Status::invalid_argument(format!("invalid request for the hashes of a page: {error}"))
        };
        let request = postcard::from_bytes(&request.request).map_err(invalid)?;
        let page = postcard::to_stdvec(&read_own_page(&self.0, &request).await);
        let page = page.map_err(|error| Status::internal(error.to_string()))?;
        Ok(PageHashesResponse { page: page.into() })
    }
}

impl Scrubber {
    /// Compares one page of the first shard from `shard` on. Returns the next position, or `None`
    /// after the last shard, and the bytes read.
    pub(super) async fn compare_page(
        &self,
        pass: u64,
        shard: (KeyspaceId, ShardId),
        from: Vec<u8>,
    ) -> (Option<ScrubPosition>, u64) {
        let cluster = &self.calls.cluster;
        let catalog = cluster.catalog();
        let place = |group: &GroupRecord| (group.id.keyspace, group.id.shard);
        let mut groups = replicated_groups(&catalog, cluster.local.id).into_iter();
        let Some(group) = groups.find(|group| place(group) >= shard) else {
            return (None, 0);
        };
        let from = if place(group) == shard {
            from
        } else {
            Vec::new()
        };
        let mut peers: Vec<NodeId> = catalog.data_nodes(group).collect();
        peers.retain(|node| *node != cluster.local.id);
        peers.retain(|node| cluster.reachability.unreachable_for(*node).is_none());
        peers.sort_by_key(|node| (*node < cluster.local.id, *node));
        let (mut bytes, mut results) = (0, Vec::new());
        for peer in peers {
            let difference = self.compare_with(peer, group.id, &from, &mut bytes).await;
            results.extend(difference.map(|difference| (peer, difference)));
            if results.len() > 1 || results.iter().any(|(_, difference)| difference.is_empty()) {
                break;
            }
        }
        self.record_results(pass, group.id, &results);
        let (keyspace, shard) = place(group);
        let next = match results.into_iter().next().and_then(|(_, first)| first.next) {
            Some(from) => ScrubPosition::Replicas {
                shard: (keyspace, shard),
                from,
            },
            None => ScrubPosition::Replicas {
                shard: (keyspace, ShardId(shard.0 + 1)),
                from: Vec::new(),
            },
        };
        (Some(next), bytes)
    }

    fn record_results(&self, pass: u64, group: GroupId, results: &[(NodeId, PageDifference)]) {
        let tracker = &self.calls.status.scrub;
        let Some((peer, first)) = results.first() else {
            return tracker.record(pass, |found| found.shards_skipped += 1);
        };
        if first.is_empty() {
            return;
        }
        let is_outvoted = results
            .get(1)
            .is_some_and(|(_, second)| first.is_confirmed_by(second));
        let mismatch = ShardMismatch {
            group,
            peer: *peer,
            is_outvoted,
        };
        if tracker.record_mismatch(pass, mismatch) {
            tracing::error!(%group, %peer, is_outvoted, "this node's replica of a shard differs from another replica; see kv scrub --status");
            self.calls.publish_condition();
        }
    }

    /// Compares one page with the replica on `peer`. Returns `None` if either replica is unavailable.
    async fn compare_with(
        &self,
        peer: NodeId,
        group: GroupId,
        from: &[u8],
        bytes: &mut u64,
    ) -> Option<PageDifference> {
        let mut comparison = PageComparison::new(
            group,
            from.to_vec(),
            SCRUB_SLICE_BYTES,
            BugSwitch::default(),
        );
        loop {
            let (side, request) = comparison.next_reading();
            let page = timeout(READING_TIMEOUT, self.await_page(side, peer, request))
                .await
                .ok()??;
            *bytes += page.bytes;
            if let Some(difference) = comparison.record(page) {
                return Some(difference);
            }
        }
    }

    /// Reads a page as soon as the replica has caught up. Returns `None` if the peer is unreachable.
    async fn await_page(
        &self,
        side: ReplicaSide,
        peer: NodeId,
        request: &PageRequest,
    ) -> Option<PageHashes> {
        loop {
            let page = match side {
                ReplicaSide::Own => read_own_page(&self.engine, request).await,
                ReplicaSide::Peer => {
                    let request = PageHashesRequest {
                        request: postcard::to_stdvec(request).ok()?.into(),
                    };
                    let call = self.calls.links.call_peer(peer, |mut client| async move {
                        client.page_hashes(request).await
                    });
                    postcard::from_bytes(&call.await?.page).ok()?
                }
            };
            if page.is_some() {
                return page;
            }
            sleep(CATCH_UP_PAUSE).await;
        }
    }
}
