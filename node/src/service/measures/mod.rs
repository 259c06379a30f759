//! What is measured over all shards of a keyspace: lag and digests.
//!
//! A zone tells of the keyspaces that it has a part in, and of no others. Each is measured for itself: one that is being made or altered
//! is looked up anew until it can be measured, one that is deleted meanwhile is left out.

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

/// What cannot be measured for longer than this is neither being made nor altered, and its leaders are not being elected.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Keyspaces measured at a time: a digest reads everything.
const AT_ONCE: usize = 8;

/// A keyspace as it is when it is measured.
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
    /// The rows of the keyspace of that name, or of all.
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

    /// The rows of one keyspace; `None` where there is none of that name any more.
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

    /// Whether clients have been refused for so long that nothing will change in a moment.
    fn refuses(&self, keyspace: KeyspaceId) -> bool {
        let health = self.calls.shared.health();
        let mut refusals = health.refusals.iter();
        refusals.any(|refusal| refusal.keyspace == keyspace)
    }
}

/// Whether it may be otherwise with the next catalog, or the next leader.
const fn may_pass(error: &Error) -> bool {
    let is_elsewhere = matches!(
        error,
        Error::KeyspaceNotFound | Error::InvalidArgument { .. }
    );
    is_elsewhere || error.is_retryable()
}

/// A core has answered something else than it was asked.
fn odd() -> Error {
    Error::Corruption {
        detail: "internal error: the response type does not match the request".to_owned(),
    }
}
