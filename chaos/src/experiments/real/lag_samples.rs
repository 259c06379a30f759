//! Samples how far each zone lags behind the others, once for each step of the report's time series.

use std::collections::BTreeMap;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, ReadLevel, ReadOptions};
use meridian_core::catalog::Mode;

use crate::experiments::time_series;

/// The lag in milliseconds, by zone. A zone whose lag is unknown has no entry.
type ZoneLags = BTreeMap<String, u64>;

/// Samples with one client for each zone.
pub(super) async fn collect(
    clients: Vec<Client>,
    keyspace: &str,
    mode: Mode,
    length_ms: u64,
) -> Vec<ZoneLags> {
    let step = Duration::from_millis(time_series::step_ms(length_ms));
    let mut ticks = tokio::time::interval(step);

    let mut lags = Vec::new();
    for _ in 0..length_ms / time_series::step_ms(length_ms) {
        ticks.tick().await;
        lags.push(match clients.first() {
            Some(client) if mode != Mode::Snapshot => backlog_ages(client, keyspace).await,
            Some(_) | None => snapshot_ages(&clients, step).await,
        });
    }
    lags
}

async fn backlog_ages(client: &Client, keyspace: &str) -> ZoneLags {
    let admin = client.admin();
    let responses = admin.each_zone(|node| async move {
        node.lag(admin::LagRequest {
            keyspace: keyspace.to_owned(),
        })
        .await
    });

    let mut lags = ZoneLags::new();
    for row in responses
        .await
        .into_iter()
        .flatten()
        .flat_map(|response| response.rows)
    {
        let lag = lags.entry(row.to).or_insert(0);
        *lag = row.lag_ms.max(*lag);
    }
    lags
}

/// Asks each mirror itself, because the home zone may be unreachable.
async fn snapshot_ages(clients: &[Client], timeout: Duration) -> ZoneLags {
    let options = ReadOptions::level(ReadLevel::Eventual);
    let mut lags = ZoneLags::new();
    for client in clients {
        if let Ok(Ok(read)) = tokio::time::timeout(timeout, client.get("probe-0", &options)).await
            && let Some(age) = read.mirror.and(read.staleness)
        {
            lags.insert(read.served_by.zone, age.as_millis().saturating_as());
        }
    }
    lags
}
