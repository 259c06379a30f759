//! Runs `LTRIM` and the `ZREMRANGEBY` commands outside a transaction. A range that is too large for one write is
//! removed by several, which are not atomic.

use bytes::Bytes;
use meridian_core::limits::SMALL_UPDATE_FIELDS_MAX;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;

use crate::backend::KeyspaceClient;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

pub(super) fn is_range_removal(op: &kv::MemberOp) -> bool {
    matches!(op.action(), Action::RemoveRange | Action::Trim)
}

/// Runs `op`, for which [`is_range_removal`] holds. The result's count is the number of removed members.
pub(super) async fn remove_range(
    backend: &KeyspaceClient<'_>,
    key: &Bytes,
    op: kv::MemberOp,
) -> Result<kv::MemberResult, Reply> {
    match backend.change_members(key, op.clone()).await {
        Err(error) if error.reason == "TOO_LARGE" => {}
        result => return result.map_err(|error| errors::from_service(&error)),
    }
    let range = op.range.clone().unwrap_or_default();
    let count = kv::MemberOp::new(op.r#type(), Action::Count).with_range(range.clone());
    let within = backend
        .read_members(key, count, backend.mirror_read_level())
        .await
        .map_err(|error| errors::from_service(&error))?;
    let first = range.start.map(|start| {
        if start < 0 {
            within.size.saturating_sub(start.unsigned_abs())
        } else {
            within.size.min(start.unsigned_abs())
        }
    });
    let from = |offset| kv::MemberRange {
        offset,
        ..kv::MemberRange::default()
    };
    let parts = match first {
        Some(first) if op.action() == Action::Trim => vec![
            (true, from(0), within.size - first - within.count),
            (false, from(0), first),
        ],
        Some(first) => vec![(false, from(first), within.count)],
        None => vec![(false, range, within.count)],
    };
    let mut removed = 0;
    for (from_back, range, mut remaining) in parts {
        while remaining > 0 {
            let limit = remaining.min(SMALL_UPDATE_FIELDS_MAX as u64);
            let page =
                kv::MemberOp::new(op.r#type(), Action::RemoveRange).with_range(kv::MemberRange {
                    limit: Some(limit),
                    ..range.clone()
                });
            let result = backend
                .with_new_deadline()
                .change_members(key, kv::MemberOp { from_back, ..page })
                .await;
            removed += result
                .map_err(|error| partly_removed(removed, &error))?
                .count;
            remaining -= limit;
        }
    }
    Ok(kv::MemberResult {
        count: removed,
        ..kv::MemberResult::default()
    })
}

fn partly_removed(removed: u64, error: &kv::Error) -> Reply {
    if removed == 0 {
        return errors::from_service(error);
    }
    Reply::error(format!(
        "UNKNOWN {removed} members were removed, and others remain: {} ({})",
        error.message, error.reason
    ))
}
