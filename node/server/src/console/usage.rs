//! The reports of the `Usage` service, for the pages Top, Slow requests and Keyspaces.

use meridian_health_summary::{format_client, format_index_state, format_phases};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::top_request::Order;
use serde_json::{Value, json};
use tonic::Status;

use super::encoding::{string_field, to_base64};
use super::user::ConsoleUser;

const SLOW_REQUESTS_SHOWN: u32 = 50;

pub(super) async fn sizes(user: &ConsoleUser<'_>) -> Result<Value, Status> {
    let report = user.usage().sizes(pb::SizesRequest {}).await?.into_inner();
    let sizes = report.keyspaces.iter().map(|size| {
        json!({
            "name": size.keyspace,
            "bytes": size.bytes,
            "hidden_bytes": size.hidden_bytes,
            "tombstones": size.tombstones,
            "backlog_bytes": size.backlog_bytes,
            "max_bytes": size.max_bytes,
            "complete": size.complete,
            "indexes": size.indexes.iter().map(index_to_json).collect::<Value>(),
        })
    });
    Ok(json!({ "keyspaces": sizes.collect::<Value>() }))
}

fn index_to_json(index: &pb::Index) -> Value {
    json!({
        "name": index.name,
        "prefix": index.prefix,
        "fields": index.fields,
        "entries": index.entries,
        "bytes": index.bytes,
        "state": format_index_state(index),
    })
}

pub(super) async fn top(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let order = Order::from_str_name(&format!(
        "ORDER_{}",
        string_field(params, "by").to_uppercase()
    ));
    let order = order
        .ok_or_else(|| Status::invalid_argument("`by` must be requests, bytes or conflicts"))?;
    let request = pb::TopRequest {
        order: order.into(),
        limit: 0,
        keyspace: string_field(params, "keyspace"),
    };

    let report = user.usage().top(request).await?.into_inner();
    let rows = |rows: &[pb::TopRow]| rows.iter().map(row_to_json).collect::<Value>();
    Ok(json!({
        "keyspaces": rows(&report.keyspaces),
        "shards": rows(&report.shards),
        "keys": rows(&report.keys),
        "clients": rows(&report.clients),
        "missing_nodes": report.missing_nodes,
    }))
}

pub(super) async fn slow_log(user: &ConsoleUser<'_>, params: &Value) -> Result<Value, Status> {
    let request = pb::SlowLogRequest {
        limit: SLOW_REQUESTS_SHOWN,
        keyspace: string_field(params, "keyspace"),
        trace_id: String::new(),
    };
    let report = user.usage().slow_log(request).await?.into_inner();

    let requests = report.requests.iter().map(|request| {
        json!({
            "id": format!("{} {}", request.node, request.id),
            "at_ms": request.at_ms,
            "node": request.node,
            "keyspace": request.keyspace,
            "operation": request.operation,
            "key": request.key.as_ref().map(key_to_json),
            "client": request.client.as_ref().map(format_client),
            "outcome": request.outcome,
            "trace_id": request.trace_id,
            "total_us": request.total_us,
            "phases": format_phases(request),
        })
    });
    Ok(json!({ "requests": requests.collect::<Value>(), "missing_nodes": report.missing_nodes }))
}

fn row_to_json(row: &pb::TopRow) -> Value {
    json!({
        "keyspace": row.keyspace,
        "shard": row.shard,
        "key": row.key.as_ref().map(key_to_json),
        "client": row.client.as_ref().map(format_client),
        "requests": row.requests,
        "bytes_in": row.bytes_in,
        "bytes_out": row.bytes_out,
        "conflicts": row.conflicts,
    })
}

fn key_to_json(key: &pb::ReportedKey) -> Value {
    json!({ "base64": to_base64(&key.name), "truncated": key.truncated })
}
