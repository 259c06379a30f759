//! Error responses of the console API.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// A failed console request: an HTTP status code, and a JSON body that explains the failure.
#[derive(Debug)]
pub(super) struct ConsoleError {
    code: StatusCode,
    body: Value,
}

impl ConsoleError {
    pub(super) fn new(code: StatusCode, message: &str) -> Self {
        Self {
            code,
            body: json!({ "message": message }),
        }
    }

    pub(super) fn from_status(status: &Status) -> Self {
        let code = match status.code() {
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::InvalidArgument
            | Code::AlreadyExists
            | Code::ResourceExhausted
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Internal
            | Code::DataLoss => StatusCode::BAD_REQUEST,
        };
        let details = status.get_error_details();
        let info = details.error_info();
        let reason = info.map(|info| &info.reason);
        let effect = info.and_then(|info| info.metadata.get("effect"));
        // The page displays only the message, and a bare error would read as "nothing was changed".
        let outcome = match effect.map(String::as_str) {
            Some("unknown") => ". If you requested a change, it may have been applied",
            Some("applied") => ". The change was applied",
            Some(_) | None => "",
        };
        let message = format!("{}{outcome}", status.message());
        Self {
            code,
            body: json!({ "message": message, "reason": reason, "effect": effect }),
        }
    }
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/json")];
        (self.code, content_type, self.body.to_string()).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_error::ApiError;

    #[test]
    fn error_mentions_a_possible_effect_only_if_there_is_one() {
        let mentions_effect = |error: ApiError| {
            let body = ConsoleError::from_status(&error.to_status()).body;
            body.to_string().contains("may have been applied")
        };
        assert!(mentions_effect(ApiError::no_response(None)));
        assert!(!mentions_effect(ApiError::draining()));
    }
}
