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
        let reason = details.error_info().map(|info| info.reason.clone());
        Self {
            code,
            body: json!({ "message": status.message(), "reason": reason }),
        }
    }
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/json")];
        (self.code, content_type, self.body.to_string()).into_response()
    }
}
