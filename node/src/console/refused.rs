//! Error responses of the console API.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// A failed console request: an HTTP status code, and a JSON body that explains the failure.
#[derive(Debug)]
pub(super) struct Refused {
    code: StatusCode,
    told: Value,
}

impl Refused {
    pub(super) fn new(code: StatusCode, message: &str) -> Self {
        Self {
            code,
            told: json!({ "message": message }),
        }
    }

    pub(super) fn of(status: &Status) -> Self {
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
            told: json!({ "message": status.message(), "reason": reason }),
        }
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let kind = [(header::CONTENT_TYPE, "application/json")];
        (self.code, kind, self.told.to_string()).into_response()
    }
}
