//! Formats grants and the results of user and role changes, as text and as JSON.

use meridian_client::proto::admin::v1 as wire;
use serde_json::{Map, Value, json};

use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// Prints the result of a user or role change. Returns an "incomplete" failure if some nodes have
/// not confirmed that they enforce the change.
pub(super) fn print_change(
    app: &mut App<'_>,
    kind: &str,
    name: &str,
    line: &str,
    response: &wire::AccessResponse,
) -> CommandResult {
    if app.out.json {
        let (revision, behind) = (response.revision, &response.behind);
        app.out
            .object(&json!({kind: name, "revision": revision, "behind": behind}))?;
    } else {
        app.out.line(&format!("{kind} {name} {line}"))?;
    }
    if response.behind.is_empty() {
        return Ok(CommandStatus::Success);
    }
    let behind = response.behind.join(", ");
    app.out.note(&format!(
        "these nodes have not confirmed the change and may still enforce the previous permissions: {behind}"
    ));
    Err(Failure::incomplete())
}

fn describe_scope(grant: &wire::Grant) -> String {
    let on = grant.on.clone().unwrap_or_default();
    match (on.all, on.prefix.is_empty()) {
        (true, _) => "everything".to_owned(),
        (false, true) => format!("keyspace {}", on.keyspace),
        (false, false) => {
            let prefix = human_format::escaped(&on.prefix);
            format!("keyspace {}, keys with prefix {prefix}", on.keyspace)
        }
    }
}

/// Describes the permissions that `grants` give, or returns "none".
pub(super) fn describe_grants(grants: &[wire::Grant]) -> String {
    let descriptions = grants.iter();
    let descriptions = descriptions
        .map(|grant| format!("{} on {}", grant.rights.join(", "), describe_scope(grant)));
    let descriptions: Vec<String> = descriptions.collect();
    if descriptions.is_empty() {
        "none".to_owned()
    } else {
        descriptions.join("; ")
    }
}

pub(super) fn grant_json(grant: &wire::Grant) -> Value {
    let on = grant.on.clone().unwrap_or_default();
    let mut object = Map::new();
    object.insert("rights".to_owned(), json!(grant.rights));
    object.insert("all".to_owned(), json!(on.all));
    if !on.all {
        object.insert("keyspace".to_owned(), json!(on.keyspace));
        json::set_bytes(&mut object, "prefix", &on.prefix);
    }
    Value::Object(object)
}
