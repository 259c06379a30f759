//! Measurements over all shards of a keyspace: replication lag, and digests (hashes of the stored
//! data).
//!
//! A zone reports only on the keyspaces in which it participates. Each keyspace is measured
//! independently. A keyspace that is being created or altered is looked up again until it can be
//! measured, and one that is deleted in the meantime is omitted.

mod digest;
mod lag;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use meridian_core::Error;
use meridian_core::catalog::{Catalog, Keyspace, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};

use super::AdminService;
use super::admin_api::AdminCtx;
use super::keyspace_lookup::lookup_error;
use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::status::health::Rejected;

/// How long a failing measurement of a keyspace's lag or digest is retried. This covers transient
/// causes: the creation or alteration of the keyspace, and leader elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay between two attempts to measure a keyspace.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of keyspaces that are measured concurrently. It is limited because computing a
/// digest (a hash of a keyspace) reads all its data.
const CONCURRENCY: usize = 8;

/// A keyspace whose lag or digest is being measured, with the settings that it had at the start of
/// the attempt.
struct MeasuredKeyspace {
    catalog: Arc<Catalog>,
    id: KeyspaceId,
    name: String,
    shards: u16,
    policy: Policy,
    timeout: Duration,
    authorized: Authorized,
}

impl MeasuredKeyspace {
    fn new(catalog: &Arc<Catalog>, keyspace: &Keyspace, (authorized, timeout): AdminCtx) -> Self {
        Self {
            catalog: Arc::clone(catalog),
            id: keyspace.id,
            name: keyspace.name.clone(),
            shards: keyspace.shards,
            policy: keyspace.policy.clone(),
            timeout,
            authorized,
        }
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..self.shards).map(ShardId)
    }
}

impl AdminService {
    /// Applies `measure` to the named keyspace, or to all keyspaces if `name` is empty, and returns
    /// the concatenated results.
    async fn measure_keyspaces<T, F>(
        &self,
        name: &str,
        ctx: AdminCtx,
        measure: impl Fn(MeasuredKeyspace) -> F,
    ) -> Result<Vec<T>, ApiError>
    where
        F: Future<Output = Result<Vec<T>, Error>>,
    {
        let names: Vec<String> = if name.is_empty() {
            let catalog = self.calls.cluster.catalog();
            let open = catalog.open_keyspaces();
            open.map(|keyspace| keyspace.name.clone()).collect()
        } else {
            vec![name.to_owned()]
        };
        let measured = names
            .into_iter()
            .map(|name| self.measure_keyspace(name, ctx, &measure));
        let measured = stream::iter(measured.collect::<Vec<_>>()).buffered(CONCURRENCY);
        let rows: Vec<Result<Option<Vec<T>>, ApiError>> = measured.collect().await;
        let rows: Vec<Option<Vec<T>>> = rows.into_iter().collect::<Result<_, _>>()?;
        if !name.is_empty() && rows.iter().all(Option::is_none) {
            let error = ApiError::keyspace_not_found(name);
            return Err(lookup_error(&self.calls, name, error));
        }
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    /// Measures one keyspace, retrying after transient errors. Returns `None` if no keyspace has
    /// that name any more.
    async fn measure_keyspace<T, F>(
        &self,
        name: String,
        (authorized, timeout): AdminCtx,
        measure: &impl Fn(MeasuredKeyspace) -> F,
    ) -> Result<Option<Vec<T>>, ApiError>
    where
        F: Future<Output = Result<Vec<T>, Error>>,
    {
        let started = Instant::now();
        loop {
            let catalog = self.calls.cluster.catalog();
            let Some(keyspace) = catalog.keyspace_named(&name) else {
                return Ok(None);
            };
            let remaining = timeout.saturating_sub(started.elapsed());
            let measured = measure(MeasuredKeyspace::new(
                &catalog,
                keyspace,
                (authorized, remaining),
            ))
            .await;
            let error = match measured {
                Ok(rows) => return Ok(Some(rows)),
                Err(error) => error,
            };
            let retry_limit = RETRY_TIMEOUT.min(timeout);
            let can_retry = is_transient(&error) && !self.is_rejecting(keyspace.id);
            if !can_retry || started.elapsed() + RETRY_DELAY >= retry_limit {
                return Err(ApiError::from_core(error));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns whether the keyspace has been rejecting client requests for so long that a quick
    /// retry will not help.
    fn is_rejecting(&self, keyspace: KeyspaceId) -> bool {
        let health = self.calls.status.health();
        let mut rejections = health.rejections.iter();
        rejections.any(|shards| {
            shards.keyspace == keyspace && shards.rejection.requests != Rejected::DefaultReads
        })
    }
}

/// Returns whether a retry may resolve `error`, once this node has newer cluster metadata or a new
/// leader is elected.
const fn is_transient(error: &Error) -> bool {
    let is_stale_catalog = matches!(
        error,
        Error::KeyspaceNotFound | Error::InvalidArgument { .. }
    );
    is_stale_catalog || error.is_retryable()
}

/// Returns the error for a shard's response whose type does not match the request.
fn unexpected_response() -> Error {
    Error::Corruption {
        detail: "internal error: the response type does not match the request".to_owned(),
    }
}
