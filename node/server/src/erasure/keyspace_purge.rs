//! Purges the keyspaces that were deleted, replaced by an alter, or removed from this node's zone.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use meridian_core::Error;
use meridian_core::erasure::{has_records, keyspace_ranges};
use meridian_storage::{KeyRange, StorageError};
use tokio::time::sleep;

use super::Eraser;
use super::purge_ledger::DuePurges;
use crate::support::task::{AbortOnDrop, read_blocking};

/// The pause before each purge. Keyspaces that are deleted within it share one.
const INTERVAL: Duration = Duration::from_secs(10);

/// The additional pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// The keyspaces that this node no longer stores, and that are not purged yet.
#[derive(Default)]
pub(super) struct RemovedKeyspaces {
    /// Those whose records are all deleted.
    emptied: DuePurges,
    /// Whether the cores are still deleting the records of others.
    pub(super) are_pending: bool,
}

impl RemovedKeyspaces {
    pub(super) async fn find(eraser: &Eraser) -> Result<Self, Error> {
        let (due, store) = (update_ledger(eraser).await, Arc::clone(&eraser.store));
        let sort = move || {
            let mut removed = Self::default();
            for (id, revision) in due {
                if has_records(&*store, id)? {
                    removed.are_pending = true;
                } else {
                    removed.emptied.insert(id, revision);
                }
            }
            Ok(removed)
        };
        read_blocking(move || Ok(sort())).await?
    }

    /// Purges the emptied keyspaces together with `ranges`. `on_poll` receives whether an open view delays the purge.
    pub(super) async fn purge_with(
        self,
        eraser: &Eraser,
        mut ranges: Vec<KeyRange>,
        on_poll: impl Fn(bool),
    ) -> Result<(), StorageError> {
        ranges.extend(self.emptied.keys().copied().flat_map(keyspace_ranges));
        if ranges.is_empty() {
            return Ok(());
        }

        eraser.purge(ranges, on_poll).await?;
        eraser.ledger.remove(&self.emptied).await;
        if !self.emptied.is_empty() {
            let keyspace_ids: Vec<u32> = self.emptied.keys().map(|id| id.0).collect();
            tracing::info!(
                ?keyspace_ids,
                "removed deleted keyspaces from the store's files"
            );
        }
        Ok(())
    }
}

/// Starts the task. It runs until the returned handle is dropped.
pub fn spawn_keyspace_purge(eraser: &Arc<Eraser>) -> AbortOnDrop {
    let eraser = Arc::clone(eraser);
    AbortOnDrop(tokio::spawn(async move {
        join(follow_catalog(&eraser), purge_regularly(&eraser)).await;
    }))
}

async fn update_ledger(eraser: &Eraser) -> DuePurges {
    let cluster = &eraser.calls.cluster;
    let catalog = cluster.catalog();
    if catalog.revision == 0 {
        return DuePurges::new();
    }
    eraser.ledger.update(&catalog, cluster.local.zone).await
}

/// Notices even a keyspace that this node stores only briefly.
async fn follow_catalog(eraser: &Eraser) {
    let mut catalogs = eraser.calls.cluster.watch_catalog();
    catalogs.mark_changed();
    while catalogs.changed().await.is_ok() {
        update_ledger(eraser).await;
    }
}

async fn purge_regularly(eraser: &Eraser) {
    loop {
        sleep(INTERVAL).await;
        let purged = match RemovedKeyspaces::find(eraser).await {
            Ok(removed) => removed
                .purge_with(eraser, Vec::new(), drop)
                .await
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = purged {
            tracing::warn!(%error, "cannot remove deleted keyspaces from the store's files, and will retry");
            sleep(RETRY_PAUSE).await;
        }
    }
}
