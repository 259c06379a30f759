//! Formats grants and the results of user and role changes, as text and as JSON.

use meridian_client::proto::admin::v1 as wire;
use serde_json::{Map, Value, json};

use crate::app::App;
use crate::exit::{Done, Failure, Outcome};
use crate::{human, json};

/// Prints the result of a user or role change. Returns an "incomplete" failure if some nodes have
/// not confirmed that they enforce the change.
pub(super) fn told(
    app: &mut App<'_>,
    what: &str,
    name: &str,
    line: &str,
    answer: &wire::AccessResponse,
) -> Outcome {
    if app.out.json {
        let (revision, behind) = (answer.revision, &answer.behind);
        app.out
            .object(&json!({what: name, "revision": revision, "behind": behind}))?;
    } else {
        app.out.line(&format!("{what} {name} {line}"))?;
    }
    if answer.behind.is_empty() {
        return Ok(Done::AsAsked);
    }
    let behind = answer.behind.join(", ");
    app.out.note(&format!(
        "these nodes have not confirmed the change and may still enforce the previous permissions: {behind}"
    ));
    Err(Failure::incomplete())
}

fn on(grant: &wire::Grant) -> String {
    let on = grant.on.clone().unwrap_or_default();
    match (on.all, on.prefix.is_empty()) {
        (true, _) => "everything".to_owned(),
        (false, true) => format!("keyspace {}", on.keyspace),
        (false, false) => {
            let prefix = human::line(&on.prefix);
            format!("keyspace {}, keys with prefix {prefix}", on.keyspace)
        }
    }
}

/// Describes the permissions that `grants` give, or returns "none".
pub(super) fn may(grants: &[wire::Grant]) -> String {
    let all = grants.iter();
    let all = all.map(|grant| format!("{} on {}", grant.rights.join(", "), on(grant)));
    let all: Vec<String> = all.collect();
    if all.is_empty() {
        "none".to_owned()
    } else {
        all.join("; ")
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
