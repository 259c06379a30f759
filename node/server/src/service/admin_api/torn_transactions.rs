//! The `Transactions` service of `admin.v1`, which runs the core's search for torn transactions.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::request::ShardRequest;
use meridian_core::api::transaction_log::LogQuery;
use meridian_core::catalog::users::Permission;
use meridian_core::transactions::torn_search::{Omission, TornReport, TornSearch, TornTransaction};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::transactions_server::Transactions;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{AdminCtx, authorize_operator};
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::limits::PAGE_BYTES_MAX;
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_keyspace;
use crate::usage::RequestKind;

/// The timeout for one round of pages.
const ROUND_TIME_MAX: Duration = Duration::from_secs(3);

/// The pause after a failed request, in which a shard can elect a leader.
const RETRY_DELAY: Duration = Duration::from_millis(300);

impl AdminService {
    async fn search_torn(
        &self,
        name: &str,
        (authorized, timeout): AdminCtx,
    ) -> Result<TornReport, ApiError> {
        let catalog = self.calls.cluster.catalog();
        let keyspace = find_keyspace(&self.calls, &catalog, name)?;
        let mut search =
            TornSearch::new(&catalog, keyspace, self.calls.cluster.clock.now().wall_ms);
        let call = |query: LogQuery| CoreCall {
            kind: RequestKind::Admin,
            keyspace: keyspace.id,
            shard: query.group.shard,
            request: ShardRequest::TransactionLog(query).into(),
            authorized,
        };

        // An incomplete report is of more use than a timeout.
        let deadline = Instant::now() + timeout * 4 / 5;
        loop {
            let calls: Vec<CoreCall> = search.queries().into_iter().map(call).collect();
            let time_left = deadline.saturating_duration_since(Instant::now());
            if calls.is_empty() || time_left.is_zero() {
                break;
            }

            let results = self
                .calls
                .call_all(calls, time_left.min(ROUND_TIME_MAX))
                .await;
            let has_failed = results.iter().any(Result::is_err);
            search.record(results);
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }

        let report = tokio::task::spawn_blocking(|| search.finish()).await;
        report.map_err(|_panic| ApiError::unexpected_response())
    }
}

/// Converts a report. If it exceeds a response, the certain transactions come before the others, and the
/// newest before the older ones.
fn report_to_wire(report: TornReport) -> pb::TornResponse {
    let mut omissions: Vec<_> = report.omissions.iter().map(omission_to_wire).collect();
    let mut transactions: Vec<_> = report
        .transactions
        .into_iter()
        .map(transaction_to_wire)
        .collect();

    transactions.sort_by_key(|found| Reverse((found.certain, found.at_ms)));
    let (count, mut bytes) = (transactions.len(), 0);
    transactions.retain(|found| {
        bytes += found.encoded_len() + 8;
        bytes <= PAGE_BYTES_MAX
    });
    transactions.sort_by_key(|found| found.at_ms);

    if transactions.len() < count {
        omissions.push(pb::TornOmission {
            reason: "TOO_MANY".to_owned(),
            message: format!(
                "{} further transactions do not fit in the report",
                count - transactions.len()
            ),
            since_ms: 0,
        });
    }
    pb::TornResponse {
        lost_zones: report.lost_zones,
        transactions,
        omissions,
    }
}

fn transaction_to_wire(found: TornTransaction) -> pb::TornTransaction {
    pb::TornTransaction {
        id: found.id.to_be_bytes().to_vec().into(),
        at_ms: found.at_ms,
        shards: found.shards.into(),
        surviving_shards: found.surviving_shards.len().saturating_as(),
        surviving_keys: found.surviving_keys.into_iter().collect(),
        certain: found.is_certain,
    }
}

fn omission_to_wire(omission: &Omission) -> pb::TornOmission {
    let (reason, message) = match omission {
        Omission::Altered => ("ALTERED", "the keyspace was altered after the loss, which discarded its records".to_owned()),
        Omission::Recovering => ("RECOVERING", "a retirement or a rebuild is still in progress; ask again when it has finished".to_owned()),
        Omission::ZoneUnavailable(zone) => ("ZONE_UNAVAILABLE", format!("zone {zone} did not return its records in time; check kv status, or raise --timeout")),
        Omission::InterruptedAntiEntropy => ("INTERRUPTED_ANTI_ENTROPY", "the loss interrupted an anti-entropy round, which may have torn any transaction that it carried".to_owned()),
        Omission::RecordsStartAt(_) => ("RECORDS_TOO_SHORT", "the records do not reach back far enough before the loss".to_owned()),
    };
    pb::TornOmission {
        reason: reason.to_owned(),
        message,
        since_ms: if let Omission::RecordsStartAt(at_ms) = omission {
            *at_ms
        } else {
            0
        },
    }
}

#[tonic::async_trait]
impl Transactions for AdminService {
    async fn torn(
        &self,
        request: Request<pb::TornRequest>,
    ) -> Result<Response<pb::TornResponse>, Status> {
        authorize_operator(&request)?;
        // The report names keys.
        let ctx =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let report = self.search_torn(&request.get_ref().keyspace, ctx).await;
        let report = report.map_err(|error| error.to_status())?;
        Ok(Response::new(report_to_wire(report)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_that_exceeds_a_response_keeps_the_certain_transactions_and_says_so() {
        let torn = |at_ms: u64| TornTransaction {
            id: at_ms.into(),
            at_ms,
            shards: 2,
            surviving_shards: [meridian_core::ids::ShardId(0)].into(),
            surviving_keys: [vec![b'k'; PAGE_BYTES_MAX / 3].into()].into(),
            is_certain: at_ms == 0,
        };
        let response = report_to_wire(TornReport {
            transactions: (0..5).map(torn).collect(),
            ..TornReport::default()
        });

        let kept: Vec<u64> = response
            .transactions
            .iter()
            .map(|found| found.at_ms)
            .collect();
        assert_eq!(
            (kept, &*response.omissions[0].reason),
            (vec![0, 4], "TOO_MANY")
        );
    }
}
