//! The checks and responses that several catalog commands share.

use crate::api::request::Response;
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::limits::NAME_BYTES_MAX;

/// Placeholder response for internal commands such as progress reports, whose senders ignore the
/// response. An existing variant is reused because nodes of earlier releases would not understand a
/// dedicated one.
pub(super) const ACK: Response = Response::KeyspaceCreated(KeyspaceId::CONTROL);

/// Validates a name, which appears in paths, metrics and command lines.
pub(super) fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
        return Err(invalid_argument(format!(
            "invalid {kind} name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_'"
        )));
    }
    Ok(())
}

pub(super) fn invalid_argument(message: impl Into<String>) -> Error {
    Error::InvalidArgument {
        message: message.into(),
    }
}
