//! Edits of a single key from the console.
//!
//! An edit is a put or a delete that succeeds only if the key still has the versions that the
//! console displayed. The response contains the opposite edit, which the browser can send to undo
//! the change.

use std::time::Instant;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tonic::Status;

use super::admin_actions::{RETRY_TIMEOUT, with_retries};
use super::resolved_value::{ResolvedValue, dots, map_fields};
use super::user::ConsoleUser;
use super::{encoding, resolve_conflicts};

/// A requested change to one key. Byte strings are base64-encoded.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct KeyEdit {
    keyspace: String,
    id: String,
    /// The dots of the key's versions that the console displayed, excluding tombstones.
    dots: Vec<String>,
    /// The new value, or `null` to delete the key. The field is required, so omitting it does not
    /// delete the key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
    /// Whether the value is a counter.
    #[serde(default)]
    count: bool,
    /// The field names and values, if the value is a map.
    #[serde(default)]
    fields: Vec<Value>,
    /// The expiry time, or 0 for no expiry. If absent, the expiry time of the replaced version is
    /// kept.
    expires_at_ms: Option<u64>,
}

pub(super) fn live_dots(found: &kv::GetResponse) -> Vec<String> {
    let live = found.siblings.iter().filter(|version| !version.deleted);
    live.flat_map(dots).map(|dot| dot.text.clone()).collect()
}

/// Decodes the name and the value of a map field in an edit.
fn decode_field(field: &Value) -> Result<(Bytes, Bytes), Status> {
    let name = encoding::bytes_field(field, "name")?;
    Ok((name, encoding::bytes_field(field, "value")?))
}

pub(super) async fn apply_edit(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let edit = KeyEdit::deserialize(params)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let key = encoding::bytes_field(params, "id")?;
    let (keyspace, deadline) = (&*edit.keyspace, Instant::now() + RETRY_TIMEOUT);
    let get = resolve_conflicts::linearizable_get(&key);
    let found = resolve_conflicts::read_key(user, keyspace, deadline, get).await?;
    let before = version_to_replace(&found, &edit.dots)?;
    let old_expiry_ms = before.map_or(0, |version| version.expires_at_ms);
    let value = edit
        .value
        .as_ref()
        .map(|_| encoding::bytes_field(params, "value"))
        .transpose()?;
    let ttl_ms = remaining_ttl_ms(user, edit.expires_at_ms.unwrap_or(old_expiry_ms))?;
    let (context, intent) = match before {
        Some(_) => (found.context.clone(), kv::Intent::IfContext),
        None => (Bytes::new(), kv::Intent::IfAbsent),
    };
    let fields = edit.fields.iter().map(decode_field);
    let fields = fields.collect::<Result<_, Status>>()?;
    let written = resolve_conflicts::write_key(
        user,
        keyspace,
        deadline,
        key.clone(),
        context,
        intent,
        ResolvedValue {
            value,
            fields,
            ttl_ms,
        },
    )
    .await?;
    if edit.count {
        convert_to_counter(user, keyspace, deadline, key).await?;
    }
    let dot = written
        .receipt
        .and_then(|receipt| receipt.dot)
        .filter(|_| edit.value.is_some());
    Ok(json!(KeyEdit {
        dots: dot.into_iter().map(|dot| dot.text).collect(),
        value: before.map(|version| encoding::to_base64(if version.map.is_some() {
            &[]
        } else {
            &version.value
        })),
        fields: before.into_iter().flat_map(map_fields).map(
                |(name, value)| json!({ "name": encoding::to_base64(&name), "value": encoding::to_base64(&value) })
            ).collect(),
        count: before.is_some_and(|version| version.count),
        expires_at_ms: Some(old_expiry_ms),
        ..edit
    }))
}

/// Returns the live (not deleted) version that an edit replaces, if there is one. Fails if the
/// write ids of the key's live versions differ from `displayed`, those that the user saw, or if the
/// key is in conflict.
fn version_to_replace<'a>(
    found: &'a kv::GetResponse,
    displayed: &[String],
) -> Result<Option<&'a kv::Sibling>, Status> {
    if live_dots(found) != displayed {
        return Err(Status::aborted(
            "the key has changed since it was displayed, so it was not modified: reload the key and try again",
        ));
    }
    let live = found.siblings.iter().find(|version| !version.deleted);
    if live.is_some() && found.siblings.len() > 1 {
        return Err(Status::failed_precondition(
            "the key has conflicting versions, so it was not modified: resolve the conflict first",
        ));
    }
    live.map_or(Ok(()), super::resolved_value::require_editable)
        .map(|()| live)
}

fn remaining_ttl_ms(user: &ConsoleUser<'_>, expires_at_ms: u64) -> Result<u64, Status> {
    let remaining_ms =
        expires_at_ms.saturating_sub(user.console.calls.cluster.clock.times().wall_ms);
    if expires_at_ms > 0 && remaining_ms == 0 {
        return Err(Status::aborted(
            "the key was not modified, because its TTL has already expired",
        ));
    }
    Ok(remaining_ms)
}

/// Converts the number stored at `key` into a counter by adding 0 to it. This is safe to retry.
async fn convert_to_counter(
    user: &ConsoleUser<'_>,
    keyspace: &str,
    deadline: Instant,
    key: Bytes,
) -> Result<(), Status> {
    let request = kv::AddRequest {
        keyspace: keyspace.to_owned(),
        add: Some(kv::Add {
            key,
            ..kv::Add::default()
        }),
    };
    let added = with_retries(deadline, || {
        let (mut kv, request) = (user.kv(), request.clone());
        async move { kv.add(request).await }
    });
    let partial_failure = |status: Status| {
        Status::aborted(format!(
            "the counter's new number was saved, but the key is now a plain value instead of a counter. Its next increment makes it \
             a counter again. Cause: {}",
            status.message()
        ))
    };
    added.await.map(drop).map_err(partial_failure)
}
