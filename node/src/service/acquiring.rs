//! An attempt to get a lease, for a client that may leave before it has heard of it.
//!
//! A client that is stopped, cut off or out of time drops its call. The attempt is withdrawn then,
//! and so is one whose outcome is not known: what was granted and heard of by nobody ends at once
//! (`meridian_core`, `lead/withdrawn.rs`).

use std::sync::Arc;
use std::time::Duration;

use meridian_causal::OpId;
use meridian_core::Error;
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::EffectOf;
use meridian_core::ids::ShardId;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::access::Verdict;
use crate::calls::{Ask, Calls};
use crate::cores::Kind;

type Answer = Result<Response, Error>;

/// Timeout of one cancellation request.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of requests to release the lease of one attempt. Retries cover leader changes. If
/// all of them fail, the lease expires at the end of its TTL.
const TRIES: u32 = 4;

/// Delay between two requests to release the lease.
const PAUSE: Duration = Duration::from_millis(200);

/// An attempt to acquire a lease that is in flight. Dropping it before its result is received
/// cancels the attempt.
pub(super) struct Attempt {
    asked: Asked,
    /// The op id with the client's original stamp. The request to the core carries the attempt
    /// number in place of the stamp, but errors must identify the operation as the client did.
    op_id: OpId,
    /// The task that waits for the core's response. `None` once the result has been received.
    answer: Option<JoinHandle<Answer>>,
}

#[derive(Clone)]
struct Asked {
    calls: Arc<Calls>,
    shard: ShardId,
    acquire: LeaseAcquire,
    verdict: Verdict,
}

impl Attempt {
    pub(super) fn begin(
        calls: &Arc<Calls>,
        shard: ShardId,
        mut acquire: LeaseAcquire,
        verdict: Verdict,
        timeout: Duration,
    ) -> Self {
        let op_id = acquire.op_id;
        acquire.op_id.stamp_ms = attempt_number(calls);
        let asked = Asked {
            calls: Arc::clone(calls),
            shard,
            acquire,
            verdict,
        };
        let asking = asked.clone();
        let answer = tokio::spawn(async move {
            let request = asking.acquire.clone();
            asking.ask(request, timeout).await
        });
        Self {
            asked,
            op_id,
            answer: Some(answer),
        }
    }

    /// Waits for the result of the attempt. If the attempt failed but may have been granted,
    /// releases the lease in the background.
    pub(super) async fn answer(mut self) -> Answer {
        let answer = match &mut self.answer {
            Some(answer) => answer.await.unwrap_or(Err(UNKNOWN)),
            None => Err(UNKNOWN),
        };
        self.answer = None;
        if may_stand(&answer) && answer.is_err() {
            tokio::spawn(self.asked.clone().take_back());
        }
        answer.map_err(|error| {
            if matches!(error, Error::OutcomeUnknown { .. }) {
                Error::OutcomeUnknown { op_id: self.op_id }
            } else {
                error
            }
        })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        // If there is no runtime, the node has shut down.
        if let (Some(answer), Ok(runtime)) = (self.answer.take(), Handle::try_current()) {
            runtime.spawn(self.asked.clone().withdraw(answer));
        }
    }
}

impl Asked {
    async fn ask(&self, acquire: LeaseAcquire, timeout: Duration) -> Answer {
        let ask = Ask {
            kind: Kind::Lease,
            keyspace: acquire.keyspace,
            shard: self.shard,
            request: Request::LeaseAcquire(acquire),
            verdict: self.verdict,
        };
        self.calls.ask_one(ask, timeout).await
    }

    /// Cancels the attempt after the client has gone away. The attempt stops waiting for the lease,
    /// and the lease is released if it was granted anyway.
    async fn withdraw(self, answer: JoinHandle<Answer>) {
        drop(self.ask(self.acquire.clone().withdrawn(), TIMEOUT).await);
        if may_stand(&answer.await.unwrap_or(Err(UNKNOWN))) {
            self.take_back().await;
        }
    }

    /// Releases a lease that may have been granted without the client knowing about it.
    async fn take_back(self) {
        for _ in 0..TRIES {
            let ended = self.ask(self.acquire.clone().withdrawn(), TIMEOUT).await;
            if ended.is_ok_and(|ended| matches!(ended, Response::LeaseEnded)) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns whether an attempt with this result may hold the lease.
fn may_stand(answer: &Answer) -> bool {
    answer
        .as_ref()
        .map_or_else(|error| error.effect() != EffectOf::None, |_| true)
}

/// Returns a random number that distinguishes the attempts of one acquisition, even if different
/// nodes handle them.
fn attempt_number(calls: &Calls) -> u64 {
    getrandom::u64().unwrap_or_else(|_| calls.shared.clock.mono_ns())
}

const UNKNOWN: Error = Error::DeadlineExceeded {
    effect: EffectOf::Unknown,
};
