//! Errors of the client API. This is the only place that assigns a gRPC code and metadata to an
//! error reason.
//!
//! An [`ApiError`] becomes a `Status` with `ErrorInfo` and `RetryInfo` in unary calls, and a
//! `kv::Error` message on a streaming call. Both forms carry the same information.

mod core_errors;
mod server_errors;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::OpId;
use meridian_core::error::EffectStatus;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The value of `ErrorInfo.domain` for all error reasons.
const DOMAIN: &str = "meridian";

/// The default time that a client should wait before it retries.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The `what` field of the `Error::TooLarge` that replaces a response that is too large to send
/// between nodes. It distinguishes that case from an oversized argument when the error is converted
/// for the client.
pub(crate) const OVERSIZED_RESPONSE: &str = "bytes of an answer between nodes";

/// An error that is returned to a client. The details are boxed to keep the type small.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(Box<ErrorFields>);

#[derive(Clone, Debug, PartialEq)]
struct ErrorFields {
    reason: &'static str,
    code: Code,
    message: String,
    effect: EffectStatus,
    retry_after: Option<Duration>,
    op_id: Option<OpId>,
    metadata: BTreeMap<String, String>,
}

impl ApiError {
    /// Creates an error for an operation that definitely had no effect, and that a retry would not
    /// fix.
    fn new(reason: &'static str, code: Code, message: impl Into<String>) -> Self {
        Self(Box::new(ErrorFields {
            reason,
            code,
            message: message.into(),
            effect: EffectStatus::None,
            retry_after: None,
            op_id: None,
            metadata: BTreeMap::new(),
        }))
    }

    /// Returns the error's stable, machine-readable name.
    pub const fn reason(&self) -> &'static str {
        self.0.reason
    }

    fn retryable(mut self) -> Self {
        self.0.retry_after = Some(RETRY_AFTER);
        self
    }

    fn retry_after(mut self, after: Duration) -> Self {
        self.0.retry_after = Some(after);
        self
    }

    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.0.metadata.insert(name.to_owned(), value.to_string());
        self
    }

    /// Replaces the message with a more specific one.
    pub(crate) fn with_message(mut self, message: String) -> Self {
        self.0.message = message;
        self
    }

    /// Attaches the write's op id, unless the error already has one, so that the client can retry
    /// safely.
    pub(crate) fn with_op_id(mut self, op_id: Option<OpId>) -> Self {
        self.0.op_id = self.0.op_id.or(op_id);
        self
    }

    pub(crate) fn with_effect(mut self, effect: EffectStatus) -> Self {
        self.0.effect = effect;
        self
    }

    /// Changes a rejection into `OUTCOME_UNKNOWN`, because an earlier attempt or step of the same
    /// request may have taken effect, and may even have caused the rejection.
    pub(crate) fn after_possible_effect(self) -> Self {
        if self.0.effect != EffectStatus::None {
            return self;
        }
        let message = format!(
            "an earlier attempt or step of the request may have taken effect; the last one failed: {}",
            self.0.message
        );
        let mut unknown = Self::new("OUTCOME_UNKNOWN", Code::DeadlineExceeded, message);
        unknown.0.retry_after = self.0.retry_after;
        unknown
            .with("last_reason", self.0.reason)
            .with_effect(EffectStatus::Unknown)
    }

    /// Converts the error to the status of a unary call.
    pub(crate) fn to_status(&self) -> Status {
        let fields = &*self.0;
        let mut metadata: HashMap<String, String> = fields
            .metadata
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        metadata.insert("effect".to_owned(), effect_name(fields.effect).to_owned());
        if let Some(op_id) = fields.op_id {
            metadata.insert("op_id".to_owned(), format_op_id(op_id));
        }
        let mut details = ErrorDetails::with_error_info(fields.reason, DOMAIN, metadata);
        if fields.retry_after.is_some() {
            details.set_retry_info(fields.retry_after);
        }
        Status::with_error_details(fields.code, fields.message.clone(), details)
    }

    /// Converts the error to the message that reports one failed operation on a streaming call.
    pub fn into_wire(self) -> kv::Error {
        let fields = *self.0;
        let retry_after_ms = fields.retry_after.map_or(0, |after| after.as_millis());
        kv::Error {
            reason: fields.reason.to_owned(),
            message: fields.message,
            effect: i32::from(match fields.effect {
                EffectStatus::None => kv::Effect::None,
                EffectStatus::Applied => kv::Effect::Applied,
                EffectStatus::Unknown => kv::Effect::Unknown,
            }),
            retryable: fields.retry_after.is_some(),
            retry_after_ms: retry_after_ms.saturating_as::<u32>(),
            op_id: fields.op_id.map(op_id_to_wire),
            metadata: fields.metadata.into_iter().collect(),
            code: i32::from(fields.code),
        }
    }
}

/// Converts an op id to its protobuf form.
pub(crate) fn op_id_to_wire(op_id: OpId) -> kv::OpId {
    kv::OpId {
        stamp_ms: op_id.stamp_ms,
        id: Bytes::copy_from_slice(&op_id.id.to_be_bytes()),
    }
}

/// Formats an op id for error metadata: its timestamp in decimal, then its unique part in
/// hexadecimal.
fn format_op_id(op_id: OpId) -> String {
    format!("{}-{:032x}", op_id.stamp_ms, op_id.id)
}

const fn effect_name(effect: EffectStatus) -> &'static str {
    match effect {
        EffectStatus::None => "none",
        EffectStatus::Applied => "applied",
        EffectStatus::Unknown => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::Error;

    const OP_ID: OpId = OpId { stamp_ms: 7, id: 9 };

    #[test]
    fn status_and_stream_error_carry_the_same_information() {
        let error = ApiError::from_core(Error::OutcomeUnknown { op_id: OP_ID });
        let status = error.to_status();
        let info = status.get_error_details().error_info().unwrap().clone();
        let wire = error.into_wire();
        assert_eq!(
            (info.reason.as_str(), status.code()),
            ("OUTCOME_UNKNOWN", Code::DeadlineExceeded)
        );
        assert_eq!(
            (info.reason, i32::from(status.code())),
            (wire.reason, wire.code)
        );
        assert_eq!(info.metadata["effect"], "unknown");
        assert_eq!(info.metadata["op_id"], "7-00000000000000000000000000000009");
        assert!(wire.retryable && status.get_error_details().retry_info().is_some());
        assert_eq!(wire.op_id, Some(op_id_to_wire(OP_ID)));
    }

    #[test]
    fn non_retryable_error_has_no_retry_info() {
        let error = ApiError::too_large("KEY_TOO_LARGE", "key", 5000, 4096);
        let status = error.to_status();
        assert!(status.get_error_details().retry_info().is_none());
        assert_eq!(
            status.message(),
            "key is 5000 bytes long, which exceeds the limit of 4096 bytes"
        );
        assert_eq!(error.into_wire().effect(), kv::Effect::None);
    }
}
