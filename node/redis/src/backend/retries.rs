//! Tracks the attempts of one operation that the Redis front end sends to the `KvService`. The
//! retry policy itself is in `meridian_proto::retry`.

use std::time::Duration;

use meridian_node_server::service::ShardOp;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;
use meridian_proto::retry::Attempts;

/// The minimum delay between two attempts.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);

/// The error reason of a node whose disk has stalled. A retry at this node is unlikely to succeed.
const DRAINING: &str = "DRAINING";

/// The failed attempts of one operation.
#[derive(Clone, Debug, Default)]
pub(crate) struct OperationRetries {
    attempts: Attempts,
    /// The op id of the first attempt that was assigned one.
    op_id: Option<kv::OpId>,
}

impl OperationRetries {
    /// Records a failed attempt, and rewrites its error so that it describes all attempts so far.
    pub(crate) fn record(&mut self, error: &mut kv::Error, is_write: bool) {
        if !is_write {
            error.set_effect(kv::Effect::None);
        }
        self.attempts.record(error.effect());
        self.op_id = self.op_id.take().or(error.op_id.take());
        error.op_id.clone_from(&self.op_id);
        if error.reason != DRAINING {
            error.retryable = self.attempts.should_resend(&error.reason, error.retryable);
        }
        if error.effect() == kv::Effect::None && self.attempts.effect() != kv::Effect::None {
            error.retryable &= error.reason != DRAINING;
            error.message = format!(
                "the command was retried, and an earlier attempt may have taken effect; the last attempt failed with {}: {}",
                error.reason, error.message
            );
            "OUTCOME_UNKNOWN".clone_into(&mut error.reason);
            error.set_effect(self.attempts.effect());
        }
    }
}

/// Makes a conflict retryable if `op` depends on no earlier read, as in a `DEL`. The conflict is then
/// with the lock of another transaction, which is released soon.
pub(super) fn allow_retry_after_lock(op: &ShardOp, error: &mut kv::Error) {
    let is_exists =
        |compare: &kv::Compare| matches!(compare.compare, Some(kv::compare::Compare::Exists(_)));
    let is_independent = matches!(op, ShardOp::Client(Operation::Transact(txn)) if matches!(&*txn.compare, [only] if is_exists(only)));
    error.retryable |= is_independent && error.reason == "CONFLICT";
}

/// Returns the delay before the operation is retried, or `None` if `error` is final.
pub(super) fn retry_delay(error: &kv::Error) -> Option<Duration> {
    let is_safe = error.effect() == kv::Effect::None || error.op_id.is_some();
    let may_resend = error.retryable && error.reason != DRAINING && is_safe;
    let requested = Duration::from_millis(u64::from(error.retry_after_ms));
    may_resend.then_some(requested.max(RETRY_DELAY_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::errors;
    use crate::protocol::reply::Reply;

    fn error(reason: &str, effect: kv::Effect, retryable: bool) -> kv::Error {
        kv::Error {
            reason: reason.to_owned(),
            effect: effect.into(),
            retryable,
            ..kv::Error::default()
        }
    }

    fn timeout() -> kv::Error {
        kv::Error {
            op_id: Some(kv::OpId::default()),
            ..error("DEADLINE_EXCEEDED", kv::Effect::Unknown, true)
        }
    }

    /// Returns the Redis error code that the client receives after attempts that failed with
    /// `errors`, and whether the operation is retried.
    fn outcome_after(errors: Vec<kv::Error>, is_write: bool) -> (String, bool) {
        let mut retries = OperationRetries::default();
        let mut last = kv::Error::default();
        for error in errors {
            last = error;
            retries.record(&mut last, is_write);
        }
        let Reply::Error(message) = errors::from_service(&last) else {
            panic!("not an error")
        };
        let code = message.split(' ').next().unwrap().to_owned();
        (code, retry_delay(&last).is_some())
    }

    #[test]
    fn no_rejection_hides_an_attempt_that_may_have_taken_effect() {
        for (reason, is_retryable, is_resent) in [
            ("NO_QUORUM", true, true),
            ("CONFLICT", false, true),
            ("DRAINING", true, false),
            ("VERSION_MISMATCH", false, false),
            ("NOT_A_NUMBER", false, false),
            ("NOT_HOME_ZONE", false, false),
        ] {
            let errors = vec![timeout(), error(reason, kv::Effect::None, is_retryable)];
            let expected = ("UNKNOWN".to_owned(), is_resent);
            assert_eq!(outcome_after(errors, true), expected, "{reason}");
        }
    }

    #[test]
    fn op_id_is_kept_when_a_later_attempt_is_rejected_without_one() {
        let mut retries = OperationRetries::default();
        retries.record(&mut timeout(), true);
        let mut rejection = error("NOT_ADMITTED", kv::Effect::None, true);
        retries.record(&mut rejection, true);
        assert_eq!(rejection.op_id, timeout().op_id);
    }

    #[test]
    fn conflict_is_retried_only_for_a_transaction_without_earlier_reads() {
        let exists = kv::Compare {
            compare: Some(kv::compare::Compare::Exists("k".into())),
        };
        for (compare, is_retried) in [(exists, true), (kv::Compare::default(), false)] {
            let op = ShardOp::Client(Operation::Transact(kv::Transact {
                compare: vec![compare],
                ..kv::Transact::default()
            }));
            let mut conflict = error("CONFLICT", kv::Effect::None, false);
            allow_retry_after_lock(&op, &mut conflict);
            assert_eq!(
                outcome_after(vec![conflict], true),
                ("CONTENDED".to_owned(), is_retried)
            );
        }
    }

    #[test]
    fn rejections_and_failed_reads_have_no_effect() {
        let conflict = error("CONFLICT", kv::Effect::None, false);
        assert_eq!(
            outcome_after(vec![conflict], true),
            ("CONTENDED".to_owned(), false)
        );
        assert_eq!(
            outcome_after(vec![timeout()], false),
            ("UNAVAILABLE".to_owned(), true)
        );
    }
}
