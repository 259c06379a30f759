//! Retry decisions for one operation, shared by the Rust client and the Redis front end. This
//! module performs no I/O.
//!
//! Invariant: once an attempt may have taken effect, no later failure proves that the operation had
//! no effect. The earlier attempt may still be in flight, or its own locks may have caused the
//! later rejection. Only a success under the same op id resolves the outcome.

use crate::kv::v1::Effect;

/// The error reason of a transaction that conflicted with the locks or writes of another
/// transaction.
const CONFLICT: &str = "CONFLICT";

/// The metadata key of a `NO_QUORUM` error from a node that is in contact with a majority of the
/// keyspace's zones. The shard is then probably electing a leader, and a retry will succeed soon.
pub const MAJORITY_REACHABLE: &str = "majority_reachable";

/// The metadata key of an `INVALID_ARGUMENT` error from a zone that does not store the keyspace. Such an error describes
/// only the attempt, because the zone may have left the keyspace since an earlier one.
pub const ZONE_NOT_SERVED: &str = "zone_not_served";

/// The reasons of rejections that may precede the lookup of the op id.
const ATTEMPT_REASONS: [&str; 20] = [
    "CERTIFICATE_REQUIRED",
    "CORRUPTION",
    "DEADLINE_EXCEEDED",
    "DISK_LOST",
    "DRAINING",
    "KEYSPACE_MOVING",
    "KEYSPACE_NOT_FOUND",
    "LEVEL_UNSUPPORTED",
    "LOGIN_FAILED",
    "NODES_BEHIND",
    "NOT_ADMITTED",
    "NOT_HOME_ZONE",
    "NOT_LEADER",
    "NO_QUORUM",
    "OVERLOADED",
    "PERMISSION_DENIED",
    "POP_NOT_ALLOWED",
    "QUARANTINED",
    "RATE_LIMITED",
    "TLS_REQUIRED",
];

/// Returns whether a rejection with this reason describes only the attempt, so that an earlier attempt with the
/// same op id may have been applied.
pub fn describes_only_attempt(reason: &str) -> bool {
    ATTEMPT_REASONS.contains(&reason)
}

/// Tracks whether any failed attempt of one operation was, or may have been, applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempts {
    effect: Effect,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            effect: Effect::None,
        }
    }
}

impl Attempts {
    /// Records what the error of a failed attempt reported: that the attempt was applied, was not
    /// applied, or may have been.
    pub const fn record(&mut self, effect: Effect) {
        self.effect = match (self.effect, effect) {
            (Effect::Applied, _) | (_, Effect::Applied) => Effect::Applied,
            (Effect::Unknown, _) | (_, Effect::Unknown) => Effect::Unknown,
            (Effect::None, Effect::None) => Effect::None,
        };
    }

    /// Returns whether the recorded attempts, taken together, applied the operation, did not, or
    /// may have. The operation may be run again under a new op id only if this is [`Effect::None`].
    pub const fn effect(self) -> Effect {
        self.effect
    }

    /// Returns whether the operation should be sent again under the same op id, given the reason
    /// and retryability of the last recorded failure.
    pub fn should_resend(self, reason: &str, is_retryable: bool) -> bool {
        match self.effect {
            Effect::None => is_retryable,
            Effect::Unknown => is_retryable || reason == CONFLICT,
            Effect::Applied => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What happens to one attempt of a simulated operation.
    #[derive(Clone, Copy, Debug)]
    enum AttemptOutcome {
        Succeeds,
        /// The request is lost, and the attempt times out.
        IsLost,
        /// The request is applied, and the response is lost.
        IsAppliedSilently,
        /// The attempt times out, and is applied after the client has finished.
        IsDelayed,
        /// The request is applied, but does not become durable in as many zones as the client
        /// requested.
        MissesLevel,
        FindsNoQuorum,
        Conflicts,
        IsRejected,
    }

    const EVENTS: [AttemptOutcome; 8] = [
        AttemptOutcome::Succeeds,
        AttemptOutcome::IsLost,
        AttemptOutcome::IsAppliedSilently,
        AttemptOutcome::IsDelayed,
        AttemptOutcome::MissesLevel,
        AttemptOutcome::FindsNoQuorum,
        AttemptOutcome::Conflicts,
        AttemptOutcome::IsRejected,
    ];

    const SEQUENCE_LENGTH: u32 = 6;

    /// Simulates a transaction that restarts under a new op id after a conflict. Returns whether
    /// the client reports it as applied, and the number of op ids under which it was applied.
    /// `last_attempt_only` injects the bug of ignoring all attempts but the last.
    fn simulate(events: &[AttemptOutcome], last_attempt_only: bool) -> (Effect, u32) {
        let mut attempts = Attempts::default();
        let (mut op_id, mut applied) = (0, 0_u32);
        for event in events {
            let (takes_effect, effect, reason, is_retryable) = match event {
                AttemptOutcome::Succeeds => {
                    return (Effect::Applied, (applied | 1 << op_id).count_ones());
                }
                AttemptOutcome::IsLost => (false, Effect::Unknown, "OUTCOME_UNKNOWN", true),
                AttemptOutcome::IsAppliedSilently | AttemptOutcome::IsDelayed => {
                    (true, Effect::Unknown, "OUTCOME_UNKNOWN", true)
                }
                AttemptOutcome::MissesLevel => (true, Effect::Applied, "LEVEL_NOT_REACHED", true),
                AttemptOutcome::FindsNoQuorum => (false, Effect::None, "NO_QUORUM", true),
                AttemptOutcome::Conflicts => (false, Effect::None, CONFLICT, false),
                AttemptOutcome::IsRejected => (false, Effect::None, "DISK_FULL", false),
            };
            applied |= u32::from(takes_effect) << op_id;
            if last_attempt_only {
                attempts = Attempts::default();
            }
            attempts.record(effect);
            if attempts.should_resend(reason, is_retryable) {
                continue;
            }
            if reason != CONFLICT || attempts.effect() != Effect::None {
                break;
            }
            (op_id, attempts) = (op_id + 1, Attempts::default());
        }
        (attempts.effect(), applied.count_ones())
    }

    /// Returns the first sequence of attempt outcomes in which the operation is applied twice, or
    /// the client is wrong about whether it was applied.
    fn find_counterexample(last_attempt_only: bool) -> Option<Vec<AttemptOutcome>> {
        let base = EVENTS.len();
        let sequences = (1..=SEQUENCE_LENGTH).flat_map(|length| {
            (0..base.pow(length)).map(move |number| {
                let digits = (0..length).map(|digit| EVENTS[number / base.pow(digit) % base]);
                digits.collect::<Vec<_>>()
            })
        });
        sequences.into_iter().find(|events| {
            !matches!(
                simulate(events, last_attempt_only),
                (Effect::None, 0) | (Effect::Applied, 1) | (Effect::Unknown, 0 | 1)
            )
        })
    }

    #[test]
    fn every_sequence_of_outcomes_takes_effect_at_most_once_and_is_reported_correctly() {
        let found = find_counterexample(false);
        assert!(found.is_none(), "{found:?}");
    }

    #[test]
    fn search_detects_the_bug_of_considering_only_the_last_attempt() {
        assert!(find_counterexample(true).is_some());
    }

    #[test]
    fn conflict_is_resent_only_to_resolve_an_unknown_outcome() {
        let mut attempts = Attempts::default();
        assert!(!attempts.should_resend(CONFLICT, false));
        attempts.record(Effect::Unknown);
        assert!(attempts.should_resend(CONFLICT, false));
    }
}
