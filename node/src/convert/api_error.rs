//! Errors of the client API. This is the only place that assigns a gRPC code and metadata to an
//! error reason.
//!
//! An [`ApiError`] becomes a `Status` with `ErrorInfo` and `RetryInfo` in unary calls, and a
//! `kv::Error` message on a streaming call. Both forms carry the same information.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use meridian_causal::{OpId, TokenError, UpdateError};
use meridian_core::Error;
use meridian_core::error::EffectStatus;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::peer::OVERSIZED_RESPONSE;

/// The value of `ErrorInfo.domain` for all error reasons.
const DOMAIN: &str = "meridian";

/// The default time that a client should wait before it retries.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// An error that is returned to a client. The details are boxed to keep the type small.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiError(Box<ErrorFields>);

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
    pub(crate) const fn reason(&self) -> &'static str {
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

    /// Attaches the write's op id (idempotency key), unless the error already has one, so that the
    /// client can retry safely.
    pub(crate) fn with_op_id(mut self, op_id: Option<OpId>) -> Self {
        self.0.op_id = self.0.op_id.or(op_id);
        self
    }

    /// Creates an error for an invalid argument of any kind.
    pub(crate) fn invalid(reason: &'static str, message: impl Into<String>) -> Self {
        Self::new(reason, Code::InvalidArgument, message)
    }

    /// Creates the error for a required part of a request that is missing, or has a type that only
    /// newer nodes support.
    pub(crate) fn missing(field: &str) -> Self {
        Self::invalid(
            "INVALID_ARGUMENT",
            format!(
                "the request's {field} is missing or has a type that this node does not support"
            ),
        )
    }

    /// Creates the error for an argument that exceeds its size limit.
    pub(crate) fn too_large(
        reason: &'static str,
        subject: &str,
        found: usize,
        limit: usize,
    ) -> Self {
        Self::invalid(
            reason,
            format!("{subject} is {found} bytes long, which exceeds the limit of {limit} bytes"),
        )
        .with("found", found)
        .with("limit", limit)
    }

    /// Creates the error for a request that was executed, but whose response exceeds the client's
    /// size limit.
    pub(crate) fn response_too_large<N: ToString>(
        found: N,
        limit: N,
        effect: EffectStatus,
    ) -> Self {
        let (found, limit) = (found.to_string(), limit.to_string());
        let message = format!(
            "the response is {found} bytes long, which exceeds the client's limit of {limit} bytes (message-bytes-max)"
        );
        let error = Self::new("ANSWER_TOO_LARGE", Code::ResourceExhausted, message);
        error
            .with("found", found)
            .with("limit", limit)
            .with_effect(effect)
    }

    /// Creates the error for a transaction that was forwarded to another node, and whose read
    /// results were too large to be sent back.
    pub(crate) fn results_too_large(effect: EffectStatus) -> Self {
        let message = "the results of the transaction's reads are too large to send between nodes; read less data in one transaction";
        Self::new("ANSWER_TOO_LARGE", Code::ResourceExhausted, message).with_effect(effect)
    }

    /// Creates the error for a retry of a write that was applied, but whose result is not stored here.
    pub(crate) fn result_lost(op_id: OpId) -> Self {
        let message = "the operation was applied by an earlier attempt, so do not repeat it; its result is not available, because it \
            was applied in another zone or before an upgrade was finished";
        Self::new("RESULT_LOST", Code::Internal, message)
            .with_effect(EffectStatus::Applied)
            .with_op_id(Some(op_id))
    }

    /// Creates the error for a request that would return the large map at `key` as one value.
    pub(crate) fn map_too_large(
        key: &[u8],
        extent: &meridian_causal::MapExtent,
        effect: EffectStatus,
    ) -> Self {
        let (key, fields, bytes) = (key.escape_ascii(), extent.fields, extent.bytes);
        let (size, command) = match extent.members {
            Some((kind, count)) => (
                format!("{} of {count} members", kind.name()),
                format!("{} get", kind.name().replace(' ', "-")),
            ),
            None => (format!("map of {fields} fields"), "map get".to_owned()),
        };
        let message = format!(
            "key {key} is a {size} and {bytes} bytes, which is too large to be returned as one value; read it in \
             pages, as `kv {command}` does. A scan or watch can list it without its fields (--large-maps), and backups and \
             exports need a current kv"
        );
        Self::new("MAP_TOO_LARGE", Code::FailedPrecondition, message)
            .with("fields", fields)
            .with("bytes", bytes)
            .with_effect(effect)
    }

    /// Creates the error for a pop from a list in a zone, `here`, other than the keyspace's popping zone.
    pub(crate) fn pop_not_allowed(
        keyspace: &str,
        popping_zone: Option<String>,
        here: &str,
    ) -> Self {
        let message = match &popping_zone {
            Some(zone) => format!(
                "keyspace {keyspace} allows pops from lists only in zone {zone}; connect to a node there"
            ),
            None => format!(
                "keyspace {keyspace} is async, so two zones could pop the same element. Use a sync keyspace, allow pops in one zone \
                 (kv keyspace alter {keyspace} --pops zone:{here}), or accept duplicates (--pops anywhere)"
            ),
        };
        let error = Self::new("POP_NOT_ALLOWED", Code::FailedPrecondition, message);
        popping_zone
            .into_iter()
            .fold(error, |error, zone| error.with("zone", zone))
    }

    pub(crate) fn with_effect(mut self, effect: EffectStatus) -> Self {
        self.0.effect = effect;
        self
    }

    /// Creates the error for an opaque token from a client, such as a causal context, that this
    /// cluster did not issue for the request's key or keyspace.
    pub(crate) fn bad_token(error: TokenError) -> Self {
        Self::invalid("BAD_TOKEN", error.to_string())
    }

    /// Creates the error for a read or write consistency level that the keyspace's mode or this
    /// release does not support.
    pub(crate) fn level_unsupported(level: &str) -> Self {
        Self::new(
            "LEVEL_UNSUPPORTED",
            Code::FailedPrecondition,
            format!("unsupported consistency level: {level}"),
        )
        .with("level", level)
    }

    /// Creates the error for a replication mode that is not implemented.
    pub(crate) fn mode_unsupported(mode: &str) -> Self {
        Self::new(
            "MODE_UNSUPPORTED",
            Code::FailedPrecondition,
            format!("unsupported keyspace mode {mode}: use async, sync or snapshot"),
        )
        .with("mode", mode)
    }

    /// Creates the error for an unknown write intent (which versions a write replaces, and under
    /// which condition). A newer client may send one.
    ///
    /// The default intent must not be used instead, because it gives weaker guarantees.
    pub(crate) fn intent_unsupported(intent: i32) -> Self {
        Self::new(
            "INTENT_UNSUPPORTED",
            Code::FailedPrecondition,
            format!("this node does not support the value {intent} in the write's `intent` field; the client may be newer than the node"),
        )
        .with("intent", intent)
    }

    /// Creates the error for an unknown value in `field` of an operation on a collection.
    pub(crate) fn operation_unsupported(field: &str, value: i32) -> Self {
        Self::new(
            "OPERATION_UNSUPPORTED",
            Code::FailedPrecondition,
            format!(
                "this node does not support the value {value} in the `{field}` field of an operation on a collection; the client may be newer than the node"
            ),
        )
    }

    /// Creates the error for an unknown value in a backup request's `want` field, which selects the
    /// kind of data to return. A newer client may send one.
    pub(crate) fn want_unsupported(want: i32) -> Self {
        Self::new(
            "WANT_UNSUPPORTED",
            Code::FailedPrecondition,
            format!("this node does not support the value {want} in the backup request's `want` field; the client may be newer \
                than the node"),
        )
        .with("want", want)
    }

    pub(crate) fn keyspace_not_found(name: &str) -> Self {
        Self::new(
            "KEYSPACE_NOT_FOUND",
            Code::NotFound,
            format!("keyspace {name} does not exist; to list the keyspaces: kv keyspace list"),
        )
        .with("keyspace", name)
    }

    pub(crate) fn zone_not_found(name: &str) -> Self {
        Self::new(
            "ZONE_NOT_FOUND",
            Code::NotFound,
            format!("zone {name} does not exist; to list the zones: kv status"),
        )
        .with("zone", name)
    }

    /// Creates the error for a request to a node that is shutting down.
    pub(crate) fn draining() -> Self {
        Self::new(
            "DRAINING",
            Code::Unavailable,
            "the node is shutting down; retry on another node",
        )
        .retryable()
    }

    /// Creates the error for a request to a node that the cluster has not admitted, or not yet, for
    /// example because its data directory is an outdated copy.
    pub(crate) fn not_admitted(reason: String) -> Self {
        Self::new("NOT_ADMITTED", Code::Unavailable, reason).retryable()
    }

    /// Creates the error for a request that a node cannot authorize, because it has not joined yet.
    pub(crate) fn access_rules_unknown() -> Self {
        let message = "the node has not joined the cluster yet, so it does not know the users and their permissions; retry on another \
            node";
        Self::not_admitted(message.to_owned())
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

    /// Creates the error for a request on a connection that is closing because its certificate is
    /// expiring.
    pub(crate) fn certificate_expiring() -> Self {
        let message =
            "the connection is closing because its TLS certificate is expiring; reconnect";
        Self::new("DRAINING", Code::Unavailable, message).retryable()
    }

    /// Creates the error for a watch that cannot resume because the changes after its revision
    /// (resume token) are no longer stored.
    pub(crate) fn compacted() -> Self {
        let message = "cannot resume the watch: the changes after the requested revision (resume token) have been compacted; read \
            the keys again and start a new watch";
        Self::new("COMPACTED", Code::OutOfRange, message)
    }

    /// Creates the error for a watcher that reads its events too slowly. The watcher can resume
    /// from the last revision (resume token) that it received.
    pub(crate) fn watch_too_slow(timeout: Duration) -> Self {
        let seconds = timeout.as_secs();
        let message = format!(
            "the watch was closed because the client read no pending events for {seconds} s; resume from the last revision (resume \
             token) received"
        );
        Self::new("WATCH_TOO_SLOW", Code::ResourceExhausted, message).retryable()
    }

    /// Creates the error for a connection beyond the node's limit.
    ///
    /// The code is `Unavailable`, which every gRPC client treats as a reason to retry later or on
    /// another node.
    pub(crate) fn too_many_connections() -> Self {
        let message = "the node has reached its connection limit; retry later or on another node";
        Self::new("OVERLOADED", Code::Unavailable, message).retryable()
    }

    /// Creates the error for a plain-text request to a port that requires TLS.
    pub(crate) fn tls_required() -> Self {
        let message =
            "the node accepts only TLS connections; connect with a certificate: kv --cert FILE";
        Self::new("TLS_REQUIRED", Code::Unauthenticated, message)
    }

    /// Creates the error for a caller without a certificate of this cluster.
    pub(crate) fn certificate_required(needed: &str) -> Self {
        let message = format!(
            "this request requires {needed}, but the client presented no certificate of this cluster"
        );
        Self::new("CERTIFICATE_REQUIRED", Code::Unauthenticated, message)
    }

    /// Creates the error for a caller whose certificate or roles do not allow the request.
    pub(crate) fn permission_denied(message: String) -> Self {
        Self::new("PERMISSION_DENIED", Code::PermissionDenied, message)
    }

    /// Creates the error for a wrong user name or password. The message does not reveal which one
    /// was wrong.
    pub(crate) fn login_failed() -> Self {
        let message = "wrong user name or password";
        Self::new("LOGIN_FAILED", Code::Unauthenticated, message)
    }

    /// Creates the error for a password that was sent unencrypted over the network.
    pub(crate) fn plain_text_password() -> Self {
        let message = "passwords are accepted only over TLS or from the node's own machine";
        Self::new("TLS_REQUIRED", Code::Unauthenticated, message)
    }

    /// Creates the error for a login when too many password hash computations are queued, or when
    /// it has waited too long behind other logins with the same user name and address.
    pub(crate) fn too_many_logins() -> Self {
        let message = "too many concurrent login attempts; retry later";
        Self::new("OVERLOADED", Code::Unavailable, message).retryable()
    }

    /// Creates the error for a new watch on a node that has reached its watcher limit.
    pub(crate) fn too_many_watchers(limit: usize) -> Self {
        let message = format!(
            "the node has reached its limit of {limit} watchers; retry later or on another node"
        );
        Self::new("OVERLOADED", Code::ResourceExhausted, message).retryable()
    }

    /// Creates the error for a request for a shard's changes on a node that has no complete replica
    /// of that shard. Another node in the zone may be able to serve it.
    pub(crate) fn no_replica(shard: meridian_core::ids::ShardId) -> Self {
        let message = format!(
            "this node has no complete replica of shard {}; retry on another node in the zone",
            shard.0
        );
        Self::new("NO_REPLICA", Code::Unavailable, message)
            .retryable()
            .with("shard", shard.0)
    }

    /// Creates the error for a parallel read (a keyspace scan split into parts) whose snapshot is
    /// no longer available.
    pub(crate) fn read_point_lost(cause: &str) -> Self {
        let message = format!(
            "the snapshot for this parallel read (a scan split into parts) is no longer available: {cause}. Start the read again"
        );
        Self::new(
            Error::ViewLost.reason(),
            grpc_code(&Error::ViewLost),
            message,
        )
    }

    /// Creates the error for a request from a client-side cache while the cluster has not finished
    /// upgrading to a release that supports such caches.
    ///
    /// The error is retryable because a program creates its cache at startup, and an upgrade must
    /// not prevent that. Until the upgrade is finished, the cache reads from the cluster.
    pub(crate) fn caches_need_upgrade() -> Self {
        let message = "client-side caching is disabled until the cluster upgrade is finished: kv upgrade finish";
        Self::new("NODES_BEHIND", Code::FailedPrecondition, message).retryable()
    }

    /// Creates the error for a parallel read (a keyspace scan split into parts) when the node's
    /// rate limit for such reads has been reached.
    pub(crate) fn readers_throttled(bytes_per_s: u64) -> Self {
        let message = format!(
            "parallel reads are throttled: they have reached this node's limit of {bytes_per_s} bytes per second (parts_bytes_per_s)"
        );
        Self::new("RATE_LIMITED", Code::ResourceExhausted, message).retryable()
    }

    pub(crate) fn faults_disabled() -> Self {
        let message =
            "fault injection is disabled: the node was started without --allow-fault-injection";
        Self::new("FAULTS_DISABLED", Code::FailedPrecondition, message)
    }

    /// Creates the error for a lease that has no known holder, but may still be held because the
    /// zone lost its lease records in a disk failure.
    pub(crate) fn lease_holder_unknown(keyspace: &str) -> Self {
        let message = format!(
            "a client may still hold this lock: the zone lost its lock records in a disk failure. Run kv status to see when keyspace \
             {keyspace} will grant locks again"
        );
        Self::new("LEASE_HELD", Code::Aborted, message)
    }

    /// Creates the error for a request that its core thread did not respond to in time. The request
    /// may or may not have taken effect.
    pub(crate) fn no_response(op_id: Option<OpId>) -> Self {
        Self::from_core(match op_id {
            Some(op_id) => Error::OutcomeUnknown { op_id },
            None => Error::DeadlineExceeded {
                effect: EffectStatus::Unknown,
            },
        })
    }

    /// Creates the error for an internal response whose type does not match the request, which
    /// indicates a bug.
    pub(crate) fn unexpected_response() -> Self {
        let mut error = Self::new(
            "INTERNAL",
            Code::Internal,
            "internal error: the response type does not match the request",
        );
        error.0.effect = EffectStatus::Unknown;
        error
    }

    /// Converts an error from `meridian_core` to a client error with its gRPC code and metadata.
    #[expect(clippy::too_many_lines, reason = "one arm for each error")]
    pub(crate) fn from_core(error: Error) -> Self {
        if let Error::TooLarge { what, found, limit } = &error
            && what == OVERSIZED_RESPONSE
        {
            return Self::response_too_large(*found, *limit, EffectStatus::None);
        }
        let message = if let Error::LeasesForgotten { keyspace, until_ms } = &error {
            lease_grace_message(keyspace, *until_ms)
        } else {
            error.to_string()
        };
        let mut result = Self::new(error.reason(), grpc_code(&error), message);
        result.0.effect = error.effect();
        result.0.retry_after = error.is_retryable().then_some(RETRY_AFTER);
        match error {
            Error::NotLeader {
                leader: Some(leader),
            } => result.with("leader_id", leader),
            Error::OutcomeUnknown { op_id } | Error::OpIdReused { op_id } => {
                result.with_op_id(Some(op_id))
            }
            Error::TooManySiblings { siblings, limit } => {
                result.with("siblings", siblings).with("limit", limit)
            }
            Error::SiblingsTooLarge { bytes, limit } => {
                result.with("bytes", bytes).with("limit", limit)
            }
            Error::NodesBehind { nodes } => result.with("nodes", nodes.join(",")),
            Error::TooLarge { found, limit, .. } => {
                result.with("found", found).with("limit", limit)
            }
            Error::NotHomeZone { home, addr } => {
                result.with("home_zone", home).with("home_addr", addr)
            }
            Error::Stale { behind_ms, .. } => match behind_ms {
                Some(behind_ms) => result.with("behind_ms", behind_ms),
                None => result,
            },
            Error::ZonesShort { need, .. } => result.with("need", need),
            Error::LevelNotReached {
                need, op_id, zones, ..
            } => result
                .with("need", need)
                .with("held", zones.len())
                .with_op_id(Some(op_id)),
            Error::LevelUnsupported { level } => result.with("level", level),
            Error::LeasesForgotten { until_ms, .. } => result.with("until_ms", until_ms),
            Error::RateLimited {
                retry_after_ms,
                lag_ms,
            } => result
                .retry_after(Duration::from_millis(retry_after_ms))
                .with("lag_ms", lag_ms),
            Error::NotLeader { leader: None }
            | Error::SessionLost
            | Error::NoQuorum
            | Error::DeadlineExceeded { .. }
            | Error::VersionMismatch { .. }
            | Error::Overloaded { .. }
            | Error::DiskFull
            | Error::InvalidArgument { .. }
            | Error::InvalidUpdate(_)
            | Error::KeyspaceNotFound
            | Error::KeyspaceExists
            | Error::Corruption { .. }
            | Error::Poisoned
            | Error::NotAdmitted
            | Error::Conflict { .. }
            | Error::ViewLost
            | Error::LeaseHeld
            | Error::LeaseLost
            | Error::LeaseNotFound
            | Error::Quarantined
            | Error::DiskLost
            | Error::KeyspaceMoving => result,
        }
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
    pub(crate) fn into_wire(self) -> kv::Error {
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
            retry_after_ms: u32::try_from(retry_after_ms).unwrap_or(u32::MAX),
            op_id: fields.op_id.map(op_id_to_wire),
            metadata: fields.metadata.into_iter().collect(),
            code: i32::from(fields.code),
        }
    }
}

/// Converts an op id (a write's idempotency key) to its protobuf form.
pub(crate) fn op_id_to_wire(op_id: OpId) -> kv::OpId {
    kv::OpId {
        stamp_ms: op_id.stamp_ms,
        id: Bytes::copy_from_slice(&op_id.id.to_be_bytes()),
    }
}

/// Formats an op id (a write's idempotency key) for error metadata: its timestamp in decimal, then
/// its unique part in hexadecimal.
fn format_op_id(op_id: OpId) -> String {
    format!("{}-{:032x}", op_id.stamp_ms, op_id.id)
}

/// Formats the message for a keyspace that has lost its lock records, and therefore grants no locks
/// until `until_ms`. It explains the wait and how to end it early.
fn lease_grace_message(keyspace: &str, until_ms: u64) -> String {
    let until = UNIX_EPOCH + Duration::from_millis(until_ms);
    let until = humantime::format_rfc3339_seconds(until);
    format!(
        "keyspace {keyspace} grants no locks until {until}: its lock records were lost in a disk failure or rollback, so a client may \
         still hold a lock. If you are sure that no client holds one, run: kv keyspace unlock {keyspace}"
    )
}

const fn effect_name(effect: EffectStatus) -> &'static str {
    match effect {
        EffectStatus::None => "none",
        EffectStatus::Applied => "applied",
        EffectStatus::Unknown => "unknown",
    }
}

const fn grpc_code(error: &Error) -> Code {
    match error {
        Error::NotLeader { .. }
        | Error::NoQuorum
        | Error::NotAdmitted
        | Error::Quarantined
        | Error::DiskLost
        | Error::Stale { .. }
        | Error::ZonesShort { .. }
        | Error::KeyspaceMoving
        | Error::ViewLost => Code::Unavailable,
        Error::OutcomeUnknown { .. }
        | Error::LevelNotReached { .. }
        | Error::DeadlineExceeded { .. } => Code::DeadlineExceeded,
        Error::VersionMismatch { .. }
        | Error::Conflict { .. }
        | Error::LeaseHeld
        | Error::LeasesForgotten { .. }
        | Error::LeaseLost => Code::Aborted,
        Error::TooManySiblings { .. }
        | Error::SiblingsTooLarge { .. }
        | Error::NodesBehind { .. }
        | Error::LeaseNotFound
        | Error::NotHomeZone { .. }
        | Error::SessionLost
        | Error::InvalidUpdate(
            UpdateError::NotANumber
            | UpdateError::OutOfRange
            | UpdateError::Conflict
            | UpdateError::NoSuchRank
            | UpdateError::UndefinedScore
            | UpdateError::WrongType,
        )
        | Error::LevelUnsupported { .. } => Code::FailedPrecondition,
        Error::Overloaded { .. } | Error::DiskFull | Error::RateLimited { .. } => {
            Code::ResourceExhausted
        }
        Error::TooLarge { .. } | Error::InvalidArgument { .. } | Error::OpIdReused { .. } => {
            Code::InvalidArgument
        }
        Error::InvalidUpdate(UpdateError::Absent) | Error::KeyspaceNotFound => Code::NotFound,
        Error::KeyspaceExists => Code::AlreadyExists,
        Error::Corruption { .. } => Code::DataLoss,
        Error::Poisoned => Code::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
