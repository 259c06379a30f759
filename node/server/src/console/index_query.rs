//! Runs one page of a query of a secondary index.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use serde_json::{Value, json};
use tonic::Status;

use super::conflicts::{PAGE_KEYS, siblings_to_json};
use super::encoding;
use super::user::ConsoleUser;

/// Maximum total size of the values displayed for one key.
const PREVIEW_BYTES_MAX: usize = 512;

pub(super) async fn run(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let text = |value: &Value| value.as_str().map(|text| Bytes::from(text.to_owned()));
    let equal = params["equal"].as_array().into_iter().flatten();
    let query = kv::Query {
        index: encoding::string_field(params, "index"),
        tag: text(&params["tag"]),
        equal: equal.filter_map(text).collect(),
        from: text(&params["start"]),
        to: text(&params["end"]),
        descending: params["descending"] == true,
        invalid: params["invalid"] == true,
        limit: PAGE_KEYS,
        large_maps: true,
        page_token: encoding::bytes_field(params, "from")?,
        ..kv::Query::default()
    };
    let request = kv::QueryRequest {
        keyspace: encoding::string_field(params, "keyspace"),
        query: Some(query),
    };

    let page = user.kv().query(request).await?.into_inner();
    let entries = page.entries.iter().map(|entry| {
        json!({
            "id": encoding::to_base64(&entry.key),
            "versions": siblings_to_json(&entry.siblings, PREVIEW_BYTES_MAX),
        })
    });
    Ok(json!({
        "entries": entries.collect::<Vec<_>>(),
        "next": encoding::to_base64(&page.next_page_token),
    }))
}
