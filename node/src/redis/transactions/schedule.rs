//! Decides where a transaction runs, so that contention causes queueing instead of conflicts.
//!
//! 1. A transaction that reads nothing commits at once.
//! 2. Any other waits for the transactions of this node that use its keys (`batch`).
//! 3. After a conflict, its keys are hot. Transactions on hot keys go to one node for the whole keyspace, the
//!    *sequencer*, where they wait for each other (`forward`).
//!
//! The sequencer is the leader of shard 0. One node per key would split the transactions that use several
//! hot keys, such as those of a job queue, between nodes again.

use std::sync::Arc;

use super::outcome::{Persistence, TxnOutcome, TxnProgress};
use super::read_set::WatchedKeys;
use super::steps::TxnStep;
use crate::limits::REDIS_FORWARD_HOPS_MAX;
use crate::redis::RedisFrontend;
use crate::redis::backend::KeyspaceClient;
use crate::redis::protocol::reply::{Reply, RespVersion};

impl KeyspaceClient<'_> {
    /// Runs the transaction of a client of this node, whose replies are encoded for `protocol`.
    pub(super) async fn schedule(
        &self,
        steps: Arc<[TxnStep]>,
        watched: &WatchedKeys,
        protocol: RespVersion,
        frontend: &RedisFrontend,
    ) -> Result<TxnOutcome, Reply> {
        // A watched key would abort a whole batch, and a reader makes no other transaction conflict.
        if !watched.is_empty() || steps.iter().all(TxnStep::is_read_only) {
            let progress = self.transact(steps, watched, Persistence::UntilDeadline, frontend);
            return progress.await?.into_outcome();
        }
        if let Some(outcome) = self.write_members(&steps).await? {
            return Ok(outcome);
        }

        let hot = &frontend.hot_keys;
        if !hot.has_hot_key(self.keyspace, &steps)
            && !hot.has_hot_script(self.keyspace, &steps)
            && let TxnProgress::Done(outcome) = self.try_here(&steps, frontend).await?
        {
            return Ok(outcome);
        }
        self.run_contended(&steps, protocol, REDIS_FORWARD_HOPS_MAX, frontend)
            .await
    }

    async fn try_here(
        &self,
        steps: &Arc<[TxnStep]>,
        frontend: &RedisFrontend,
    ) -> Result<TxnProgress, Reply> {
        if !steps.iter().any(TxnStep::is_script) {
            let unwatched = WatchedKeys::new();
            let blind = self.transact(
                Arc::clone(steps),
                &unwatched,
                Persistence::WithoutReads,
                frontend,
            );
            match blind.await? {
                TxnProgress::Stopped => {}
                progress @ (TxnProgress::Done(_) | TxnProgress::Conflicted) => return Ok(progress),
            }
        }
        self.transact_in_turn(steps, Persistence::UntilConflict, frontend)
            .await
    }

    /// Runs a transaction at the sequencer, or here if that is out of reach within `hops_left` hops.
    pub(super) async fn run_contended(
        &self,
        steps: &Arc<[TxnStep]>,
        protocol: RespVersion,
        hops_left: u32,
        frontend: &RedisFrontend,
    ) -> Result<TxnOutcome, Reply> {
        let outcome =
            if let Some(outcome) = Box::pin(self.forward(steps, protocol, hops_left)).await? {
                outcome
            } else {
                let progress = self.transact_in_turn(steps, Persistence::UntilDeadline, frontend);
                progress.await?.into_outcome()?
            };

        if outcome.was_contended {
            frontend.hot_keys.renew(self.keyspace, steps);
        }
        Ok(outcome)
    }
}
