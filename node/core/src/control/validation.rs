//! Checks that several catalog commands share.

use crate::error::Error;
use crate::limits::NODE_NAME_BYTES_MAX;

pub(super) fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > NODE_NAME_BYTES_MAX || !name.chars().all(allowed) {
        return Err(invalid_argument(format!(
            "invalid {kind} name {name:?}: use 1 to {NODE_NAME_BYTES_MAX} letters, digits, '-' or '_'"
        )));
    }
    Ok(())
}

pub(super) fn invalid_argument(message: impl Into<String>) -> Error {
    Error::InvalidArgument {
        message: message.into(),
    }
}
