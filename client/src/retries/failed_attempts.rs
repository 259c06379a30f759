//! Tracks the failed attempts of one operation and combines them into the error to report.

use meridian_proto::kv::v1 as wire;
use meridian_proto::retry::Attempts;

use crate::reason;
use crate::values::error::{Effect, Error};

/// The failed attempts of one operation.
#[derive(Debug, Default)]
pub(crate) struct FailedAttempts {
    attempts: Attempts,
    /// The most recent error that was not `UNREACHABLE`, and so came from an attempt that may have
    /// reached a node.
    last_response: Option<Error>,
    /// The error of the first attempt that may have taken effect.
    first_unknown: Option<Error>,
}

impl FailedAttempts {
    pub(crate) fn record(&mut self, error: &Error) {
        self.attempts.record(match error.effect() {
            Effect::None => wire::Effect::None,
            Effect::Applied => wire::Effect::Applied,
            Effect::Unknown => wire::Effect::Unknown,
        });
        if error.effect() == Effect::Unknown {
            self.first_unknown.get_or_insert_with(|| error.clone());
        }
        if error.reason() != reason::UNREACHABLE {
            self.last_response = Some(error.clone());
        }
    }

    /// Returns whether any recorded attempt may have taken effect.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.attempts.effect() == wire::Effect::Unknown
    }

    /// Returns whether the operation should be sent again with the same op id. `last` is the error
    /// of the latest attempt.
    pub(crate) fn should_resend(&self, last: &Error) -> bool {
        self.attempts
            .should_resend(last.reason(), last.is_retryable())
    }

    /// Returns the error to report to the caller when the operation gives up. `last` is the error
    /// of the final attempt.
    ///
    /// A rejection from one node is preferred over `UNREACHABLE` from another, because it is more
    /// informative. If any attempt may have taken effect, the error reports that, even if a later
    /// attempt was rejected.
    pub(crate) fn finish(mut self, last: Error) -> Error {
        self.record(&last);
        let is_unknown = self.is_outcome_unknown();
        let error = self.last_response.unwrap_or(last);
        match self.first_unknown {
            Some(earlier) if is_unknown => error.after_unknown_attempt(&earlier),
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::error::ErrorKind;

    fn final_reason_and_effect(errors: &[Error]) -> (String, Effect) {
        let (last, earlier) = errors.split_last().unwrap();
        let mut failures = FailedAttempts::default();
        for error in earlier {
            failures.record(error);
        }
        let error = failures.finish(last.clone());
        (error.reason().to_owned(), error.effect())
    }

    fn lease_held_error() -> Error {
        Error::new(ErrorKind::ConditionNotMet, reason::LEASE_HELD, "held")
    }

    #[test]
    fn unreachable_node_does_not_hide_another_nodes_rejection() {
        let down = || Error::unreachable("connection refused");
        let expected = (reason::LEASE_HELD.to_owned(), Effect::None);
        assert_eq!(
            final_reason_and_effect(&[down(), lease_held_error(), down()]),
            expected
        );
        assert_eq!(
            final_reason_and_effect(&[down(), down()]).0,
            reason::UNREACHABLE
        );
    }

    #[test]
    fn rejection_does_not_hide_an_attempt_that_may_have_taken_effect() {
        let expected = (reason::OUTCOME_UNKNOWN.to_owned(), Effect::Unknown);
        assert_eq!(
            final_reason_and_effect(&[Error::outcome_unknown("timeout"), lease_held_error()]),
            expected
        );
    }

    #[test]
    fn unknown_outcome_names_the_attempt_that_caused_it() {
        let mut failures = FailedAttempts::default();
        failures.record(&Error::unreachable("connection refused"));
        failures.record(&Error::outcome_unknown("stream closed"));
        failures.record(&Error::outcome_unknown("timeout"));
        let error = failures.finish(lease_held_error());
        assert!(error.message().starts_with("held; "), "{error}");
        assert!(error.message().contains("stream closed"), "{error}");
    }

    #[test]
    fn definite_rejection_keeps_its_message() {
        let mut failures = FailedAttempts::default();
        failures.record(&Error::unreachable("connection refused"));
        assert_eq!(failures.finish(lease_held_error()).message(), "held");
    }
}
