//! Formats the definitions, sizes and states of secondary indexes.

use meridian_client::proto::admin::v1 as wire;
use meridian_health_summary::format_index_state;
use serde_json::{Value, json};

use crate::human_format;

pub(super) fn table(indexes: &[wire::Index]) -> String {
    let row = |index: &wire::Index| {
        [
            index.name.clone(),
            human_format::escaped(index.prefix.as_bytes()),
            human_format::escaped(index.fields.join(" ").as_bytes()),
            index.entries.to_string(),
            human_format::bytes(index.bytes),
            format_index_state(index),
        ]
    };
    let rows: Vec<_> = indexes.iter().map(row).collect();
    human_format::table(
        ["index", "prefix", "fields", "entries", "size", "state"],
        &rows,
    )
}

pub(super) fn to_json(index: &wire::Index) -> Value {
    json!({
        "name": index.name,
        "prefix": index.prefix,
        "fields": index.fields,
        "entries": index.entries,
        "bytes": index.bytes,
        "ready": index.ready,
        "groups": index.groups,
        "groups_built": index.groups_built,
        "building_zones": index.building_zones,
        "unreported_zones": index.unreported_zones,
        "pause_reason": (!index.pause_reason.is_empty()).then_some(&index.pause_reason),
    })
}
