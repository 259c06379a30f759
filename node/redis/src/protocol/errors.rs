//! Error replies. As in Redis, clients classify an error by its first word.
//!
//! The front end retries transient failures itself, and reports them only if the retries fail:
//!
//! ```text
//! no effect, may succeed later    retried; then UNAVAILABLE
//! may have taken effect           retried with the same op id; then UNKNOWN
//! ```
//!
//! An `ERR` that Redis would not return ends with a reason in parentheses, by which it is counted.
//!
//! No client retries automatically after either of these words. Redis's own words for the first
//! case (`LOADING`, `TRYAGAIN`, `CLUSTERDOWN`) are avoided, because some clients then resend the
//! entire pipeline, which applies its successful commands a second time.

use std::fmt::{Display, Write as _};

use bytes::Bytes;
use meridian_node_server::limits::REDIS_SCRIPT_MEMORY_MAX;
use meridian_proto::kv::v1 as kv;

use super::reply::Reply;

pub(crate) fn conflict(versions: usize) -> Reply {
    Reply::error(format!(
        "CONFLICT the key has {versions} conflicting versions that were written concurrently. Read them with KV.GET and write \
         their merge with KV.PUT, overwrite the key, resolve it (kv resolve KEY), or switch the keyspace to last-writer-wins (kv keyspace alter KEYSPACE --conflicts newest)"
    ))
}

pub(crate) fn not_a_number() -> Reply {
    Reply::error("ERR value is not an integer or out of range")
}

pub(crate) fn field_not_a_number() -> Reply {
    Reply::error("ERR hash value is not an integer")
}

pub(crate) fn wrong_type() -> Reply {
    Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value")
}

pub(crate) fn overflow() -> Reply {
    Reply::error("ERR increment or decrement would overflow")
}

pub(crate) fn syntax() -> Reply {
    Reply::error("ERR syntax error")
}

pub(crate) fn invalid_expire_time(command: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{command}' command"))
}

pub(crate) fn arity(command: &str) -> Reply {
    Reply::error(format!(
        "ERR wrong number of arguments for '{command}' command"
    ))
}

pub(crate) fn too_long(bytes: usize, limit: usize) -> Reply {
    Reply::error(format!(
        "ERR an argument of {bytes} bytes is too large for a key or value (values are limited to {limit} bytes) (VALUE_TOO_LARGE)"
    ))
}

/// Returns the error for a limit that Redis does not have.
pub(crate) fn too_large(message: impl Display) -> Reply {
    Reply::error(format!("ERR {message} (TOO_LARGE)"))
}

/// Returns the error for a command or an option that only Redis has.
pub(crate) fn unsupported(message: impl Display) -> Reply {
    Reply::error(format!("ERR {message} (COMMAND_UNSUPPORTED)"))
}

/// Returns the error for a script that was stopped because of `reason`.
pub(crate) fn script_limit(reason: impl Display) -> Reply {
    Reply::error(format!("ERR {reason}; nothing was done (SCRIPT_LIMIT)"))
}

pub(crate) fn script_memory() -> String {
    format!("the script exceeded the memory limit of {REDIS_SCRIPT_MEMORY_MAX} bytes")
}

/// Returns the reply to a command that deleted some keys before it failed with `error`.
pub(crate) fn partly_deleted(error: Reply) -> Reply {
    if let Reply::Error(cause) = &error
        && !cause.starts_with("UNKNOWN ")
    {
        return Reply::error(format!(
            "UNKNOWN some keys were deleted, and others remain: {cause}"
        ));
    }
    error
}

/// Returns whether `error` means that the command had no effect, and may succeed later.
pub(crate) fn is_transient(error: &Reply) -> bool {
    has_code(error, "UNAVAILABLE") || is_contended(error)
}

pub(crate) fn is_contended(error: &Reply) -> bool {
    has_code(error, "CONTENDED")
}

/// Returns whether `error` means that the command had no effect because of its own keys or values.
pub(crate) fn is_rejection(error: &Reply) -> bool {
    !is_transient(error) && !is_unknown(error)
}

/// Returns whether the command may have taken effect, fully or in part.
pub(crate) fn is_unknown(error: &Reply) -> bool {
    has_code(error, "UNKNOWN")
}

fn has_code(error: &Reply, code: &str) -> bool {
    matches!(error, Reply::Error(message) if message.split(' ').next() == Some(code))
}

pub(crate) fn not_logged_in() -> Reply {
    Reply::error("NOAUTH Authentication required.")
}

/// Returns the error for an unknown command, in the same format as Redis.
pub(crate) fn unknown_command(args: &[Bytes]) -> Reply {
    const BYTES_MAX: usize = 128;
    let truncate = |arg: &Bytes| {
        let arg = arg.get(..BYTES_MAX).unwrap_or(arg);
        arg.escape_ascii().to_string()
    };
    let name = args.first().map(truncate).unwrap_or_default();
    let mut arguments = String::new();
    for arg in args.iter().skip(1) {
        if arguments.len() >= BYTES_MAX {
            break;
        }
        // Writing to a `String` cannot fail.
        let _written = write!(arguments, "'{}' ", truncate(arg));
    }
    let message = format!("unknown command '{name}', with args beginning with: {arguments}");
    if super::unsupported::command(name.as_bytes()).is_some() {
        return unsupported(message.trim_end());
    }
    Reply::error(format!("ERR {message}"))
}

/// Converts an error from the `KvService`, either a rejection or an unknown outcome, into a Redis
/// error reply.
pub(crate) fn from_service(error: &kv::Error) -> Reply {
    let message = &error.message;
    let reason = &error.reason;
    if error.effect() != kv::Effect::None {
        return Reply::error(format!("UNKNOWN {message} ({reason})"));
    }
    match error.reason.as_str() {
        "NOT_A_NUMBER" => return not_a_number(),
        "OUT_OF_RANGE" => return overflow(),
        // Commands that read a large hash select its fields, so this one expected a string.
        "WRONG_TYPE" | "MAP_TOO_LARGE" => return wrong_type(),
        _ => {}
    }
    let code = match error.reason.as_str() {
        "PERMISSION_DENIED" => "NOPERM",
        "CERTIFICATE_REQUIRED" | "TLS_REQUIRED" => "NOAUTH",
        "LOGIN_FAILED" => "WRONGPASS",
        "NOT_HOME_ZONE" => "READONLY",
        "RATE_LIMITED" if error.metadata.contains_key("user") => "RATELIMITED",
        "DISK_FULL" | "QUOTA_EXCEEDED" | "TOO_MANY_SIBLINGS" | "SIBLINGS_TOO_LARGE" => "OOM",
        "CONFLICT" | "VERSION_MISMATCH" => "CONTENDED",
        _ if error.retryable => "UNAVAILABLE",
        _ => "ERR",
    };
    Reply::error(format!("{code} {message} ({reason})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_do_not_trigger_client_retries() {
        let error = |effect: kv::Effect| kv::Error {
            reason: "NO_QUORUM".to_owned(),
            message: "most are away".to_owned(),
            effect: effect.into(),
            retryable: true,
            ..kv::Error::default()
        };
        for (effect, code) in [
            (kv::Effect::None, "UNAVAILABLE"),
            (kv::Effect::Unknown, "UNKNOWN"),
            (kv::Effect::Applied, "UNKNOWN"),
        ] {
            let expected = Reply::error(format!("{code} most are away (NO_QUORUM)"));
            assert_eq!(from_service(&error(effect)), expected);
        }
    }
}
