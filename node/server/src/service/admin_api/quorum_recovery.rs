//! The `Recover` RPC, which drives a [`RecoveryCoordinator`] on the node that receives it.

use std::time::{Duration, Instant};

use meridian_core::Error;
use meridian_core::api::quorum_recovery::RecoveryRequest;
use meridian_core::api::request::{LocalRequest, Request};
use meridian_core::error::EffectStatus;
use meridian_core::ids::ShardId;
use meridian_core::quorum_recovery::{
    KeyspaceOutlook, KeyspaceState, LostMembers, PartialTransaction, RecoveryAction,
    RecoveryCoordinator, RecoveryError, RecoveryPlan,
};
use meridian_proto::admin::v1 as pb;

use super::AdminCtx;
use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::core_client::{CoreCall, control_call};
use crate::service::AdminService;

/// Timeout of one step on one core, after which it is sent again.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before a step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The part of a call's timeout that is kept for the response, so that the caller gets the cause.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

impl AdminService {
    /// Returns the plan of a recovery, or carries out the accepted one.
    pub(super) async fn recover_cluster(
        &self,
        request: pb::RecoverRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::RecoverResponse, ApiError> {
        let deadline = Instant::now() + timeout.saturating_sub(RESPONSE_MARGIN);
        let lost = LostMembers {
            zones: request.lost_zones.into_iter().collect(),
            nodes: request.lost_nodes.into_iter().collect(),
        };
        let accepted_plan = Some(request.accepted_plan).filter(|id| !id.is_empty());
        let cluster = &self.calls.cluster;
        let mut coordinator =
            RecoveryCoordinator::new(cluster.local.id, cluster.catalog(), lost, accepted_plan);
        loop {
            let obstacle = match coordinator
                .advance()
                .map_err(|error| ApiError::invalid("INVALID_ARGUMENT", error.to_string()))?
            {
                RecoveryAction::Report(plan) => return Ok(plan_to_wire(plan)),
                RecoveryAction::Wait => "the surviving nodes have not all resumed yet".to_owned(),
                RecoveryAction::Send(steps) => {
                    let timeout = deadline
                        .saturating_duration_since(Instant::now())
                        .clamp(RETRY_DELAY, STEP_TIMEOUT);
                    match self
                        .send_steps(&mut coordinator, &steps, authorized, timeout)
                        .await
                    {
                        Ok(()) => continue,
                        Err(error) => error.to_string(),
                    }
                }
            };
            if Instant::now() + RETRY_DELAY >= deadline {
                let effect = if coordinator.has_started() {
                    EffectStatus::Unknown
                } else {
                    EffectStatus::None
                };
                return Err(
                    ApiError::from_core(Error::DeadlineExceeded { effect }).with_message(obstacle)
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends `steps` concurrently, records all their results, and returns the first failure.
    async fn send_steps(
        &self,
        coordinator: &mut RecoveryCoordinator,
        steps: &[RecoveryRequest],
        authorized: Authorized,
        timeout: Duration,
    ) -> Result<(), RecoveryError> {
        let calls = steps.iter().map(|step| CoreCall {
            shard: ShardId(step.core),
            ..control_call(
                Request::Local(LocalRequest::Recovery(Box::new(step.clone()))),
                authorized,
            )
        });
        let results = self.calls.call_all(calls.collect(), timeout).await;
        let mut outcome = Ok(());
        for (step, result) in steps.iter().zip(results) {
            outcome = outcome.and(coordinator.record(step, result));
        }
        outcome
    }
}

fn plan_to_wire(plan: RecoveryPlan) -> pb::RecoverResponse {
    pb::RecoverResponse {
        plan_id: plan.id,
        finished: plan.is_finished,
        lost_zones: plan.lost_zones,
        discarded_nodes: plan.discarded_nodes,
        cancelled: plan.cancelled,
        keyspaces: plan.keyspaces.into_iter().map(outlook_to_wire).collect(),
    }
}

fn outlook_to_wire(outlook: KeyspaceOutlook) -> pb::KeyspaceRecovery {
    let state = match outlook.state {
        KeyspaceState::Unaffected => "unaffected",
        KeyspaceState::Serving => "serving",
        KeyspaceState::NeedsZones => "needs_zones",
        KeyspaceState::ReadOnly => "read_only",
        KeyspaceState::NeedsPromotion => "needs_promotion",
        KeyspaceState::Lost => "lost",
        KeyspaceState::PossibleLoss => "possible_loss",
    };
    let transaction = |partial: PartialTransaction| pb::PartialTransaction {
        at_ms: partial.at_ms,
        shards: partial.shards.into(),
        surviving_keys: partial.surviving_keys,
    };
    pb::KeyspaceRecovery {
        name: outlook.name,
        mode: outlook.mode.name().to_owned(),
        state: state.to_owned(),
        zones: outlook.zones,
        complete_at_ms: outlook.complete_at_ms.unwrap_or(0),
        lost_shards: outlook
            .lost_shards
            .iter()
            .map(|shard| shard.0.into())
            .collect(),
        zones_without_quorum: outlook.zones_without_quorum,
        has_unexamined_transactions: outlook.has_unexamined_transactions,
        partial_transactions: outlook
            .partial_transactions
            .into_iter()
            .map(transaction)
            .collect(),
    }
}
