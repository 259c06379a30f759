//! The error type, which reports why an operation failed and whether it may have taken effect.
//!
//! Callers should match on [`Error::kind`], [`Error::reason`] and [`Error::effect`], never on the
//! message.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use meridian_proto::kv::v1 as wire;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::reason;
use crate::values::tokens_and_op_ids::OpId;

/// Whether a failed operation changed any data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The operation did not take effect.
    None,
    /// The operation took effect despite the error.
    Applied,
    /// The operation may or may not have taken effect. To find out, retry it with the idempotency
    /// key from [`Error::op_id`].
    Unknown,
}

impl Effect {
    /// Returns the name used in JSON output and error metadata: `none`, `applied` or `unknown`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Applied => "applied",
            Self::Unknown => "unknown",
        }
    }

    fn from_metadata(text: Option<&String>) -> Self {
        match text.map(String::as_str) {
            Some("none") => Self::None,
            Some("applied") => Self::Applied,
            _ => Self::Unknown,
        }
    }

    fn from_wire(effect: wire::Effect) -> Self {
        match effect {
            wire::Effect::Unknown => Self::Unknown,
            wire::Effect::None => Self::None,
            wire::Effect::Applied => Self::Applied,
        }
    }
}

/// The broad category of an [`Error`]. [`Error::reason`] identifies the specific cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is invalid, and every node would reject it.
    InvalidArgument,
    /// The keyspace, zone or other object named in the request does not exist. Reading an absent
    /// key is not an error.
    NotFound,
    /// The object to be created already exists.
    AlreadyExists,
    /// The condition of a write was not met, or a transaction had a conflict or was aborted.
    ConditionNotMet,
    /// No node that can serve the request was reachable, or the request timed out.
    Unavailable,
    /// A resource is exhausted, for example a queue or free disk space.
    Exhausted,
    /// The request is not permitted, not supported, or not valid in this zone or in the current
    /// state.
    Refused,
    /// Stored data is corrupted.
    Corruption,
    /// An internal error occurred in a node or in the transport.
    Internal,
}

impl ErrorKind {
    fn from_code(code: Code) -> Self {
        match code {
            Code::InvalidArgument | Code::OutOfRange => Self::InvalidArgument,
            Code::NotFound => Self::NotFound,
            Code::AlreadyExists => Self::AlreadyExists,
            Code::Aborted => Self::ConditionNotMet,
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
                Self::Unavailable
            }
            Code::ResourceExhausted => Self::Exhausted,
            Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented => Self::Refused,
            Code::DataLoss => Self::Corruption,
            Code::Ok | Code::Internal => Self::Internal,
        }
    }
}

#[derive(Clone, Debug)]
struct ClientErrorData {
    kind: ErrorKind,
    reason: String,
    message: String,
    effect: Effect,
    retryable: bool,
    /// Whether the error is permanent: retrying at the same node cannot succeed until an operator
    /// fixes the cause.
    is_permanent: bool,
    /// Whether the effect is unknown only because an earlier call may have had the same op id.
    is_retry_rejected: bool,
    retry_after: Option<Duration>,
    op_id: Option<OpId>,
    metadata: BTreeMap<String, String>,
}

/// The error returned by client operations. It reports why an operation failed and whether it took
/// effect.
///
/// Match on [`reason`](Error::reason), whose values are the constants in the
/// [`reason`](mod@crate::reason) module, and on [`effect`](Error::effect). The message is for
/// humans and may change between releases.
#[derive(Clone, Debug)]
pub struct Error(Box<ClientErrorData>);

impl Error {
    pub(crate) fn new(kind: ErrorKind, reason: &str, message: impl Into<String>) -> Self {
        Self(Box::new(ClientErrorData {
            kind,
            reason: reason.to_owned(),
            message: message.into(),
            effect: Effect::None,
            retryable: false,
            is_permanent: false,
            is_retry_rejected: false,
            retry_after: None,
            op_id: None,
            metadata: BTreeMap::new(),
        }))
    }

    /// Creates an `UNREACHABLE` error: the request was not sent.
    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Unavailable, reason::UNREACHABLE, message);
        error.0.retryable = true;
        error
    }

    /// Creates the `UNREACHABLE` error for a zone that has no nodes in the last known topology.
    pub(crate) fn no_node_in(zone: &str) -> Self {
        Self::unreachable(format!(
            "zone {zone:?} has no nodes to send the request to: check the cluster with `kv status`, or use another zone"
        ))
    }

    /// Creates a `NOT_ADMITTED` error: the node has not joined its cluster yet.
    pub(crate) fn not_admitted(message: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Unavailable, reason::NOT_ADMITTED, message);
        error.0.retryable = true;
        error
    }

    /// Creates an `OUTCOME_UNKNOWN` error: the request may have been sent, and then the connection
    /// broke or the response timed out.
    pub(crate) fn outcome_unknown(message: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Unavailable, reason::OUTCOME_UNKNOWN, message);
        error.0.retryable = true;
        error.0.effect = Effect::Unknown;
        error
    }

    /// Creates a `BAD_ANSWER` error: a node's response violates the protocol.
    pub(crate) fn bad_response(message: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Internal, reason::BAD_ANSWER, message);
        error.0.effect = Effect::Unknown;
        error
    }

    /// Creates a `CONFLICT` error for a transaction whose reads are no longer valid.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::ConditionNotMet, reason::CONFLICT, message)
    }

    /// Creates an error that a transaction closure can return to abort the transaction without
    /// effect. Its reason is `TXN_ABORTED`.
    pub fn abort(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::ConditionNotMet, reason::TXN_ABORTED, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            reason::INVALID_ARGUMENT,
            message,
        )
    }

    fn from_wire(wire: wire::Error) -> Self {
        let effect = Effect::from_wire(wire.effect());
        let retry_after = match wire.retry_after_ms {
            0 => None,
            ms => Some(Duration::from_millis(u64::from(ms))),
        };
        Self(Box::new(ClientErrorData {
            kind: ErrorKind::from_code(Code::from_i32(wire.code)),
            reason: wire.reason,
            message: wire.message,
            effect,
            retryable: wire.retryable,
            is_permanent: false,
            is_retry_rejected: false,
            retry_after,
            op_id: wire.op_id.as_ref().and_then(OpId::from_wire),
            metadata: wire.metadata.into_iter().collect(),
        }))
    }

    /// Converts the gRPC status of a unary call. The status details supply the error's reason, its
    /// metadata, and whether the call took effect.
    pub fn from_status(status: &Status) -> Self {
        let details = status.get_error_details();
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let Some(info) = details.error_info() else {
            return Self::from_bare_status(status);
        };
        let metadata: BTreeMap<String, String> = info
            .metadata
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        Self(Box::new(ClientErrorData {
            kind: ErrorKind::from_code(status.code()),
            reason: info.reason.clone(),
            message: status.message().to_owned(),
            effect: Effect::from_metadata(metadata.get("effect")),
            retryable: retry_after.is_some(),
            is_permanent: false,
            is_retry_rejected: false,
            retry_after,
            op_id: metadata.get("op_id").and_then(|text| text.parse().ok()),
            metadata,
        }))
    }

    /// Converts a status without error details, which comes from the transport or a proxy instead
    /// of a Meridian node.
    fn from_bare_status(status: &Status) -> Self {
        let kind = ErrorKind::from_code(status.code());
        if status.code() == Code::Unimplemented {
            let message =
                "the node runs a release that does not support this request: upgrade the node";
            return Self::new(kind, reason::UNIMPLEMENTED, message);
        }
        match kind {
            ErrorKind::Unavailable => Self::outcome_unknown(status.message()),
            ErrorKind::InvalidArgument
            | ErrorKind::NotFound
            | ErrorKind::AlreadyExists
            | ErrorKind::Refused => Self::new(kind, reason::TRANSPORT, status.message()),
            ErrorKind::ConditionNotMet
            | ErrorKind::Exhausted
            | ErrorKind::Corruption
            | ErrorKind::Internal => {
                let mut error = Self::new(kind, reason::TRANSPORT, status.message());
                error.0.effect = Effect::Unknown;
                error
            }
        }
    }

    /// Marks the error as having changed no data, which is always true for a read. The reason
    /// `OUTCOME_UNKNOWN` becomes `DEADLINE_EXCEEDED`.
    pub(crate) fn without_effect(mut self) -> Self {
        self.0.effect = Effect::None;
        if self.0.reason == reason::OUTCOME_UNKNOWN {
            reason::DEADLINE_EXCEEDED.clone_into(&mut self.0.reason);
        }
        self
    }

    /// Changes an error that reports that nothing was written into `OUTCOME_UNKNOWN`, because the
    /// attempt that failed with `earlier` may have taken effect.
    pub fn after_unknown_attempt(mut self, earlier: &Self) -> Self {
        if self.0.effect == Effect::None {
            self.0.message = format!(
                "{}; an earlier attempt was interrupted: {}",
                self.0.message, earlier.0.message
            );
            let last_reason =
                std::mem::replace(&mut self.0.reason, reason::OUTCOME_UNKNOWN.to_owned());
            self.0
                .metadata
                .insert("last_reason".to_owned(), last_reason);
            self.0.kind = ErrorKind::Unavailable;
            self.0.effect = Effect::Unknown;
        }
        self
    }

    /// Corrects the error of a write whose op id the caller has supplied, and that may therefore be a retry.
    /// A rejection that describes only the attempt leaves the outcome unknown.
    pub(crate) fn for_possible_retry(mut self) -> Self {
        let reason = self.reason();
        if self.0.effect == Effect::None
            && ([reason::UNREACHABLE, reason::TRANSPORT, reason::TXN_TOO_OLD].contains(&reason)
                || meridian_proto::retry::describes_only_attempt(reason)
                || self.is_zone_not_served())
        {
            self.0.message.push_str(
                "; this attempt had no effect, but an earlier one with its op id may have",
            );
            (self.0.effect, self.0.is_retry_rejected) = (Effect::Unknown, true);
        }
        self
    }

    /// Returns whether the error comes from a zone that does not store the keyspace.
    pub(crate) fn is_zone_not_served(&self) -> bool {
        self.metadata()
            .contains_key(meridian_proto::retry::ZONE_NOT_SERVED)
    }

    /// Returns whether this call has had no effect, although [`Error::effect`] is unknown because of its op id.
    pub fn is_rejected_retry(&self) -> bool {
        self.0.is_retry_rejected
    }

    /// Creates the error for a transaction or an update whose op id has taken effect before.
    pub(crate) fn already_applied(op_id: OpId) -> Self {
        let message =
            "an earlier call with this op id has taken effect, so this one has changed nothing";
        let mut error = Self::new(ErrorKind::AlreadyExists, reason::ALREADY_APPLIED, message);
        (error.0.effect, error.0.op_id) = (Effect::Applied, Some(op_id));
        error
    }

    /// Corrects the error of a call that the caller may have made before with `op_id`, if it has supplied one.
    #[must_use]
    pub fn for_retry_of(self, op_id: Option<OpId>) -> Self {
        if op_id.is_some() {
            self.for_possible_retry().with_op_id(op_id)
        } else {
            self
        }
    }

    /// Records that the error ended an operation of several steps, after an earlier step had changed
    /// the cluster. `done` describes that change. The error then no longer reports no effect.
    pub fn after_change(mut self, done: &str) -> Self {
        self.0.message = format!("{done}, but a later step failed: {}", self.0.message);
        if self.0.effect == Effect::None {
            self.0.effect = Effect::Unknown;
        }
        self
    }

    /// Records that the operation had deleted `count` keys when it failed.
    pub(crate) fn after_deleting(mut self, count: u64) -> Self {
        if count > 0 {
            self.0.message = format!(
                "the operation failed after it had deleted {count} keys: {}",
                self.0.message
            );
            self.0.effect = Effect::Unknown;
        }
        self.with_metadata("deleted", count.to_string())
    }

    /// Marks the error as permanent for this node. Another node may still succeed.
    pub(crate) fn into_permanent(mut self) -> Self {
        self.0.is_permanent = true;
        self
    }

    /// Makes an internal transport error retryable, because a broken connection can be reported as
    /// such an error. Use it only for calls that change no data.
    pub(crate) fn retryable_if_broken(mut self) -> Self {
        if self.0.reason == reason::TRANSPORT && self.0.kind == ErrorKind::Internal {
            (self.0.kind, self.0.retryable) = (ErrorKind::Unavailable, true);
        }
        self
    }

    /// Returns whether the error is transient, so that a later retry at the same node may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.0.retryable && !self.0.is_permanent
    }

    pub(crate) fn with_op_id(mut self, op_id: Option<OpId>) -> Self {
        self.0.op_id = self.0.op_id.or(op_id);
        self
    }

    pub(crate) fn with_metadata(mut self, name: &str, value: impl Into<String>) -> Self {
        self.0.metadata.insert(name.to_owned(), value.into());
        self
    }

    /// Returns the broad category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the stable name of the cause, such as `NO_QUORUM`. The [`reason`](mod@crate::reason)
    /// module lists the values.
    pub fn reason(&self) -> &str {
        &self.0.reason
    }

    /// Returns the human-readable description of the error. Its wording may change between
    /// releases.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns advice for the errors that always have the same remedy. It is part of the error's `Display` form.
    pub fn hint(&self) -> Option<&'static str> {
        Some(match self.reason() {
            reason::NOT_HOME_ZONE => {
                "to read this zone's read-only copy, use `ReadLevel::Eventual`; to send reads and writes to the home zone, \
                 connect with `.forward()`"
            }
            reason::TXN_TOO_MANY_OPERATIONS => {
                "to allow up to 4096, set `TxnOptions::operations_max`"
            }
            reason::CORRUPTION => "to find the node with the damage, run `kv health`",
            _ => return None,
        })
    }

    /// Returns whether the failed operation took effect.
    pub fn effect(&self) -> Effect {
        self.0.effect
    }

    /// Returns whether no response was received, so that another node is worth trying.
    pub(crate) fn has_no_response(&self) -> bool {
        matches!(self.reason(), reason::UNREACHABLE | reason::OUTCOME_UNKNOWN)
    }

    /// Returns whether the same operation may succeed if it is retried later. A write should be
    /// retried with the same op id.
    pub fn is_retryable(&self) -> bool {
        self.0.retryable
    }

    /// Returns the delay that the node recommends before a retry, if it specified one.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Returns the op id (idempotency key) of the failed write. Pass it to a retry so that the
    /// write is applied at most once.
    pub fn op_id(&self) -> Option<OpId> {
        self.0.op_id
    }

    /// Returns additional details of the error as name-value pairs.
    pub fn metadata(&self) -> &BTreeMap<String, String> {
        &self.0.metadata
    }
}

impl From<wire::Error> for Error {
    /// Converts the protobuf error of one operation, as received on the streaming `Operate` RPC or
    /// in a batch response.
    fn from(wire: wire::Error) -> Self {
        Self::from_wire(wire)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.0.message, self.0.reason)?;
        self.hint().map_or(Ok(()), |hint| write!(f, "; {hint}"))
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::ErrorDetails;

    use super::*;

    #[test]
    fn status_details_provide_reason_effect_and_retry_delay() {
        let metadata = HashMap::from([("effect".to_owned(), "none".to_owned())]);
        let mut details = ErrorDetails::with_error_info("NO_QUORUM", "meridian", metadata);
        details.set_retry_info(Some(Duration::from_millis(200)));
        let status = Status::with_error_details(Code::Unavailable, "no majority", details);

        let error = Error::from_status(&status);
        assert_eq!(error.reason(), "NO_QUORUM");
        assert_eq!(error.effect(), Effect::None);
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert_eq!(error.retry_after(), Some(Duration::from_millis(200)));
    }

    #[test]
    fn only_errors_with_a_known_remedy_have_a_hint() {
        let error = Error::new(ErrorKind::Refused, reason::NOT_HOME_ZONE, "read-only");
        assert!(
            error.to_string().ends_with("connect with `.forward()`"),
            "{error}"
        );
        assert_eq!(
            Error::abort("sold out").to_string(),
            "sold out (TXN_ABORTED)"
        );
    }

    #[test]
    fn error_after_some_deletes_does_not_claim_to_have_no_effect() {
        assert_eq!(
            Error::unreachable("down").after_deleting(0).effect(),
            Effect::None
        );
        assert_eq!(
            Error::unreachable("down").after_deleting(3).effect(),
            Effect::Unknown
        );
    }

    #[test]
    fn transport_error_has_unknown_outcome() {
        let error = Error::from_status(&Status::unknown("transport error"));
        assert_eq!(error.effect(), Effect::Unknown);
        assert_eq!(error.reason(), "OUTCOME_UNKNOWN");
    }

    #[test]
    fn rejection_after_an_attempt_without_response_has_unknown_outcome() {
        let rejection = Error::unreachable("connection refused");
        assert_eq!(rejection.effect(), Effect::None);
        let error = rejection.after_unknown_attempt(&Error::outcome_unknown("timeout"));
        assert_eq!(error.effect(), Effect::Unknown);
        assert_eq!(error.reason(), "OUTCOME_UNKNOWN");
        assert_eq!(error.metadata().get("last_reason").unwrap(), "UNREACHABLE");
    }

    #[test]
    fn request_unsupported_by_an_older_node_gets_a_readable_error() {
        let error = Error::from_status(&Status::unimplemented(""));
        assert_eq!(error.reason(), reason::UNIMPLEMENTED);
        assert_eq!(error.effect(), Effect::None);
        assert!(!error.message().is_empty());
    }

    #[test]
    fn missing_or_unrecognized_effect_is_treated_as_unknown() {
        for effect in [0, 77] {
            let error = Error::from(wire::Error {
                effect,
                ..wire::Error::default()
            });
            assert_eq!(error.effect(), Effect::Unknown);
        }
    }
}
