//! Resolves conflicts from the console.
//!
//! A resolution replaces only the versions that the page displayed. Versions written since then are
//! kept.

use std::time::Instant;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CausalContext, OpId};
use meridian_proto::kv::v1 as kv;
use serde_json::{Value, json};
use tonic::Status;

use super::admin_actions::{RETRY_TIMEOUT, with_retries};
use super::conflicts::PAGE_KEYS;
use super::encoding;
use super::resolved_value::{ConflictResolution, ResolvedValue};
use super::user::ConsoleUser;
use crate::api_error::op_id_to_wire;
use crate::convert::request_scope::RequestScope;
use crate::service::fresh_op_id;

/// Resolves the conflicts of up to one page of keys. Each key succeeds or fails independently.
pub(super) async fn resolve_conflicts(
    user: &ConsoleUser<'_>,
    params: &Value,
) -> Result<Value, Status> {
    let keyspace = encoding::string_field(params, "keyspace");
    let items = params["items"].as_array().cloned().unwrap_or_default();
    if items.is_empty() || items.len() > PAGE_KEYS.saturating_as::<usize>() {
        let message = format!("a request to resolve conflicts must contain 1 to {PAGE_KEYS} keys");
        return Err(Status::invalid_argument(message));
    }
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut results = Vec::new();
    for item in &items {
        let result = resolve_key(user, &keyspace, deadline, item).await;
        results.push(match result {
            Ok(()) => json!({ "id": item["id"], "done": true }),
            Err(status) => json!({ "id": item["id"], "done": false, "message": status.message() }),
        });
    }
    Ok(json!({ "items": results }))
}

async fn resolve_key(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    deadline: Instant,
    item: &Value,
) -> Result<(), Status> {
    let (key, context) = (
        encoding::bytes_field(item, "id")?,
        encoding::bytes_field(item, "context")?,
    );
    let resolution = ConflictResolution::from_json(item)?;
    let displayed = user.decode_context(keyspace, &key, &context)?;
    let found = read_key(user, keyspace, deadline, get_all_versions(&key)).await?;
    let resolved = resolution.apply(&found.siblings, &displayed)?;
    write_key(
        user,
        keyspace,
        deadline,
        key,
        context,
        kv::Intent::Context,
        resolved,
    )
    .await
    .map(drop)
}

pub(super) async fn read_key(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    deadline: Instant,
    get: kv::Get,
) -> Result<kv::GetResponse, Status> {
    let get = kv::GetRequest {
        keyspace: keyspace.to_owned(),
        get: Some(get),
    };
    with_retries(deadline, || {
        let (mut kv, get) = (user.kv(), get.clone());
        async move { kv.get(get).await }
    })
    .await
}

/// Builds a request for a linearizable read of `key`. A weaker read could miss versions that the
/// console has already displayed.
pub(super) fn linearizable_get(key: &Bytes) -> kv::Get {
    kv::Get {
        key: key.clone(),
        level: Some(kv::ReadLevel {
            kind: kv::read_level::Kind::Linearizable.into(),
            ..kv::ReadLevel::default()
        }),
        ..kv::Get::default()
    }
}

/// Builds a request for a linearizable read of all versions of `key`, including the siblings that a
/// last-writer-wins keyspace (`--conflicts newest`) normally hides.
fn get_all_versions(key: &Bytes) -> kv::Get {
    kv::Get {
        every_version: true,
        ..linearizable_get(key)
    }
}

impl ConsoleUser<'_> {
    /// Decodes the causal context token that the browser sent for `key`. It identifies the versions
    /// that the console displayed.
    fn decode_context(
        &self,
        keyspace: &str,
        key: &[u8],
        context: &[u8],
    ) -> Result<CausalContext, Status> {
        let cluster = &self.console.calls.cluster;
        let catalog = cluster.catalog();
        let scope = RequestScope::find(
            &catalog,
            keyspace,
            cluster.local.zone,
            cluster.clock.times(),
        );
        let decoded = scope.and_then(|scope| scope.open_context(key, context));
        decoded.map_err(|error| error.to_status())
    }
}

/// Writes `resolved` to the key as a map, a delete or a plain value. All retries use the same op
/// id, so the write takes effect at most once.
pub(super) async fn write_key(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    deadline: Instant,
    key: Bytes,
    context: Bytes,
    intent: kv::Intent,
    resolved: ResolvedValue,
) -> Result<kv::WriteResponse, Status> {
    let (keyspace, intent) = (keyspace.to_owned(), intent.into());
    let op_id = Some(op_id_to_wire(OpId {
        stamp_ms: user.console.calls.cluster.clock.stamp_ms(),
        id: fresh_op_id(),
    }));
    if !resolved.fields.is_empty() {
        let put = |(name, value)| kv::FieldChange {
            name,
            change: Some(kv::field_change::Change::Put(value)),
        };
        let fields = resolved.fields.into_iter().map(put).collect();
        let change = kv::ChangeFields {
            key,
            fields,
            intent,
            context,
            op_id,
            ttl_ms: resolved.ttl_ms,
            ..kv::ChangeFields::default()
        };
        let request = kv::ChangeFieldsRequest {
            keyspace,
            change_fields: Some(change),
        };
        let written = with_retries(deadline, || {
            let (mut kv, request) = (user.kv(), request.clone());
            async move { kv.change_fields(request).await }
        });
        return written.await;
    }
    let Some(value) = resolved.value else {
        let delete = kv::Delete {
            key,
            intent,
            context,
            op_id,
            ..kv::Delete::default()
        };
        let delete = Some(delete);
        let request = kv::DeleteRequest { keyspace, delete };
        let deleted = with_retries(deadline, || {
            let (mut kv, request) = (user.kv(), request.clone());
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
        ttl_ms: resolved.ttl_ms,
        merges_if_equal: true,
        ..kv::Put::default()
    };
    let put = Some(put);
    let request = kv::PutRequest { keyspace, put };
    let written = with_retries(deadline, || {
        let (mut kv, request) = (user.kv(), request.clone());
        async move { kv.put(request).await }
    });
    written.await
}
