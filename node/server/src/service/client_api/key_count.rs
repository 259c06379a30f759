//! Counts the keys of a keyspace in this zone by summing the counts of its shards, without a scan.

use bytes::Bytes;
use meridian_core::api::key_count::{CountKind, KeyCount};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;

use crate::access::ProtectedResource;
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{CallContext, KvService};
use crate::usage::RequestKind;

impl KvService {
    /// Returns the number of keys that are visible to reads, or `None` if only a scan can determine
    /// it.
    pub async fn count_keys(
        &self,
        keyspace: &str,
        ctx: CallContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        self.sum_shard_counts(keyspace, CountKind::Keys, ReadLevel::Linearizable, ctx)
            .await
    }

    /// Returns the number of key expiry times (TTLs), or `None` if only a scan can determine it.
    /// Counting them takes many pages, so this reads from the nearest replica.
    pub async fn count_ttls(
        &self,
        keyspace: &str,
        ctx: CallContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        let expiries = |_| CountKind::Expiries { from: Bytes::new() };
        self.sum_shard_counts(keyspace, expiries, ReadLevel::Eventual, ctx)
            .await
    }

    async fn sum_shard_counts(
        &self,
        name: &str,
        first_page: fn(ConflictPolicy) -> CountKind,
        level: ReadLevel,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<Option<u64>, ApiError> {
        self.admit()?;
        let (calls, catalog) = (&self.calls, self.calls.cluster.catalog());
        let scope = find_scope(calls, &catalog, name)?;
        let authorized = permissions.authorize(
            Permission::Read,
            ProtectedResource::Keyspace(scope.keyspace),
        )?;
        if self.is_mirrored(name) {
            return Ok(None);
        }
        let keyspace = scope.keyspace.id;
        let call = |shard, counted| {
            let query = Query::Count {
                shard,
                kind: counted,
            };
            let request = Request::from(Read {
                keyspace,
                level,
                query,
                session: None,
            });
            CoreCall {
                kind: RequestKind::Admin,
                keyspace,
                shard,
                request: request.into(),
                authorized,
            }
        };
        let shards = (0..scope.keyspace.shards).map(ShardId);
        let mut requests: Vec<CoreCall> = shards
            .map(|shard| call(shard, first_page(scope.conflict_policy())))
            .collect();
        let mut sum = 0;
        while !requests.is_empty() {
            let shards: Vec<ShardId> = requests.iter().map(|call| call.shard).collect();
            let results = self
                .calls
                .call_all(std::mem::take(&mut requests), timeout)
                .await;
            for (shard, result) in shards.into_iter().zip(results) {
                sum += match into_count(
                    result.map_err(|error| ApiError::from_core_with_names(error, &catalog))?,
                )? {
                    KeyCount::Complete(count) => count,
                    KeyCount::Page(count, from) => {
                        requests.push(call(shard, CountKind::Expiries { from }));
                        count
                    }
                    KeyCount::NeedsScan => return Ok(None),
                };
            }
        }
        Ok(Some(sum))
    }
}

fn into_count(response: Response) -> Result<KeyCount, ApiError> {
    let Response::Read(ReadResult::Count(count)) = response else {
        return Err(ApiError::unexpected_response());
    };
    Ok(count)
}
