//! Reads one page of keys from one shard, for a client that scans the shards of a keyspace in
//! parallel. The rows have the same data as an ordinary scan, without the metadata that only
//! writers need.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{GroupedVersion, SiblingDedup, SiblingSet};
use meridian_core::Error;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response, ScanFilter};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, SCAN_KEYS_MAX};
use meridian_proto::kv::v1 as kv;
use prost::Message as _;

use super::call_context::ReadersCallContext;
use super::rate_limit::ParallelReadLimiter;
use super::read_point::read_level_at;
use crate::access::ProtectedResource;
use crate::api_error::ApiError;
use crate::convert::maps::require_whole;
use crate::convert::request_scope::RequestScope;
use crate::core_client::CoreCall;
use crate::limits::PART_ROW_OVERHEAD_BYTES;
use crate::service::KvService;
use crate::service::client_api::scan::range_end;
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};
use crate::usage::RequestKind;
use meridian_core::error::EffectStatus;

type ScannedKeys = Vec<(Bytes, SiblingSet)>;

pub(super) async fn read_page(
    service: &KvService,
    limiter: &ParallelReadLimiter,
    ctx: &ReadersCallContext,
    request: &kv::PartReadRequest,
) -> Result<kv::PartReadResponse, ApiError> {
    let catalog = service.calls.cluster.catalog();
    let scope = ctx.scope(service, &catalog, &request.keyspace)?;
    let Some((call, level)) = shard_request(&scope, request)? else {
        return Ok(kv::PartReadResponse::default());
    };
    let permit = limiter.acquire(ctx.timeout / 2).await?;
    let result = service.calls.call(call, ctx.timeout / 2).await;
    let Response::Read(result) = result.map_err(|error| to_api_error(&scope, level, error))? else {
        return Err(ApiError::unexpected_response());
    };
    let ReadResult::Page { keys, more } = result.without_mirror_stamp() else {
        return Err(ApiError::unexpected_response());
    };
    keys.iter()
        .try_for_each(|(key, set)| require_whole(key, set.map(), EffectStatus::None))?;
    let row_cost = keys.len() * PART_ROW_OVERHEAD_BYTES;
    let budget = PageBudget::new(ctx.size_limit, KEY_SIZE_BYTES_MAX + ENVELOPE_BYTES);
    let page = build_page(keys, more, scope.conflict_policy(), budget);
    permit.charge(row_cost + page.encoded_len());
    Ok(if request.keys_only {
        without_values(page)
    } else {
        page
    })
}

/// Authorizes the read, and builds the request to the shard. Returns `None` if the range is empty.
fn shard_request(
    scope: &RequestScope<'_>,
    request: &kv::PartReadRequest,
) -> Result<Option<(CoreCall, ReadLevel)>, ApiError> {
    let from = request.from.clone().max(request.prefix.clone());
    let to = range_end(&request.prefix, &request.to);
    let range = ProtectedResource::Range(scope.keyspace, (&from, to.as_deref()));
    let authorized = scope.permissions.authorize(Permission::Read, range)?;
    let moment = request
        .moment
        .as_ref()
        .ok_or_else(|| ApiError::missing("moment"))?;
    let shard = ShardId(request.shard.saturating_as::<u16>());
    let (keyspace, level) = (scope.keyspace.id, read_level_at(scope, moment, shard)?);
    if to.as_ref().is_some_and(|to| *to <= from) {
        return Ok(None);
    }
    let query = Query::Scan {
        shard,
        from,
        to,
        limit: SCAN_KEYS_MAX,
        filter: ScanFilter::Live,
        // Values are needed even for a keys-only read, to determine which siblings are the same
        // version.
        keys_only: false,
    };
    let read = Read {
        keyspace,
        level,
        query,
        session: None,
    };
    let call = CoreCall {
        kind: RequestKind::Scan,
        keyspace,
        shard,
        request: read.into(),
        authorized,
    };
    Ok(Some((call, level)))
}

fn to_api_error(scope: &RequestScope<'_>, level: ReadLevel, error: Error) -> ApiError {
    if error == Error::ViewLost {
        ApiError::read_point_lost(
            "it was closed, it was not renewed for 30 s, or a node that held it restarted or is low on disk space",
        )
    } else if matches!(
        (level, &error),
        (ReadLevel::Mirror { .. }, Error::Stale { .. })
    ) {
        ApiError::read_point_lost(
            "the mirror has replaced it, and keeps only its two latest snapshots",
        )
    } else {
        ApiError::from_core_with_names(error, scope.catalog)
    }
}

fn build_page(
    keys: ScannedKeys,
    more: bool,
    policy: ConflictPolicy,
    mut budget: PageBudget,
) -> kv::PartReadResponse {
    let last = keys.last().filter(|_| more);
    let mut next = last.map(|(key, _)| Bytes::from([key, &[0][..]].concat()));
    let mut rows = Vec::with_capacity(keys.len());
    for (key, set) in keys {
        let before = rows.len();
        push_rows(&key, &policy.read(&set), &mut rows);
        let bytes = rows.iter().skip(before).map(kv::Row::encoded_len).sum();
        if !budget.try_add(bytes) {
            rows.truncate(before);
            next = Some(key);
            break;
        }
    }
    let next = next.unwrap_or_default();
    kv::PartReadResponse { rows, next }
}

fn push_rows(key: &Bytes, set: &SiblingSet, rows: &mut Vec<kv::Row>) {
    let versions = set.versions_by(SiblingDedup::Content);
    let time = |version: &GroupedVersion<'_>| {
        version
            .newest()
            .map(|newest| (newest.written_at, newest.dot))
    };
    let newest = versions.iter().filter_map(time).max();
    let live = versions.iter().filter(|version| version.is_live());
    rows.extend(live.map(|version| kv::Row {
        key: key.clone(),
        value: version.value().unwrap_or_default(),
        written_at_ms: time(version).map_or(0, |(written_at, _)| written_at.wall_ms()),
        expires_at_ms: version.expires_at_ms().unwrap_or(0),
        others: (versions.len() - 1).saturating_as::<u32>(),
        older: time(version) < newest,
    }));
}

fn without_values(mut page: kv::PartReadResponse) -> kv::PartReadResponse {
    for row in &mut page.rows {
        row.value.clear();
    }
    page
}
