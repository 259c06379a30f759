//! Resolves conflicts from the console.
//!
//! A resolution replaces only the versions that the page displayed. Versions written since then are
//! kept.

use std::time::Instant;

use bytes::Bytes;
use meridian_causal::{CausalContext, OpId};
use meridian_proto::kv::v1 as kv;
use serde_json::{Value, json};
use tonic::Status;

use super::acts::{TIMEOUT, until_done};
use super::conflicts::PAGE_KEYS;
use super::text;
use super::visitor::Visitor;
use super::wish::{Left, Wish};
use crate::convert::failure::op_id_to_wire;
use crate::convert::scope::Scope;
use crate::service::fresh_id;

/// Resolves the conflicts of up to one page of keys. Each key succeeds or fails independently.
pub(super) async fn settle(visitor: &Visitor<'_>, asked: &Value) -> Result<Value, Status> {
    let keyspace = text::word(asked, "keyspace");
    let items = asked["items"].as_array().cloned().unwrap_or_default();
    if items.is_empty() || items.len() > usize::try_from(PAGE_KEYS).unwrap_or(usize::MAX) {
        let message = format!("a request to resolve conflicts must contain 1 to {PAGE_KEYS} keys");
        return Err(Status::invalid_argument(message));
    }
    let until = Instant::now() + TIMEOUT;
    let mut done = Vec::new();
    for item in &items {
        let settled = settle_one(visitor, &keyspace, until, item).await;
        done.push(match settled {
            Ok(()) => json!({ "id": item["id"], "done": true }),
            Err(status) => json!({ "id": item["id"], "done": false, "message": status.message() }),
        });
    }
    Ok(json!({ "items": done }))
}

async fn settle_one(
    visitor: &Visitor<'_>,
    keyspace: &str,
    until: Instant,
    item: &Value,
) -> Result<(), Status> {
    let (key, context) = (text::bytes(item, "id")?, text::bytes(item, "context")?);
    let wish = Wish::of(item)?;
    let shown = visitor.context(keyspace, &key, &context)?;
    let found = read(visitor, keyspace, until, every_version(&key)).await?;
    let left = wish.left_of(&found.siblings, &shown)?;
    write(
        visitor,
        keyspace,
        until,
        key,
        context,
        kv::Intent::Context,
        left,
    )
    .await
    .map(drop)
}

pub(super) async fn read(
    visitor: &Visitor<'_>,
    keyspace: &str,
    until: Instant,
    get: kv::Get,
) -> Result<kv::GetResponse, Status> {
    let get = kv::GetRequest {
        keyspace: keyspace.to_owned(),
        get: Some(get),
    };
    until_done(until, || {
        let (mut kv, get) = (visitor.kv(), get.clone());
        async move { kv.get(get).await }
    })
    .await
}

/// Returns a linearizable read of `key`. A stale replica might be missing versions that the page
/// displayed.
pub(super) fn current(key: &Bytes) -> kv::Get {
    kv::Get {
        key: key.clone(),
        level: Some(kv::ReadLevel {
            kind: kv::read_level::Kind::Linearizable.into(),
            ..kv::ReadLevel::default()
        }),
        ..kv::Get::default()
    }
}

/// Returns a linearizable read that also includes the losers of `--conflicts newest`.
fn every_version(key: &Bytes) -> kv::Get {
    kv::Get {
        every_version: true,
        ..current(key)
    }
}

impl Visitor<'_> {
    /// Decodes the context token of `key`, which identifies the versions that the page displayed.
    fn context(&self, keyspace: &str, key: &[u8], context: &[u8]) -> Result<CausalContext, Status> {
        let shared = &self.console.calls.shared;
        let catalog = shared.catalog();
        let scope = Scope::find(&catalog, keyspace, shared.zone, shared.clock.times());
        let opened = scope.and_then(|scope| scope.open(key, context));
        opened.map_err(|failure| failure.to_status())
    }
}

/// Writes `resolved` to the key as a map, a delete or a plain value. All retries use the same op
/// id, so the write takes effect at most once.
pub(super) async fn write(
    visitor: &Visitor<'_>,
    keyspace: &str,
    until: Instant,
    key: Bytes,
    context: Bytes,
    intent: kv::Intent,
    left: Left,
) -> Result<kv::WriteResponse, Status> {
    let (keyspace, intent) = (keyspace.to_owned(), intent.into());
    let op_id = Some(op_id_to_wire(OpId {
        stamp_ms: visitor.console.calls.shared.clock.stamp_ms(),
        id: fresh_id(),
    }));
    if !left.fields.is_empty() {
        let put = |(name, value)| kv::FieldChange {
            name,
            change: Some(kv::field_change::Change::Put(value)),
        };
        let fields = left.fields.into_iter().map(put).collect();
        let change = kv::ChangeFields {
            key,
            fields,
            intent,
            context,
            op_id,
            ttl_ms: left.ttl_ms,
            ..kv::ChangeFields::default()
        };
        let request = kv::ChangeFieldsRequest {
            keyspace,
            change_fields: Some(change),
        };
        let written = until_done(until, || {
            let (mut kv, request) = (visitor.kv(), request.clone());
            async move { kv.change_fields(request).await }
        });
        return written.await;
    }
    let Some(value) = left.value else {
        let delete = kv::Delete {
            key,
            intent,
            context,
            op_id,
            ..kv::Delete::default()
        };
        let delete = Some(delete);
        let request = kv::DeleteRequest { keyspace, delete };
        let deleted = until_done(until, || {
            let (mut kv, request) = (visitor.kv(), request.clone());
            async move { kv.delete(request).await }
        });
        return deleted.await;
    };
    let put = kv::Put {
        key,
        value,
        intent,
        context,
        op_id,
        ttl_ms: left.ttl_ms,
        ..kv::Put::default()
    };
    let put = Some(put);
    let request = kv::PutRequest { keyspace, put };
    let written = until_done(until, || {
        let (mut kv, request) = (visitor.kv(), request.clone());
        async move { kv.put(request).await }
    });
    written.await
}
