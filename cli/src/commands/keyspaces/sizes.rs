//! Prints keyspaces with their sizes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use crate::app::App;
use crate::commands::usage::optional_details;
use crate::exit::{CommandResult, CommandStatus};
use crate::human_format;

pub(super) async fn show(
    app: &mut App<'_>,
    admin: &Admin,
    keyspaces: &[wire::Keyspace],
) -> CommandResult {
    let response = admin
        .any_node(|node| async move { node.keyspace_sizes(wire::SizesRequest {}).await })
        .await;
    let sizes = optional_details(app, "sizes", response)
        .unwrap_or_default()
        .keyspaces;
    let size_of =
        |keyspace: &wire::Keyspace| sizes.iter().find(|size| size.keyspace == keyspace.name);

    if app.out.json {
        for keyspace in keyspaces {
            app.out.object(&to_json(keyspace, size_of(keyspace)))?;
        }
    } else if !keyspaces.is_empty() {
        let rows: Vec<_> = keyspaces
            .iter()
            .map(|keyspace| to_row(keyspace, size_of(keyspace)))
            .collect();
        let header = [
            "keyspace",
            "mode",
            "shards",
            "keys",
            "size",
            "backlog",
            "tombstones",
            "history",
            "options",
        ];
        app.out.line(&human_format::table(header, &rows))?;

        if let [keyspace] = keyspaces
            && let Some(size) = size_of(keyspace).filter(|size| !size.indexes.is_empty())
        {
            app.out
                .line(&format!("\n{}", super::index_format::table(&size.indexes)))?;
        }
    }
    Ok(CommandStatus::Success)
}

fn to_row(keyspace: &wire::Keyspace, size: Option<&wire::KeyspaceSize>) -> [String; 9] {
    let cell =
        |format: fn(&wire::KeyspaceSize) -> String| size.map_or_else(|| "?".to_owned(), format);
    [
        keyspace.name.clone(),
        keyspace.mode.clone(),
        keyspace.shards.to_string(),
        cell(|size| size.keys.to_string()),
        cell(format_size),
        cell(|size| human_format::bytes(size.backlog_bytes)),
        cell(|size| size.tombstones.to_string()),
        cell(format_history),
        format_options(keyspace, size),
    ]
}

fn format_options(keyspace: &wire::Keyspace, size: Option<&wire::KeyspaceSize>) -> String {
    let leaders = size.and_then(
        |size| match (size.leaders.as_str(), size.busy_zones.as_slice()) {
            ("" | "auto", []) => None,
            (pinned, []) => Some(format!("--leaders {pinned}")),
            (_, zones) => Some(format!(
                "(leaders spread by the load in {})",
                zones.join(", ")
            )),
        },
    );
    let options = super::options::format_options(keyspace);
    let history = size
        .filter(|size| size.history_ms > 0)
        .map(|size| format!("--history {}", human_format::duration(size.history_ms)));
    let all: Vec<String> = [Some(options), history, leaders]
        .into_iter()
        .flatten()
        .collect();
    all.join(" ").trim().to_owned()
}

/// Formats how far back the history reaches.
fn format_history(size: &wire::KeyspaceSize) -> String {
    match size.history_since_ms {
        None => "?".to_owned(),
        Some(0) => "all".to_owned(),
        Some(since_ms) => {
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            human_format::age(now.saturating_sub(Duration::from_millis(since_ms)))
        }
    }
}

fn format_size(size: &wire::KeyspaceSize) -> String {
    let bound = if size.complete { "" } else { "at least " };
    let quota = size
        .max_bytes
        .map(|max| format!(" of {}", human_format::bytes(max)));
    let hidden = (size.hidden_bytes > 0)
        .then(|| format!(" (+{} hidden)", human_format::bytes(size.hidden_bytes)));
    format!(
        "{bound}{}{}{}",
        human_format::bytes(size.bytes),
        quota.unwrap_or_default(),
        hidden.unwrap_or_default()
    )
}

fn to_json(keyspace: &wire::Keyspace, size: Option<&wire::KeyspaceSize>) -> Value {
    let mut object = crate::json::keyspace(keyspace);
    if let Some((fields, size)) = object.as_object_mut().zip(size) {
        if !size.leaders.is_empty() {
            let leaders = json!({"layout": size.leaders, "busy_zones": size.busy_zones});
            fields.insert("leaders".to_owned(), leaders);
        }
        fields.insert("strict_zones".to_owned(), keyspace.strict_zones.into());
        let locks = keyspace
            .settings
            .get("locks")
            .map_or("reject", String::as_str);
        fields.insert("locks".to_owned(), locks.into());
        let history = json!({"length_ms": size.history_ms, "since_ms": size.history_since_ms});
        fields.insert("history".to_owned(), history);
        if !size.indexes.is_empty() {
            fields.insert(
                "indexes".to_owned(),
                size.indexes
                    .iter()
                    .map(super::index_format::to_json)
                    .collect(),
            );
        }
        let size = json!({
            "keys": size.keys,
            "bytes": size.bytes,
            "hidden_bytes": size.hidden_bytes,
            "backlog_bytes": size.backlog_bytes,
            "tombstones": size.tombstones,
            "max_bytes": size.max_bytes,
            "complete": size.complete,
        });
        fields.insert("size".to_owned(), size);
    }
    object
}
