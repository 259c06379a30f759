//! Measurements over all shards of a keyspace: replication lag and digests.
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
use super::admin::By;
use crate::access::Verdict;
use crate::convert::Failure;

/// How long a failing measurement is retried. A failure that lasts longer is not caused by the
/// creation or alteration of the keyspace, or by a leader election.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Delay between two attempts to measure a keyspace.
const PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of keyspaces that are measured concurrently. It is limited because a digest reads
/// all data.
const AT_ONCE: usize = 8;

/// The keyspace to measure, as of the catalog at the start of an attempt.
struct Subject {
    catalog: Arc<Catalog>,
    id: KeyspaceId,
    name: String,
    shards: u16,
    policy: Policy,
    timeout: Duration,
    verdict: Verdict,
}

impl Subject {
    fn new(catalog: &Arc<Catalog>, keyspace: &Keyspace, (verdict, timeout): By) -> Self {
        Self {
            catalog: Arc::clone(catalog),
            id: keyspace.id,
            name: keyspace.name.clone(),
            shards: keyspace.shards,
            policy: keyspace.policy.clone(),
            timeout,
            verdict,
        }
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..self.shards).map(ShardId)
    }
}

impl AdminService {
    /// Measures the named keyspace, or all keyspaces if `name` is empty, and returns the rows.
    async fn each<T, F>(
        &self,
        name: &str,
        by: By,
        measure: impl Fn(Subject) -> F,
    ) -> Result<Vec<T>, Failure>
    where
        F: Future<Output = Result<Vec<T>, Error>>,
    {
        let names: Vec<String> = if name.is_empty() {
            let catalog = self.calls.shared.catalog();
            let open = catalog.open_keyspaces();
            open.map(|keyspace| keyspace.name.clone()).collect()
        } else {
            vec![name.to_owned()]
        };
        let measured = names.into_iter().map(|name| self.one(name, by, &measure));
        let measured = stream::iter(measured.collect::<Vec<_>>()).buffered(AT_ONCE);
        let rows: Vec<Result<Option<Vec<T>>, Failure>> = measured.collect().await;
        let rows: Vec<Option<Vec<T>>> = rows.into_iter().collect::<Result<_, _>>()?;
        if !name.is_empty() && rows.iter().all(Option::is_none) {
            return Err(Failure::keyspace_not_found(name));
        }
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    /// Measures one keyspace, retrying after transient errors. Returns `None` if no keyspace has
    /// that name any more.
    async fn one<T, F>(
        &self,
        name: String,
        (verdict, timeout): By,
        measure: &impl Fn(Subject) -> F,
    ) -> Result<Option<Vec<T>>, Failure>
    where
        F: Future<Output = Result<Vec<T>, Error>>,
    {
        let begun = Instant::now();
        loop {
            let catalog = self.calls.shared.catalog();
            let Some(keyspace) = catalog.keyspace_named(&name) else {
                return Ok(None);
            };
            let left = timeout.saturating_sub(begun.elapsed());
            let measured = measure(Subject::new(&catalog, keyspace, (verdict, left))).await;
            let error = match measured {
                Ok(rows) => return Ok(Some(rows)),
                Err(error) => error,
            };
            let longest = TIMEOUT.min(timeout);
            let passes = may_pass(&error) && !self.refuses(keyspace.id);
            if !passes || begun.elapsed() + PAUSE >= longest {
                return Err(Failure::from_core(error));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns whether the keyspace has been rejecting client requests for so long that a quick
    /// retry will not help.
    fn refuses(&self, keyspace: KeyspaceId) -> bool {
        let health = self.calls.shared.health();
        let mut refusals = health.refusals.iter();
        refusals.any(|refusal| refusal.keyspace == keyspace)
    }
}

/// Returns whether a newer catalog or a new leader may resolve `error`.
const fn may_pass(error: &Error) -> bool {
    let is_elsewhere = matches!(
        error,
        Error::KeyspaceNotFound | Error::InvalidArgument { .. }
    );
    is_elsewhere || error.is_retryable()
}

/// Returns the error for a core response whose type does not match the request.
fn odd() -> Error {
    Error::Corruption {
        detail: "internal error: the response type does not match the request".to_owned(),
    }
}
