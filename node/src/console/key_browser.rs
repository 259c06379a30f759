//! The key browser, which presents keys as a directory tree with `/` and `:` as separators. Each
//! request lists one page of one directory.

use crate::service::CallContext;
use std::time::Duration;

use meridian_core::catalog::feature_level::FeatureLevel;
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
    let dir_len =
        (service.calls.shared.catalog().level >= FeatureLevel::KEY_COUNTS).then_some(prefix.len());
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
            CallContext {
                permissions: &permissions,
                timeout: TIMEOUT,
            },
        )
    };
    match page_at(Kind::Linearizable).await {
        Ok(page) => Ok(page_to_json(&page, false)),
        Err(denied) if denied.reason() == "PERMISSION_DENIED" => {
            readable_prefixes(user, &keyspace, &scan.prefix).ok_or_else(|| denied.to_status())
        }
        Err(_) => page_at(Kind::Eventual)
            .await
            .map(|page| page_to_json(&page, true))
            .map_err(|error| error.to_status()),
    }
}

fn page_to_json(page: &kv::ScanResponse, may_be_stale: bool) -> Value {
    let names: Vec<Value> = page
        .entries
        .iter()
        .map(|entry| entry_to_json(&entry.key, entry.siblings.len()))
        .collect();
    json!({ "names": names, "next": encoding::to_base64(&page.next_page_token), "may_be_old": may_be_stale })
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
        .shared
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
