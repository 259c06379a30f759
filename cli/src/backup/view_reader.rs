//! Reads an open view (a read-only snapshot that the nodes hold) of a keyspace, shard by shard.

use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use futures::future::join_all;
use meridian_backup::ContentDigest;
use meridian_client::Error;
use meridian_client::proto::admin::v1 as wire;

use super::zone_nodes::{self, ZoneNodes};
use crate::commands::keyspaces::request_name;

/// Interval between the requests that keep a view open. Nodes close a view that has not been used
/// for 30 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(super) struct ViewReader<'a> {
    pub(super) nodes: &'a ZoneNodes,
    pub(super) keyspace: &'a wire::Keyspace,
    /// The view's token, or `None` to read any replica or mirror, whose data may be stale.
    pub(super) view: Option<&'a Bytes>,
}

impl ViewReader<'_> {
    /// Requests one page of a shard's data from the view. The request also keeps the view open for
    /// that shard.
    pub(super) async fn read_page(
        &self,
        shard: u32,
        want: wire::Want,
        since: Option<wire::LogPlace>,
        from: Bytes,
    ) -> Result<wire::ChangedResponse, Error> {
        let request = wire::ChangedRequest {
            keyspace: request_name(&self.keyspace.name, self.keyspace.hash_tags),
            view: self.view.cloned().unwrap_or_default(),
            stale: self.view.is_none(),
            large_maps: true,
            shard,
            since,
            from,
            want: want.into(),
        };
        let node_index = usize::try_from(shard).unwrap_or(0);
        let call = |node: meridian_client::NodeAdmin| {
            let request = request.clone();
            async move { node.backup_changed(request).await }
        };
        self.nodes.call_any(node_index, call).await
    }

    /// Returns the checksum of all keys and values in `shard`, as computed by its nodes.
    pub(super) async fn digest(&self, shard: u32) -> Result<ContentDigest, Error> {
        let (mut digest, mut from) = (ContentDigest::default(), Bytes::new());
        loop {
            let page = self
                .read_page(shard, wire::Want::Digest, None, from)
                .await?;
            let range = ContentDigest::from_wire(&page.digest);
            digest = digest.combine(range.ok_or_else(|| zone_nodes::invalid_response("digest"))?);
            if page.next.is_empty() {
                return Ok(digest);
            }
            from = page.next;
        }
    }

    /// Sends a request for the last of `shards` shards. The nodes serve the first shard of a keyspace
    /// that has been split only after that.
    pub(super) async fn confirm_shard_count(&self, shards: usize) -> Result<(), Error> {
        let last = shards.saturating_sub(1).saturating_as::<u32>();
        let page = self.read_page(last, wire::Want::Nothing, None, Bytes::new());
        page.await.map(|_page| ())
    }

    /// Keeps the view open by sending a periodic request for every shard. Never returns.
    ///
    /// Errors are ignored: if the view is lost, the next read reports that.
    pub(super) async fn keep_open(&self, shards: u32) {
        loop {
            tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
            let requests = (0..shards).map(|shard| async move {
                let page = self.read_page(shard, wire::Want::Nothing, None, Bytes::new());
                page.await.map(|_page| ())
            });
            let _results: Vec<Result<(), Error>> = join_all(requests).await;
        }
    }
}
