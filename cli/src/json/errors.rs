//! The `--json` objects of failures.

use std::io;

use meridian_client::Error;
use serde_json::{Value, json};

use super::millis;
use crate::exit::Failure;

/// Returns the JSON for an error from the cluster.
pub(crate) fn error(error: &Error) -> Value {
    let retry_after_ms = error.retry_after().map(millis);
    json!({"error": {
        "reason": error.reason(),
        "message": error.message(),
        "effect": error.effect().as_str(),
        "retryable": error.is_retryable(),
        "retry_after_ms": retry_after_ms,
        "op_id": error.op_id().map(|op_id| op_id.to_string()),
        "metadata": error.metadata(),
    }})
}

fn error_with_advice(client_error: &Error, advice: &str) -> Value {
    let mut object = error(client_error);
    if let Some(message) = object.pointer_mut("/error/message") {
        *message = format!("{}; {advice}", client_error.message()).into();
    }
    object
}

/// Returns the JSON for an error that originates in `kv` itself.
pub(crate) fn local_error(reason: &str, message: &str) -> Value {
    json!({"error": {
        "reason": reason,
        "message": message,
        "effect": "none",
        "retryable": false,
        "retry_after_ms": null,
        "op_id": null,
        "metadata": {},
    }})
}

/// Returns the JSON for a failure, or `None` if there is nothing left to report.
pub(crate) fn failure(failure: &Failure) -> Option<Value> {
    match failure {
        Failure::Client(client) => Some(error(client)),
        Failure::WithAdvice { error, advice } => Some(error_with_advice(error, advice)),
        Failure::Usage(message) => Some(local_error("USAGE", message)),
        Failure::Other(message) => Some(local_error("FAILED", message)),
        Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
        Failure::Output(error) => Some(local_error("OUTPUT", &error.to_string())),
        Failure::Reported(_) => None,
    }
}
