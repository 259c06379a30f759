//! Converts the errors of the core.

use std::time::{Duration, UNIX_EPOCH};

use meridian_causal::UpdateError;
use meridian_core::Error;
use meridian_core::error::EffectStatus;
use meridian_proto::retry::ZONE_NOT_SERVED;
use tonic::Code;

use super::{ApiError, OVERSIZED_RESPONSE, RETRY_AFTER};

impl ApiError {
    /// Converts an error from `meridian_core` to a client error with its gRPC code and metadata.
    #[expect(clippy::too_many_lines, reason = "one arm for each error")]
    pub fn from_core(error: Error) -> Self {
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
            }
            | Error::TransactionLevelNotReached { need, op_id, zones } => result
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
            Error::QuotaExceeded {
                bytes, max_bytes, ..
            } => result.with("found", bytes).with("limit", max_bytes),
            Error::OutOfBounds {
                key, field, value, ..
            } => {
                let result = result.with("value", value).with("key", key.escape_ascii());
                field.into_iter().fold(result, |result, field| {
                    result.with("field", field.escape_ascii())
                })
            }
            Error::ZoneNotServed { .. } => result.with(ZONE_NOT_SERVED, true),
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
            | Error::IndexBuilding
            | Error::KeyspaceMoving => result,
        }
    }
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

pub(super) const fn grpc_code(error: &Error) -> Code {
    match error {
        Error::NotLeader { .. }
        | Error::NoQuorum
        | Error::NotAdmitted
        | Error::Quarantined
        | Error::DiskLost
        | Error::Stale { .. }
        | Error::ZonesShort { .. }
        | Error::KeyspaceMoving
        | Error::IndexBuilding
        | Error::ViewLost => Code::Unavailable,
        Error::OutcomeUnknown { .. }
        | Error::LevelNotReached { .. }
        | Error::TransactionLevelNotReached { .. }
        | Error::DeadlineExceeded { .. } => Code::DeadlineExceeded,
        Error::VersionMismatch { .. }
        | Error::Conflict { .. }
        | Error::LeaseHeld
        | Error::LeasesForgotten { .. }
        | Error::OutOfBounds { .. }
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
        Error::Overloaded { .. }
        | Error::DiskFull
        | Error::QuotaExceeded { .. }
        | Error::RateLimited { .. } => Code::ResourceExhausted,
        Error::TooLarge { .. }
        | Error::InvalidArgument { .. }
        | Error::ZoneNotServed { .. }
        | Error::OpIdReused { .. } => Code::InvalidArgument,
        Error::InvalidUpdate(UpdateError::Absent) | Error::KeyspaceNotFound => Code::NotFound,
        Error::KeyspaceExists => Code::AlreadyExists,
        Error::Corruption { .. } => Code::DataLoss,
        Error::Poisoned => Code::Internal,
    }
}
