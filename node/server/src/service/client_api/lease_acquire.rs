//! Acquires a lease for a client that may disconnect before it receives the response.
//!
//! A client that is stopped, partitioned or past its deadline drops its call. The node then
//! withdraws the attempt, and also withdraws an attempt whose outcome is unknown. A lease that was
//! granted but that no client received therefore ends immediately (see
//! `leader/leases/withdrawal.rs` in `meridian_core`).

use std::sync::Arc;
use std::time::Duration;

use meridian_causal::OpId;
use meridian_core::Error;
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::request::{Response, ShardRequest};
use meridian_core::error::EffectStatus;
use meridian_core::ids::ShardId;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::access::Authorized;
use crate::core_client::{CoreCall, CoreClient};
use crate::usage::RequestKind;

type AcquireResult = Result<Response, Error>;

/// Timeout of one request to cancel an attempt to acquire a lease.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of requests to release a lease that may have been granted without the client
/// knowing. Retries cover leader changes. If all of them fail, the lease expires at the end of its
/// TTL.
const RELEASE_ATTEMPTS: u32 = 4;

/// Delay between two requests to release the lease.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// An attempt to acquire a lease that is in flight. Dropping it before its result is received
/// cancels the attempt.
pub(in crate::service) struct AcquireAttempt {
    call: AcquireCall,
    /// The op id as the client sent it, which errors must report. In the request to the shard, the
    /// id's timestamp is replaced by a number that identifies this attempt.
    op_id: OpId,
    /// The task that waits for the shard's response. `None` once the result has been received.
    task: Option<JoinHandle<AcquireResult>>,
}

#[derive(Clone)]
struct AcquireCall {
    calls: Arc<CoreClient>,
    shard: ShardId,
    acquire: LeaseAcquire,
    authorized: Authorized,
    /// Whether a mirror zone forwards the requests to the home zone.
    forward: bool,
}

impl AcquireAttempt {
    pub(super) fn start(
        calls: &Arc<CoreClient>,
        shard: ShardId,
        mut acquire: LeaseAcquire,
        authorized: Authorized,
        forward: bool,
        timeout: Duration,
    ) -> Self {
        let op_id = acquire.op_id;
        acquire.op_id.stamp_ms = attempt_number(calls);
        let call = AcquireCall {
            calls: Arc::clone(calls),
            shard,
            acquire,
            authorized,
            forward,
        };
        let task_call = call.clone();
        let task = tokio::spawn(async move {
            let request = task_call.acquire.clone();
            task_call.send(request, timeout).await
        });
        Self {
            call,
            op_id,
            task: Some(task),
        }
    }

    /// Waits for the result of the attempt. If the attempt failed but may have been granted,
    /// releases the lease in the background.
    pub(in crate::service) async fn result(mut self) -> AcquireResult {
        let outcome = match &mut self.task {
            Some(outcome) => outcome.await.unwrap_or(Err(OUTCOME_UNKNOWN)),
            None => Err(OUTCOME_UNKNOWN),
        };
        self.task = None;
        if may_hold_lease(&outcome) && outcome.is_err() {
            tokio::spawn(self.call.clone().release());
        }
        outcome.map_err(|error| {
            if matches!(error, Error::OutcomeUnknown { .. }) {
                Error::OutcomeUnknown { op_id: self.op_id }
            } else {
                error
            }
        })
    }
}

impl Drop for AcquireAttempt {
    fn drop(&mut self) {
        // If there is no runtime, the node has shut down.
        if let (Some(task), Ok(runtime)) = (self.task.take(), Handle::try_current()) {
            runtime.spawn(self.call.clone().cancel(task));
        }
    }
}

impl AcquireCall {
    async fn send(&self, acquire: LeaseAcquire, timeout: Duration) -> AcquireResult {
        let call = CoreCall {
            kind: RequestKind::Lease,
            keyspace: acquire.keyspace,
            shard: self.shard,
            request: ShardRequest::LeaseAcquire(acquire).into(),
            authorized: self.authorized,
        };
        self.calls
            .call(call.with_forwarding(self.forward), timeout)
            .await
    }

    /// Cancels the attempt after the client has gone away. The attempt stops waiting for the lease,
    /// and the lease is released if it was granted anyway.
    async fn cancel(self, task: JoinHandle<AcquireResult>) {
        drop(
            self.send(self.acquire.clone().into_cancellation(), CANCEL_TIMEOUT)
                .await,
        );
        if may_hold_lease(&task.await.unwrap_or(Err(OUTCOME_UNKNOWN))) {
            self.release().await;
        }
    }

    /// Releases a lease that may have been granted without the client knowing about it.
    async fn release(self) {
        for _ in 0..RELEASE_ATTEMPTS {
            let response = self
                .send(self.acquire.clone().into_cancellation(), CANCEL_TIMEOUT)
                .await;
            if response.is_ok_and(|response| matches!(response, Response::LeaseEnded)) {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether the lease may have been granted, given the `result` of an attempt to acquire it.
fn may_hold_lease(result: &AcquireResult) -> bool {
    result
        .as_ref()
        .map_or_else(|error| error.effect() != EffectStatus::None, |_| true)
}

/// Returns a random number that distinguishes a client's attempts to acquire the same lease, even
/// if different nodes handle them.
fn attempt_number(calls: &CoreClient) -> u64 {
    getrandom::u64().unwrap_or_else(|_| calls.cluster.clock.mono_ns())
}

const OUTCOME_UNKNOWN: Error = Error::DeadlineExceeded {
    effect: EffectStatus::Unknown,
};
