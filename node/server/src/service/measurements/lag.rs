//! Measures replication lag: the writes that this zone has not yet delivered to each other zone.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{Response, ShardRequest, ZoneLag};
use meridian_core::catalog::{Mode, Policy};
use meridian_proto::admin::v1 as pb;

use super::{AdminCtx, AdminService, MeasuredKeyspace, unexpected_response};
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::usage::RequestKind;

/// Timeout of one attempt to query the shard leaders for their lag. A leader that does not respond
/// within this time is considered unreachable, and another one may have been elected.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

impl AdminService {
    pub(in crate::service) async fn lag_rows(
        &self,
        name: &str,
        ctx: AdminCtx,
    ) -> Result<Vec<pb::LagRow>, ApiError> {
        self.measure_keyspaces(name, ctx, |target| self.keyspace_lag(target))
            .await
    }

    async fn keyspace_lag(&self, target: MeasuredKeyspace) -> Result<Vec<pb::LagRow>, Error> {
        let cluster = &self.calls.cluster;
        if !can_report_lag(&target.policy, cluster.local.zone) {
            return Ok(Vec::new());
        }
        let keyspace = target.id;
        let requests = target.shards().map(|shard| CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard,
            request: ShardRequest::Lag { keyspace, shard }.into(),
            authorized: target.authorized,
        });
        let results = self
            .calls
            .call_all(requests.collect(), target.timeout.min(ATTEMPT_TIMEOUT));
        let mut sums: BTreeMap<ZoneId, LagTotals> = BTreeMap::new();
        for result in results.await {
            let Response::Lag(lags) = result? else {
                return Err(unexpected_response());
            };
            for lag in lags {
                sums.entry(lag.to).or_default().add(lag);
            }
        }
        // The leaders of a `sync` keyspace may be in several zones. The lag is relative to those
        // leaders, not to this zone.
        let from = match target.policy.serving_zone(cluster.local.zone) {
            ZoneId::GLOBAL => ZoneId::GLOBAL.to_string(),
            _ => cluster.local.zone_name.clone(),
        };
        let rows = sums
            .iter()
            .map(|(to, sum)| lag_row(&target, &from, *to, sum));
        Ok(rows.collect())
    }
}

/// Returns whether `zone` can report lag for a keyspace with this policy.
///
/// A mirror sends no writes, and neither does a zone that does not store the keyspace. In a `sync`
/// keyspace, one log spans the zones, so any node can query its leader.
fn can_report_lag(policy: &Policy, zone: ZoneId) -> bool {
    match policy.mode {
        Mode::Async => policy.zones.contains(&zone),
        Mode::Sync => true,
        Mode::Snapshot => policy.home == Some(zone),
    }
}

/// The lag of one zone, aggregated over several shards.
#[derive(Debug, Default)]
struct LagTotals {
    lag_ms: u64,
    entries: u64,
    bytes: u64,
    unreported_shards: u32,
}

impl LagTotals {
    fn add(&mut self, lag: ZoneLag) {
        self.lag_ms = self.lag_ms.max(lag.lag_ms);
        self.entries = self.entries.saturating_add(lag.entries);
        self.bytes = self.bytes.saturating_add(lag.bytes);
        self.unreported_shards = self
            .unreported_shards
            .saturating_add(u32::from(!lag.is_reported()));
    }
}

fn lag_row(target: &MeasuredKeyspace, from: &str, to: ZoneId, lag: &LagTotals) -> pb::LagRow {
    let to = target.catalog.zones.get(&to);
    let bound = target.policy.max_lag_ms;
    pb::LagRow {
        from: from.to_owned(),
        to: to.cloned().unwrap_or_default(),
        keyspace: target.name.clone(),
        lag_ms: lag.lag_ms,
        entries: lag.entries,
        bytes: lag.bytes,
        breach: bound.is_some_and(|bound| lag.lag_ms > bound),
        untold_shards: lag.unreported_shards,
    }
}
