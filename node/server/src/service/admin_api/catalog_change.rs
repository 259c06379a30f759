//! Sends a change to the control group, and retries it by the rules of `meridian_proto::retry`.
//!
//! Invariant: an error reports no effect only if no attempt can have taken effect. Even a rejection
//! by the leader proves nothing after an unknown outcome, because the earlier attempt may have
//! caused it.

use std::time::Duration;

use meridian_core::Error;
use meridian_core::api::request::{Request, Response};
use meridian_core::error::EffectStatus;
use meridian_proto::kv::v1::Effect;
use meridian_proto::retry::Attempts;
use tokio::time::{Instant, sleep};

use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::core_client::{CoreClient, control_call};

/// Timeout of one attempt. A leader that has not responded by then may have crashed, and a retry
/// reaches its successor.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The failures after which a change is sent again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resend {
    /// Only a timeout. Without a leader, the call fails immediately.
    AfterTimeout,
    /// A timeout or a missing leader.
    UntilDecided,
}

impl Resend {
    /// Returns whether to retry an attempt that started with `remaining` time and failed with `error`.
    fn applies_to(self, error: &Error, remaining: Duration) -> bool {
        let is_timeout = matches!(error, Error::DeadlineExceeded { .. });
        let is_leaderless = matches!(error, Error::NotLeader { .. } | Error::NoQuorum);
        match self {
            Self::AfterTimeout => is_timeout && remaining > RETRY_DELAY,
            Self::UntilDecided => (is_timeout || is_leaderless) && remaining > ATTEMPT_TIMEOUT,
        }
    }
}

/// The failure of all attempts to make one change.
#[derive(Debug)]
pub(super) struct FailedChange {
    pub(super) last: Error,
    attempts: Attempts,
}

impl FailedChange {
    pub(super) fn may_have_effect(&self) -> bool {
        self.attempts.effect() != Effect::None
    }

    /// Returns the error to report for the change as a whole.
    pub(super) fn into_error(self) -> ApiError {
        if !self.may_have_effect() {
            return ApiError::from_core(self.last);
        }
        if self.last.is_retryable() {
            return ApiError::no_response(None);
        }
        ApiError::from_core(self.last).after_possible_effect()
    }
}

/// Sends `request` to the control group until it gets a result or `timeout` expires. Applying the
/// request twice must leave the same state as applying it once.
pub(super) async fn send(
    calls: &CoreClient,
    request: &Request,
    resend: Resend,
    (authorized, timeout): (Authorized, Duration),
) -> Result<Response, FailedChange> {
    let attempt = |timeout| calls.call(control_call(request.clone(), authorized), timeout);
    with_retries(resend, timeout, attempt).await
}

async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
    resend: Resend,
    timeout: Duration,
    mut attempt: impl FnMut(Duration) -> F,
) -> Result<T, FailedChange> {
    let deadline = Instant::now() + timeout;
    let mut attempts = Attempts::default();
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let last = match attempt(remaining.min(ATTEMPT_TIMEOUT)).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };

        attempts.record(match last.effect() {
            EffectStatus::None => Effect::None,
            EffectStatus::Unknown => Effect::Unknown,
            EffectStatus::Applied => Effect::Applied,
        });
        if !resend.applies_to(&last, remaining) {
            return Err(FailedChange { last, attempts });
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the result of a change that consists of one request to each of several shards. It has no
/// effect only if none of them has.
pub(super) fn combine_shards(results: Vec<Result<Response, Error>>) -> Result<(), ApiError> {
    let has_no_effect = |result: &Result<_, Error>| {
        result
            .as_ref()
            .is_err_and(|error| error.effect() == EffectStatus::None)
    };
    let is_rejected = results.iter().all(has_no_effect);
    match results.into_iter().find_map(Result::err) {
        None => Ok(()),
        Some(error) if is_rejected => Err(ApiError::from_core(error)),
        Some(error) => Err(ApiError::from_core(error).with_effect(EffectStatus::Unknown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNKNOWN: Error = Error::DeadlineExceeded {
        effect: EffectStatus::Unknown,
    };

    fn describe(error: ApiError) -> (&'static str, Effect) {
        (error.reason(), error.into_wire().effect())
    }

    /// Returns the error of a change whose first attempt fails with `first`, and all others with
    /// `later`.
    async fn reported(resend: Resend, first: Error, later: Error) -> (&'static str, Effect) {
        let mut first = Some(first);
        let attempt =
            |_| std::future::ready(Err::<(), _>(first.take().unwrap_or_else(|| later.clone())));
        let failed = with_retries(resend, 5 * ATTEMPT_TIMEOUT, attempt).await;
        describe(failed.unwrap_err().into_error())
    }

    #[tokio::test(start_paused = true)]
    async fn no_later_failure_hides_an_unknown_outcome() {
        for resend in [Resend::AfterTimeout, Resend::UntilDecided] {
            assert_eq!(
                reported(resend, UNKNOWN, Error::NoQuorum).await,
                ("DEADLINE_EXCEEDED", Effect::Unknown)
            );
            for rejection in [Error::KeyspaceNotFound, Error::KeyspaceExists] {
                assert_eq!(
                    reported(resend, UNKNOWN, rejection).await,
                    ("OUTCOME_UNKNOWN", Effect::Unknown)
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn change_that_was_never_proposed_has_no_effect() {
        let reported = |resend| reported(resend, Error::NoQuorum, Error::KeyspaceNotFound);
        assert_eq!(
            reported(Resend::AfterTimeout).await,
            ("NO_QUORUM", Effect::None)
        );
        assert_eq!(
            reported(Resend::UntilDecided).await,
            ("KEYSPACE_NOT_FOUND", Effect::None)
        );
    }

    #[test]
    fn change_of_several_shards_has_no_effect_only_if_all_reject_it() {
        let effect =
            |other| describe(combine_shards(vec![Err(Error::NoQuorum), other]).unwrap_err()).1;
        assert_eq!(effect(Err(Error::NoQuorum)), Effect::None);
        assert_eq!(effect(Err(UNKNOWN)), Effect::Unknown);
        assert_eq!(effect(Ok(Response::ViewClosed)), Effect::Unknown);
    }
}
