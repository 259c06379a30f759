//! Measures replication lag: the writes that this zone has not yet delivered to each other zone.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{Request, Response, ZoneLag};
use meridian_core::catalog::{Mode, Policy};
use meridian_proto::admin::v1 as pb;

use super::{AdminService, By, Subject, odd};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::cores::Kind;

/// Timeout of one attempt. A leader that does not respond within this time is considered
/// unreachable, and another one may have been elected.
const ANSWER: Duration = Duration::from_secs(1);

impl AdminService {
    pub(in crate::service) async fn lag_rows(
        &self,
        name: &str,
        by: By,
    ) -> Result<Vec<pb::LagRow>, Failure> {
        self.each(name, by, |subject| self.lag_of(subject)).await
    }

    async fn lag_of(&self, subject: Subject) -> Result<Vec<pb::LagRow>, Error> {
        let shared = &self.calls.shared;
        if !hands_over(&subject.policy, shared.zone) {
            return Ok(Vec::new());
        }
        let keyspace = subject.id;
        let asks = subject.shards().map(|shard| Ask {
            kind: Kind::Admin,
            keyspace,
            shard,
            request: Request::Lag { keyspace, shard },
            verdict: subject.verdict,
        });
        let answers = self.calls.ask(asks.collect(), subject.timeout.min(ANSWER));
        let mut sums: BTreeMap<ZoneId, Sum> = BTreeMap::new();
        for answer in answers.await {
            let Response::Lag(lags) = answer? else {
                return Err(odd());
            };
            for lag in lags {
                sums.entry(lag.to).or_default().add(lag);
            }
        }
        // The leaders of a `sync` keyspace may be in several zones. The lag is relative to those
        // leaders, not to this zone.
        let from = match subject.policy.serving_zone(shared.zone) {
            ZoneId::GLOBAL => ZoneId::GLOBAL.to_string(),
            _ => shared.zone_name.clone(),
        };
        let rows = sums.iter().map(|(to, sum)| row(&subject, &from, *to, sum));
        Ok(rows.collect())
    }
}

/// Returns whether `zone` can report lag for a keyspace with this policy.
///
/// A mirror sends no writes, and neither does a zone that does not store the keyspace. In a `sync`
/// keyspace, one log spans the zones, so any node can query its leader.
fn hands_over(policy: &Policy, zone: ZoneId) -> bool {
    match policy.mode {
        Mode::Async => policy.zones.contains(&zone),
        Mode::Sync => true,
        Mode::Snapshot => policy.home == Some(zone),
    }
}

/// The lag of one zone, aggregated over several shards.
#[derive(Debug, Default)]
struct Sum {
    lag_ms: u64,
    entries: u64,
    bytes: u64,
    untold: u32,
}

impl Sum {
    fn add(&mut self, lag: ZoneLag) {
        self.lag_ms = self.lag_ms.max(lag.lag_ms);
        self.entries = self.entries.saturating_add(lag.entries);
        self.bytes = self.bytes.saturating_add(lag.bytes);
        self.untold = self.untold.saturating_add(u32::from(!lag.is_told()));
    }
}

fn row(subject: &Subject, from: &str, to: ZoneId, lag: &Sum) -> pb::LagRow {
    let to = subject.catalog.zones.get(&to);
    let bound = subject.policy.max_lag_ms;
    pb::LagRow {
        from: from.to_owned(),
        to: to.cloned().unwrap_or_default(),
        keyspace: subject.name.clone(),
        lag_ms: lag.lag_ms,
        entries: lag.entries,
        bytes: lag.bytes,
        breach: bound.is_some_and(|bound| lag.lag_ms > bound),
        untold_shards: lag.untold,
    }
}
