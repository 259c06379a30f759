//! The errors that the server raises itself, without a core.

use std::time::Duration;

use meridian_causal::{OpId, TokenError};
use meridian_core::Error;
use meridian_core::error::EffectStatus;
use tonic::Code;

use super::ApiError;
use super::core_errors::grpc_code;

impl ApiError {
    /// Creates the error for a request beyond its user's rate limit.
    pub(crate) fn user_rate_limited(user: &str, per_second: u32, retry_after: Duration) -> Self {
        let message = format!(
            "user {user} has exceeded its limit of {per_second} requests per second on this node; retry in {} ms, or raise the \
             limit: kv user limit {user} RATE",
            retry_after.as_millis()
        );
        Self::new("RATE_LIMITED", Code::ResourceExhausted, message)
            .retry_after(retry_after)
            .with("user", user)
            .with("limit", per_second)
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
            was applied in another zone or before an upgrade was finished, or its key was erased";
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

    /// Creates the error for a pop in a zone, `here`, other than the keyspace's popping zone.
    pub(crate) fn pop_not_allowed(
        keyspace: &str,
        popping_zone: Option<String>,
        here: &str,
    ) -> Self {
        let message = match &popping_zone {
            Some(zone) => format!(
                "keyspace {keyspace} allows pops only in zone {zone}; connect to a node there"
            ),
            None => format!(
                "keyspace {keyspace} is async, so two zones could pop the same element. Use a sync keyspace (kv keyspace create NAME \
                 --mode sync), allow pops in one zone (kv keyspace alter {keyspace} --pops zone:{here}), or accept duplicates (--pops anywhere)"
            ),
        };
        let error = Self::new("POP_NOT_ALLOWED", Code::FailedPrecondition, message);
        popping_zone
            .into_iter()
            .fold(error, |error, zone| error.with("zone", zone))
    }

    /// Creates the error for a lease that several zones could grant at once.
    pub(crate) fn lease_not_allowed(keyspace: &str) -> Self {
        let message = format!(
            "keyspace {keyspace} is async, so two zones could hold the same lock. Keep locks in a sync keyspace (kv keyspace create \
             locks --mode sync), or accept one holder in each zone (kv keyspace alter {keyspace} --locks per-zone)"
        );
        Self::new("LEASE_NOT_ALLOWED", Code::FailedPrecondition, message)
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

    /// Creates the error of a partitioned node that cannot tell whether a keyspace exists.
    pub(crate) fn keyspace_unknown_in_partition(name: &str) -> Self {
        let message = format!(
            "this node does not know keyspace {name}, but reaches no other node of its zone and may be out of date; check the name, \
             or retry on another node"
        );
        Self::new("NO_QUORUM", Code::Unavailable, message)
            .with("keyspace", name)
            .retryable()
    }

    /// Creates the error for a watch on a partitioned node, which receives no changes.
    pub(crate) fn watch_in_partition() -> Self {
        let message = "this node reaches no other node of its zone, and receives no changes; resume the watch on another node";
        Self::new("NO_QUORUM", Code::Unavailable, message).retryable()
    }

    pub(crate) fn zone_not_found(name: &str) -> Self {
        Self::new(
            "ZONE_NOT_FOUND",
            Code::NotFound,
            format!("zone {name} does not exist; to list the zones: kv status"),
        )
        .with("zone", name)
    }

    pub(crate) fn index_not_found(keyspace: &str, name: &str) -> Self {
        let message = format!(
            "keyspace {keyspace} has no index {name:?}; to list its indexes: kv -k {keyspace} index list"
        );
        Self::new("INDEX_NOT_FOUND", Code::NotFound, message).with("index", name)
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

    /// Creates the error for a request that would hang until its deadline, with an unknown outcome.
    pub(crate) fn disk_stalled() -> Self {
        let message = "the node's disk has stalled; retry on another node";
        Self::new("DRAINING", Code::Unavailable, message).retryable()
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

    /// Creates the error for a request on a connection that is closing because its certificate is
    /// expiring.
    pub(crate) fn certificate_expiring() -> Self {
        let message =
            "the connection is closing because its TLS certificate is expiring; reconnect";
        Self::new("DRAINING", Code::Unavailable, message).retryable()
    }

    /// Creates the error for a watch that cannot resume because the changes after its revision are
    /// no longer stored.
    pub(crate) fn compacted() -> Self {
        let message = "cannot resume the watch: the changes after the requested revision have been compacted; read \
            the keys again and start a new watch";
        Self::new("COMPACTED", Code::OutOfRange, message)
    }

    /// Creates the error for a watch whose keyspace no longer exists, although another may have its name.
    pub(crate) fn keyspace_replaced() -> Self {
        let message = "cannot continue the watch: its keyspace has been deleted, or replaced by a restore; read the keys again \
            and start a new watch";
        Self::new("COMPACTED", Code::OutOfRange, message)
    }

    /// Creates the error for a watcher that reads its events too slowly. The watcher can resume
    /// from the last revision that it received.
    pub(crate) fn watch_too_slow(timeout: Duration) -> Self {
        let seconds = timeout.as_secs();
        let message = format!(
            "the watch was closed because the client read no pending events for {seconds} s; resume from the last revision received"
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

    /// Creates the error for a parallel read whose snapshot is no longer available.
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

    /// Creates the error for a parallel read when the node's rate limit for such reads has been
    /// reached.
    pub(crate) fn readers_throttled(bytes_per_s: u64) -> Self {
        let message = format!(
            "parallel reads are throttled: they have reached this node's limit of {bytes_per_s} bytes per second (parts_bytes_per_s)"
        );
        Self::new("RATE_LIMITED", Code::ResourceExhausted, message).retryable()
    }

    /// Creates the error for an erasure that cannot finish because of `cause`, which `nodes` have.
    pub(crate) fn erasure_failed(nodes: &[String], cause: &str) -> Self {
        let message = format!(
            "the erasure is incomplete: {cause}. Some keys may have been deleted; repeat the erasure afterwards"
        );
        Self::new("ERASURE_INCOMPLETE", Code::FailedPrecondition, message)
            .with("nodes", nodes.join(","))
            .with_effect(EffectStatus::Unknown)
    }

    /// Creates the error for an erasure in which `nodes` do not respond.
    pub(crate) fn erasure_unreachable(nodes: &[String]) -> Self {
        let cause = format!(
            "cannot reach {}; bring each of these nodes back, or remove it from the cluster and wipe its disk",
            nodes.join(", ")
        );
        Self::erasure_failed(nodes, &cause)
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
    pub fn no_response(op_id: Option<OpId>) -> Self {
        Self::from_core(match op_id {
            Some(op_id) => Error::OutcomeUnknown { op_id },
            None => Error::DeadlineExceeded {
                effect: EffectStatus::Unknown,
            },
        })
    }

    /// Creates the error for an internal response whose type does not match the request, which
    /// indicates a bug.
    pub fn unexpected_response() -> Self {
        let mut error = Self::new(
            "INTERNAL",
            Code::Internal,
            "internal error: the response type does not match the request",
        );
        error.0.effect = EffectStatus::Unknown;
        error
    }
}
