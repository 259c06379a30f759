//! Lists the leases of a keyspace, from all shards that serve this zone.

use std::time::Duration;

use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::SCAN_KEYS_MAX;
use meridian_proto::admin::v1 as pb;

use crate::access::{Permissions, ProtectedResource};
use crate::api_error::ApiError;
use crate::core_client::{CoreCall, CoreClient};
use crate::service::keyspace_lookup::find_scope;
use crate::usage::RequestKind;

pub(super) async fn list(
    calls: &CoreClient,
    permissions: &Permissions,
    request: &pb::LeasesRequest,
    timeout: Duration,
) -> Result<pb::LeasesResponse, ApiError> {
    let catalog = calls.cluster.catalog();
    let keyspace = find_scope(calls, &catalog, &request.keyspace)?.keyspace;
    let (prefix, end) = (
        &request.prefix,
        meridian_storage::prefix_end(&request.prefix),
    );
    let authorized = permissions.authorize(
        Permission::Read,
        ProtectedResource::Range(keyspace, (prefix, Some(&end))),
    )?;

    let call = |shard| {
        let query = Query::LeasePage {
            shard,
            from: request.from.clone().max(prefix.clone()),
        };
        let read = Read {
            keyspace: keyspace.id,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        };
        CoreCall {
            kind: RequestKind::Lease,
            keyspace: keyspace.id,
            shard,
            request: read.into(),
            authorized,
        }
        .with_forwarding(true)
    };
    let mut leases = Vec::new();
    for result in calls
        .call_all(
            (0..keyspace.shards).map(ShardId).map(call).collect(),
            timeout,
        )
        .await
    {
        let Response::Read(ReadResult::LeasePage(page)) =
            result.map_err(|error| ApiError::from_core_with_names(error, &catalog))?
        else {
            return Err(ApiError::unexpected_response());
        };
        leases.extend(
            page.into_iter()
                .filter(|(name, _)| name.starts_with(prefix)),
        );
    }

    // No shard can have more than a full page among the first leases of all.
    leases.sort_by(|(one, _), (other, _)| one.cmp(other));
    leases.truncate(SCAN_KEYS_MAX);
    let last = leases.last().filter(|_| leases.len() == SCAN_KEYS_MAX);
    let next = last.map(|(name, _)| [name.as_ref(), &[0]].concat().into());
    let leases = leases.into_iter().map(|(name, record)| pb::HeldLease {
        name,
        token: record.token,
        ttl_ms: record.ttl_ms,
        acquired_at_ms: record.acquired.wall_ms(),
    });
    Ok(pb::LeasesResponse {
        leases: leases.collect(),
        next,
    })
}
