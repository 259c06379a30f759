//! Removes deleted data from the node's files: a prefix on request, and deleted keyspaces by themselves.
//!
//! | module | responsibility |
//! |---|---|
//! | `coordinator` | runs the rounds of an erasure on all nodes |
//! | `running_rounds` | keeps a round running on this node while its coordinator polls it |
//! | `node_round` | surveys this node's store, removes the traces, and purges the files |
//! | `keyspace_purge` | purges the keyspaces that this node no longer stores |
//! | `purge_ledger` | remembers those keyspaces across restarts |
//!
//! `meridian_core::erasure` makes all decisions. Invariant: a prefix is never logged or stored here.

mod coordinator;
mod keyspace_purge;
mod node_round;
mod purge_ledger;
mod running_rounds;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::peer::v1::{EraseRoundRequest, EraseRoundResponse};
use meridian_storage::{DiskEngine, KeyRange, PurgeStatus, StorageError};
use tokio::time::sleep;

use crate::core_client::CoreClient;
use node_round::NodeRound;
use purge_ledger::PurgeLedger;
use running_rounds::RunningRounds;

pub(crate) use coordinator::Coordinator;
pub use keyspace_purge::spawn_keyspace_purge;

/// The interval between checks whether a purge has ended.
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// This node's part in erasures.
pub struct Eraser {
    calls: Arc<CoreClient>,
    store: Arc<DiskEngine>,
    data_dir: PathBuf,
    ledger: PurgeLedger,
    rounds: RunningRounds,
}

impl Eraser {
    /// Creates it for the node whose data directory is `data_dir`.
    pub fn new(calls: &Arc<CoreClient>, store: &Arc<DiskEngine>, data_dir: &Path) -> Self {
        Self {
            calls: Arc::clone(calls),
            store: Arc::clone(store),
            data_dir: data_dir.to_owned(),
            ledger: PurgeLedger::load(data_dir),
            rounds: RunningRounds::default(),
        }
    }

    /// Starts a round on this node unless it is running, and waits briefly for its end.
    pub(crate) async fn poll_round(
        self: &Arc<Self>,
        request: EraseRoundRequest,
    ) -> EraseRoundResponse {
        let (id, eraser) = (request.round, Arc::clone(self));
        let run = |status| NodeRound::new(eraser, request, status).run();
        self.rounds.poll(id, run).await
    }

    /// Purges `ranges`, and regularly reports to `on_poll` whether an open view delays the purge.
    async fn purge(
        &self,
        ranges: Vec<KeyRange>,
        on_poll: impl Fn(bool),
    ) -> Result<(), StorageError> {
        let purge = self.store.purge(ranges);
        loop {
            match purge.status() {
                PurgeStatus::Ended(result) => return result,
                PurgeStatus::Rewriting => on_poll(false),
                PurgeStatus::AwaitingViews => on_poll(true),
            }
            sleep(PURGE_POLL_INTERVAL).await;
        }
    }
}

impl std::fmt::Debug for Eraser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Eraser")
    }
}
