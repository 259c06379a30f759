//! Finds out how far back the history of each keyspace reaches.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_core::api::watch::{ChangesRequest, WatchResult};
use meridian_core::catalog::{Catalog, GroupRecord, Keyspace};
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
        let since_ms = served_since_ms(calls, &catalog, keyspace);
        starts.extend(times.map(|times| (keyspace.id, times.into_iter().fold(since_ms, u64::max))));
    }
    starts
}

/// Returns the time of the oldest change that the keyspace's `--history` allows a watch to receive.
pub(super) fn served_since_ms(calls: &CoreClient, catalog: &Catalog, keyspace: &Keyspace) -> u64 {
    let length_ms = catalog.settings(keyspace).history_ms.filter(|ms| *ms > 0);
    length_ms.map_or(0, |ms| calls.cluster.clock.now().wall_ms.saturating_sub(ms))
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
