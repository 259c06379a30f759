//! Determines which error to report when a change of the cluster metadata was attempted several
//! times, and an earlier attempt may have taken effect.

use meridian_core::Error;
use meridian_core::error::EffectStatus;

/// Tracks whether any failed attempt to change the cluster metadata may have taken effect.
#[derive(Default)]
pub(in crate::service) struct FailedAttempts {
    may_have_effect: bool,
}

impl FailedAttempts {
    /// Records a failed attempt, and returns the error to report for the change overall.
    ///
    /// If an earlier attempt had an unknown outcome, a later attempt that finds no leader does not
    /// prove that the change had no effect. Only a rejection by the leader does.
    pub(in crate::service) fn record(&mut self, error: Error) -> Error {
        self.may_have_effect |= error.effect() == EffectStatus::Unknown;
        let is_undecided = matches!(
            error,
            Error::DeadlineExceeded { .. }
                | Error::NotLeader { .. }
                | Error::NoQuorum
                | Error::NotAdmitted
                | Error::Overloaded { .. }
        );
        if self.may_have_effect && is_undecided {
            let effect = EffectStatus::Unknown;
            return Error::DeadlineExceeded { effect };
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_stays_unknown_until_the_leader_decides() {
        let effect = EffectStatus::Unknown;
        let mut attempts = FailedAttempts::default();
        assert_eq!(attempts.record(Error::NoQuorum), Error::NoQuorum);
        attempts.record(Error::DeadlineExceeded { effect });
        assert_eq!(attempts.record(Error::NoQuorum).effect(), effect);
        let rejection = attempts.record(Error::KeyspaceNotFound);
        assert_eq!(rejection, Error::KeyspaceNotFound);
    }
}
