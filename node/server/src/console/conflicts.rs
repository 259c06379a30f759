//! Paginated listing of the keys that are in conflict.

use meridian_proto::kv::v1 as kv;
use serde_json::{Value, json};
use tonic::Status;

use super::encoding;
use super::user::ConsoleUser;

/// Maximum number of keys in one page.
pub(super) const PAGE_KEYS: u32 = 50;

/// Maximum total size of the values displayed for one key in the listing. Longer values are
/// truncated for display only: resolving the conflict uses the complete value.
const PREVIEW_BYTES_MAX: usize = 32 << 10;

pub(super) async fn list_conflicts(
    user: &ConsoleUser<'_>,
    params: &Value,
) -> Result<Value, Status> {
    let scan = kv::Scan {
        large_maps: true,
        limit: PAGE_KEYS,
        conflicts_only: true,
        page_token: encoding::bytes_field(params, "from")?,
        ..kv::Scan::default()
    };
    let request = kv::ScanRequest {
        keyspace: encoding::string_field(params, "keyspace"),
        scan: Some(scan),
    };
    let page = user.kv().scan(request).await?.into_inner();
    let entries = page.entries.iter().map(|entry| {
        json!({
            "key": encoding::preview(&entry.key, usize::MAX),
            "id": encoding::to_base64(&entry.key),
            "context": encoding::to_base64(&entry.context),
            "versions": siblings_to_json(&entry.siblings, PREVIEW_BYTES_MAX),
        })
    });
    Ok(json!({
        "entries": entries.collect::<Vec<_>>(),
        "next": encoding::to_base64(&page.next_page_token),
    }))
}

/// Returns the name of a collection's type, as in the `kv` command for it.
pub(super) fn collection_name(collection: &kv::Collection) -> &'static str {
    match collection.r#type() {
        kv::CollectionType::Set | kv::CollectionType::Unspecified => "set",
        kv::CollectionType::SortedSet => "sorted-set",
        kv::CollectionType::List => "list",
    }
}

pub(super) fn siblings_to_json(siblings: &[kv::Sibling], bytes_max: usize) -> Vec<Value> {
    let encoded = siblings.iter().map(|sibling| {
        json!({
            "dot": sibling.dot.as_ref().map(|dot| &dot.text),
            "zone": sibling.zone,
            "age_ms": sibling.age_ms,
            "written_at_ms": sibling.written_at_ms,
            "deleted": sibling.deleted,
            "expires_in_ms": (sibling.expires_at_ms > 0).then_some(sibling.expires_in_ms),
            "value": encoding::preview(&displayed_value(sibling), bytes_max / siblings.len()),
            "count": sibling.count,
            "map": sibling.map.as_ref().map(|map| json!({ "fields": map.extent.as_ref().map_or(map.fields.len() as u64, |extent| extent.fields), "lost": map.lost.len() })),
            "collection": sibling.collection.as_ref().map(|collection| json!({ "type": collection_name(collection), "size": collection.size })),
            "held_by": sibling.held_by,
        })
    });
    encoded.collect()
}

/// Returns a sibling's value or, for a page of a large map, its fields as lines of text.
fn displayed_value(sibling: &kv::Sibling) -> bytes::Bytes {
    let Some(map) = sibling
        .map
        .as_ref()
        .filter(|map| map.extent.is_some() && !map.fields.is_empty())
    else {
        return sibling.value.clone();
    };
    let lines = map.fields.iter().map(|field| {
        format!(
            "{}: {}\n",
            field.name.escape_ascii(),
            field.value.escape_ascii()
        )
    });
    lines
        .chain(["(only the first fields are shown)".to_owned()])
        .collect::<String>()
        .into()
}
