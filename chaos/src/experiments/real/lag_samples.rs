//! Samples how far each zone lags behind the others, once for each step of the report's time series.

use std::collections::BTreeMap;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, ReadLevel, ReadOptions};
use meridian_core::catalog::Mode;

use crate::experiments::time_series;
use crate::experiments::workloads::stage::KEYSPACE;
use crate::workloads::WorkloadSession;

/// The lag in milliseconds, by zone. A zone whose lag is unknown has no entry.
type ZoneLags = BTreeMap<String, u64>;

/// The lags at regular intervals from the start of the load.
pub(super) struct LagSamples {
    step_ms: u64,
    lags: Vec<ZoneLags>,
}

impl LagSamples {
    /// Samples with one client for each zone, until the session stops. `length_ms` is the planned length of the run.
    pub(super) async fn collect(
        clients: Vec<Client>,
        mode: Mode,
        length_ms: u64,
        session: WorkloadSession,
    ) -> Self {
        let step_ms = time_series::step_ms(length_ms);
        let step = Duration::from_millis(step_ms);
        let mut ticks = tokio::time::interval(step);

        let mut lags = Vec::new();
        while !session.is_stopped() {
            ticks.tick().await;
            lags.push(match clients.first() {
                Some(client) if mode != Mode::Snapshot => backlog_ages(client, KEYSPACE).await,
                Some(_) | None => snapshot_ages(&clients, step).await,
            });
        }
        Self { step_ms, lags }
    }

    /// Returns the lag of `zone` at the time `at_ms`, if it is known.
    pub(super) fn lag_ms(&self, zone: &str, at_ms: u64) -> Option<u64> {
        let lags = self
            .lags
            .get((at_ms / self.step_ms).saturating_as::<usize>())?;
        lags.get(zone).copied()
    }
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
