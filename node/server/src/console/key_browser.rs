//! The key browser, which presents keys as a directory tree with `/` and `:` as separators. Each
//! request lists one page of one directory.

use crate::service::CallContext;
use std::time::Duration;

use az::SaturatingAs;
use futures::StreamExt as _;
use meridian_core::catalog::users::{GrantScope, Permission};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::read_level::Kind;
use serde_json::{Value, json};
use tonic::Status;

use super::encoding;
use super::user::ConsoleUser;

/// Maximum number of entries (keys and directories) in one page.
const PAGE_ENTRIES: u32 = 50;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The number of values that are read concurrently to measure their sizes. Each may be a megabyte.
const SIZE_READS_MAX: usize = 4;

/// Lists one page of the keys that start with a prefix. Keys that have another separator after the
/// prefix are grouped into directories.
///
/// If a linearizable scan fails, this falls back to an eventual scan and marks the page as possibly
/// stale.
pub(super) async fn list_keys(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let (keyspace, prefix) = (
        encoding::string_field(params, "keyspace"),
        encoding::bytes_field(params, "prefix")?,
    );
    let (service, permissions) = (&user.console.service, user.session.principal.permissions());
    let dir_len = Some(prefix.len());
    let page_token = encoding::bytes_field(params, "from")?;
    let scan = kv::Scan {
        prefix,
        page_token,
        limit: PAGE_ENTRIES,
        keys_only: true,
        ..kv::Scan::default()
    };
    let page_at = |kind: Kind| {
        let level = Some(kv::ReadLevel {
            kind: kind.into(),
            ..kv::ReadLevel::default()
        });
        service.scan_keys(
            &keyspace,
            kv::Scan {
                level,
                ..scan.clone()
            },
            dir_len,
            CallContext::new(&permissions, TIMEOUT),
        )
    };
    match page_at(Kind::Linearizable).await {
        Ok(page) => Ok(page_to_json(user, &keyspace, &page, false).await),
        Err(denied) if denied.reason() == "PERMISSION_DENIED" => {
            readable_prefixes(user, &keyspace, &scan.prefix).ok_or_else(|| denied.to_status())
        }
        Err(_) => {
            let page = page_at(Kind::Eventual).await;
            let page = page.map_err(|error| error.to_status())?;
            Ok(page_to_json(user, &keyspace, &page, true).await)
        }
    }
}

async fn page_to_json(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    page: &kv::ScanResponse,
    may_be_stale: bool,
) -> Value {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let described = page
        .entries
        .iter()
        .map(|entry| describe_entry(user, keyspace, entry, deadline));
    let described = futures::stream::iter(described.collect::<Vec<_>>());
    let names: Vec<Value> = described.buffered(SIZE_READS_MAX).collect().await;
    json!({ "names": names, "next": encoding::to_base64(&page.next_page_token), "may_be_old": may_be_stale })
}

/// Describes a directory, or a key with its type, size and TTL. A listing has no values, so the type and
/// the size take a read, and are `null` if that does not succeed by `deadline`.
async fn describe_entry(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    entry: &kv::Entry,
    deadline: tokio::time::Instant,
) -> Value {
    let live = || entry.siblings.iter().filter(|sibling| !sibling.deleted);
    if live().next().is_none() {
        return entry_to_json(&entry.key, entry.siblings.len());
    }
    let expires = live().all(|sibling| sibling.expires_at_ms > 0);
    let read = tokio::time::timeout_at(deadline, type_and_size(user, keyspace, entry)).await;
    let (kind, bytes) = read.ok().flatten().unzip();
    json!({
        "id": encoding::to_base64(&entry.key),
        "versions": entry.siblings.len(),
        "type": kind,
        "bytes": bytes,
        "expires_in_ms": live().map(|sibling| sibling.expires_in_ms).max().filter(|_| expires),
    })
}

/// Returns the type and the total size of the values that the nearest replica has for the key of `entry`.
async fn type_and_size(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    entry: &kv::Entry,
) -> Option<(&'static str, usize)> {
    let level = kv::ReadLevel {
        kind: Kind::Eventual.into(),
        ..kv::ReadLevel::default()
    };
    let get = kv::Get {
        key: entry.key.clone(),
        level: Some(level),
        fields: Some(kv::FieldSelection::default()),
        ..kv::Get::default()
    };
    let request = kv::GetRequest {
        keyspace: keyspace.to_owned(),
        get: Some(get),
    };
    let siblings = user.kv().get(request).await.ok()?.into_inner().siblings;
    let first = siblings.iter().find(|sibling| !sibling.deleted)?;
    let kind = match (&first.map, first.count) {
        (Some(_), _) => "map",
        (None, _) if first.collection.is_some() => first
            .collection
            .as_ref()
            .map_or("", super::conflicts::collection_name),
        (None, true) => "counter",
        (None, false) => "value",
    };
    Some((
        kind,
        siblings
            .iter()
            .map(|sibling| {
                let extent = sibling.map.as_ref().and_then(|map| map.extent.as_ref());
                extent.map_or(sibling.value.len(), |extent| {
                    extent.bytes.saturating_as::<usize>()
                })
            })
            .sum(),
    ))
}

/// Encodes one entry of the key browser's listing: a key with its number of versions, or a
/// directory (a common key prefix), for which `versions` is 0.
fn entry_to_json(key: &[u8], versions: usize) -> Value {
    json!({ "id": encoding::to_base64(key), "versions": versions })
}

/// Lists the key prefixes under `requested` that the user may read, as directories of the key
/// browser. Used when the user may not read all keys under `requested`. Returns `None` if there is
/// no such prefix.
fn readable_prefixes(user: &ConsoleUser<'_>, keyspace: &str, requested: &[u8]) -> Option<Value> {
    let lineage = user
        .console
        .calls
        .cluster
        .catalog()
        .keyspace_named(keyspace)?
        .lineage;
    let permissions = user.session.principal.permissions();
    let read_grants = permissions
        .grants()
        .iter()
        .filter(|grant| grant.permissions.contains(&Permission::Read));
    let prefixes = read_grants.filter_map(|grant| match &grant.scope {
        GrantScope::Prefix(owner, prefix) if *owner == lineage && prefix.starts_with(requested) => {
            Some(prefix)
        }
        GrantScope::Prefix(..) | GrantScope::Everything | GrantScope::Keyspace(_) => None,
    });
    let prefixes: std::collections::BTreeSet<_> = prefixes.collect();
    let names: Vec<Value> = prefixes
        .into_iter()
        .map(|prefix| entry_to_json(prefix, 0))
        .collect();
    (!names.is_empty()).then(|| json!({ "names": names, "only_allowed": true }))
}
