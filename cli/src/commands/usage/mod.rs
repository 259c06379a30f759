//! `kv top` and `kv slowlog`, and the output that they share.

mod partial_reports;
pub(super) mod slowlog;
pub(super) mod top;

use meridian_client::Error;
use meridian_client::proto::admin::v1::{ReportedClient, ReportedKey};
use serde_json::{Value, json};

use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};

/// Formats a key that any client may have chosen. It is quoted, and no character in it can control a terminal.
fn key_text(key: Option<&ReportedKey>) -> String {
    let Some(key) = key else {
        return String::new();
    };
    if key.name.is_empty() {
        return "(hidden)".to_owned();
    }

    let parts = key.name.utf8_chunks();
    let parts = parts.flat_map(|part| {
        [
            part.valid().escape_debug().to_string(),
            part.invalid().escape_ascii().to_string(),
        ]
    });
    format!(
        "\"{}\"{}",
        parts.collect::<String>(),
        if key.truncated { "..." } else { "" }
    )
}

/// Adds the fields for a key and a client to a JSON object, and removes those without a value.
fn complete_object(
    mut object: Value,
    key: Option<&ReportedKey>,
    client: Option<&ReportedClient>,
) -> Value {
    let Some(fields) = object.as_object_mut() else {
        return object;
    };

    if let Some(key) = key {
        crate::json::set_bytes(fields, "key", &key.name);
        fields.insert("key_hidden".to_owned(), key.name.is_empty().into());
        fields.insert("key_truncated".to_owned(), key.truncated.into());
    }
    if let Some(ReportedClient {
        user,
        address,
        protocol,
        name,
    }) = client
    {
        let client = json!({"user": user, "address": address, "protocol": protocol, "name": name});
        fields.insert("client".to_owned(), client);
    }

    fields.retain(|_, value| !value.is_null() && *value != "");
    object
}

/// Names the nodes that did not report, and fails if there are any.
fn check_complete(app: &mut App<'_>, missing_nodes: &[String]) -> CommandResult {
    if missing_nodes.is_empty() {
        return Ok(CommandStatus::Success);
    }
    app.out.note(&format!(
        "the requests to these nodes are missing (unreachable, or running an older release): {}",
        missing_nodes.join(", ")
    ));
    Err(Failure::incomplete())
}

/// Returns the response to a call that adds details to a listing. An error is
/// printed, and leaves the listing itself valid.
pub(super) fn optional_details<T>(
    app: &mut App<'_>,
    subject: &str,
    response: Result<T, Error>,
) -> Option<T> {
    if let Err(error) = &response {
        app.out
            .note(&format!("the {subject} are unknown: {}", error.message()));
    }
    response.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(name: &'static [u8]) -> String {
        key_text(Some(&ReportedKey {
            name: name.into(),
            truncated: false,
        }))
    }

    #[test]
    fn readable_key_is_quoted_and_a_hidden_one_is_not() {
        assert_eq!(
            [text("café/1".as_bytes()), text(b"")],
            ["\"café/1\"", "(hidden)"]
        );
    }

    #[test]
    fn key_cannot_control_the_terminal() {
        assert_eq!(
            text(b"\x1b[2J\n\xc2\x9b\xe2\x80\xae\xff"),
            r#""\u{1b}[2J\n\u{9b}\u{202e}\xff""#
        );
    }
}
