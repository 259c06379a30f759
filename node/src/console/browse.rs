//! The key browser, which presents keys as a directory tree with `/` and `:` as separators. Each
//! request lists one page of one directory.

use crate::service::CallContext;
use std::time::Duration;

use meridian_core::catalog::level::Level;
use meridian_core::catalog::users::{On, Right};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::read_level::Kind;
use serde_json::{Value, json};
use tonic::Status;

use super::text;
use super::visitor::Visitor;

/// Maximum number of entries (keys and directories) in one page.
const PAGE_NAMES: u32 = 50;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Lists one page of the keys that start with a prefix. Keys that have another separator after the
/// prefix are grouped into directories.
///
/// If a linearizable scan fails, this falls back to an eventual scan and marks the page as possibly
/// stale.
pub(super) async fn keys(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let (keyspace, prefix) = (text::word(asked, "keyspace"), text::bytes(asked, "prefix")?);
    let (service, rights) = (&visitor.console.service, visitor.session.bearer.rights());
    let within = (service.calls.shared.catalog().level >= Level::SURVEYS).then_some(prefix.len());
    let page_token = text::bytes(asked, "from")?;
    let scan = kv::Scan {
        prefix,
        page_token,
        limit: PAGE_NAMES,
        keys_only: true,
        ..kv::Scan::default()
    };
    let page_at = |kind: Kind| {
        let level = Some(kv::ReadLevel {
            kind: kind.into(),
            ..kv::ReadLevel::default()
        });
        service.keys_page(
            &keyspace,
            kv::Scan {
                level,
                ..scan.clone()
            },
            within,
            CallContext {
                rights: &rights,
                timeout: TIMEOUT,
            },
        )
    };
    match page_at(Kind::Linearizable).await {
        Ok(page) => Ok(shown(&page, false)),
        Err(denied) if denied.reason() == "PERMISSION_DENIED" => {
            allowed(visitor, &keyspace, &scan.prefix).ok_or_else(|| denied.to_status())
        }
        Err(_) => page_at(Kind::Eventual)
            .await
            .map(|page| shown(&page, true))
            .map_err(|failure| failure.to_status()),
    }
}

fn shown(page: &kv::ScanResponse, may_be_old: bool) -> Value {
    let names: Vec<Value> = page
        .entries
        .iter()
        .map(|entry| name(&entry.key, entry.siblings.len()))
        .collect();
    json!({ "names": names, "next": text::whole(&page.next_page_token), "may_be_old": may_be_old })
}

/// Encodes one entry of a listing. `versions` is 0 for a directory.
fn name(key: &[u8], versions: usize) -> Value {
    json!({ "id": text::whole(key), "versions": versions })
}

/// Lists, as directories, the prefixes under `requested` that the user may read. Used when the user
/// may not read the whole directory. Returns `None` if there is no such prefix.
fn allowed(visitor: &Visitor<'_>, keyspace: &str, asked: &[u8]) -> Option<Value> {
    let lineage = visitor
        .console
        .calls
        .shared
        .catalog()
        .keyspace_named(keyspace)?
        .lineage;
    let rights = visitor.session.bearer.rights();
    let reads = rights
        .held()
        .iter()
        .filter(|held| held.rights.contains(&Right::Read));
    let parts = reads.filter_map(|held| match &held.on {
        On::Prefix(of, prefix) if *of == lineage && prefix.starts_with(asked) => Some(prefix),
        On::Prefix(..) | On::Everything | On::Keyspace(_) => None,
    });
    let parts: std::collections::BTreeSet<_> = parts.collect();
    let names: Vec<Value> = parts.into_iter().map(|prefix| name(prefix, 0)).collect();
    (!names.is_empty()).then(|| json!({ "names": names, "only_allowed": true }))
}
