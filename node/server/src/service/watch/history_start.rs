//! Finds out how far back the history of each keyspace reaches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_core::api::watch::{ChangesRequest, WatchResult};
use meridian_core::catalog::{GroupRecord, Keyspace};
use meridian_core::ids::{KeyspaceId, ShardId};

use super::change_source::{changes_call, changes_result};
use crate::access::Authorized;
use crate::core_client::CoreClient;

/// Returns the time since which all shards that serve this zone have kept their changes, or 0 if they have all.
/// Omits the keyspaces of which a shard does not respond.
pub(in crate::service) async fn history_starts(
    calls: &CoreClient,
    timeout: Duration,
) -> BTreeMap<KeyspaceId, u64> {
    let (catalog, zone) = (calls.cluster.catalog(), calls.cluster.local.zone);
    let deadline = Instant::now() + timeout;

    // One keyspace at a time, so that thousands of shards do not fill the cores' queues.
    let mut starts = BTreeMap::new();
    let keyspaces: Vec<&Keyspace> = catalog.open_keyspaces().collect();
    for keyspace in keyspaces {
        if Instant::now() >= deadline {
            break;
        }
        let mut shards = Vec::new();
        for shard in 0..keyspace.shards {
            shards.push(start_of(
                calls,
                catalog.serving_group(keyspace.id, ShardId(shard), zone),
                timeout,
            ));
        }
        let times: Option<Vec<u64>> = join_all(shards).await.into_iter().collect();
        starts.extend(times.and_then(|times| Some((keyspace.id, times.into_iter().max()?))));
    }
    starts
}

async fn start_of(
    calls: &CoreClient,
    group: Option<&GroupRecord>,
    timeout: Duration,
) -> Option<u64> {
    let call = changes_call(group?.id, ChangesRequest::Oldest, Authorized::internal())
        .with_forwarding(true);
    let Ok(WatchResult::Feed(page)) = changes_result(calls.call(call, timeout).await) else {
        return None;
    };
    Some(
        page.through
            .expired_ms
            .min(page.first_logged_ms.unwrap_or(u64::MAX)),
    )
}
