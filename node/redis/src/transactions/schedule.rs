//! Decides where a transaction runs, so that contention causes queueing instead of conflicts.
//!
//! 1. A transaction that reads nothing commits at once.
//! 2. Any other waits for the transactions of this node that use its keys (`batch`).
//! 3. After a conflict, its keys are hot. Transactions on hot keys go to one node for the whole keyspace, the
//!    *sequencer*, where they wait for each other (`forward`).
//! 4. A writer that wins every race never has a conflict. The sequencer therefore announces its own conflicts
//!    to all nodes. If they persist, plain writes to the keys go to the sequencer too.
//!
//! The sequencer is the leader of shard 0. One node per key would split the transactions that use several
//! hot keys, such as those of a job queue, between nodes again.

use std::sync::Arc;
use std::time::Instant;

use super::execute::pause_after;
use super::hot_keys::MarkKind;
use super::outcome::{Persistence, TxnOutcome, TxnProgress, contended_error};
use super::steps::TxnStep;
use super::watched_keys::WatchedKeys;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::limits::{REDIS_ALTER_TIME, REDIS_FORWARD_HOPS_MAX};
use crate::protocol::errors;
use crate::protocol::reply::{Reply, RespVersion};

impl KeyspaceClient<'_> {
    /// Runs the transaction of a client of this node, whose replies are encoded for `protocol`. Starts again
    /// after a failure without effect that an alter or a split may have caused.
    pub(crate) async fn run_transaction(
        &self,
        steps: &Arc<[TxnStep]>,
        watched: &WatchedKeys,
        protocol: RespVersion,
        frontend: &RedisFrontend,
    ) -> Result<TxnOutcome, Reply> {
        let (service, started) = (self.service, Instant::now());
        loop {
            let (backend, id) = (self.with_new_deadline(), service.keyspace_id(self.keyspace));
            // The transactions that the pause has held back are still queued after the switch.
            let is_behind_backlog = service.has_just_switched(self.keyspace);
            let error = match backend
                .schedule(Arc::clone(steps), watched, protocol, frontend)
                .await
            {
                Err(error) if !errors::is_unknown(&error) => error,
                result => return result,
            };

            let has_met_alter = service.keyspace_id(self.keyspace) != id
                || (errors::is_transient(&error) && service.is_switching(self.keyspace))
                || (errors::is_contended(&error) && is_behind_backlog);
            if !has_met_alter || started.elapsed() >= REDIS_ALTER_TIME {
                return Err(error);
            }
            pause_after(1).await;
        }
    }

    async fn schedule(
        &self,
        steps: Arc<[TxnStep]>,
        watched: &WatchedKeys,
        protocol: RespVersion,
        frontend: &RedisFrontend,
    ) -> Result<TxnOutcome, Reply> {
        // A watched key would abort a whole batch.
        if !watched.is_empty() {
            let progress = self.transact(steps, watched, Persistence::UntilDeadline, frontend);
            return progress.await?.into_outcome();
        }
        // A reader makes no other transaction conflict, so it queues only after a conflict of its own.
        if steps.iter().all(TxnStep::is_read_only) {
            let progress = self.transact(
                Arc::clone(&steps),
                watched,
                Persistence::UntilConflict,
                frontend,
            );
            if let TxnProgress::Done(outcome) = progress.await? {
                return Ok(outcome);
            }
            return self
                .run_contended(&steps, protocol, REDIS_FORWARD_HOPS_MAX, frontend)
                .await;
        }

        let has_mark = |kind| frontend.hot_keys.has(kind, self.keyspace, &steps);
        if !has_mark(MarkKind::PlainWrites)
            && let Some(outcome) = self.write_members(&steps).await?
        {
            return Ok(outcome);
        }
        if !has_mark(MarkKind::Key)
            && !has_mark(MarkKind::Script)
            && let TxnProgress::Done(outcome) = self.try_here(&steps, frontend).await?
        {
            return Ok(outcome);
        }

        let result = self.run_contended(&steps, protocol, REDIS_FORWARD_HOPS_MAX, frontend);
        match result.await {
            // A transaction that cannot conflict must not fail because the others of its batch do.
            Err(error) if errors::is_contended(&error) => {
                let backend = self.with_new_deadline();
                match backend.write_members(&steps).await? {
                    Some(outcome) => Ok(outcome),
                    None => backend
                        .write_blindly(&steps, frontend)
                        .await?
                        .into_outcome(),
                }
            }
            result => result,
        }
    }

    async fn try_here(
        &self,
        steps: &Arc<[TxnStep]>,
        frontend: &RedisFrontend,
    ) -> Result<TxnProgress, Reply> {
        match self.write_blindly(steps, frontend).await? {
            TxnProgress::Stopped => {
                self.transact_in_turn(steps, Persistence::UntilConflict, frontend)
                    .await
            }
            progress @ (TxnProgress::Done(_) | TxnProgress::Conflicted) => Ok(progress),
        }
    }

    /// Commits a transaction if it reads nothing.
    async fn write_blindly(
        &self,
        steps: &Arc<[TxnStep]>,
        frontend: &RedisFrontend,
    ) -> Result<TxnProgress, Reply> {
        if steps.iter().any(TxnStep::is_script) {
            return Ok(TxnProgress::Stopped);
        }

        let (steps, unwatched) = (Arc::clone(steps), WatchedKeys::default());
        self.transact(steps, &unwatched, Persistence::WithoutReads, frontend)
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
        // A transaction that stayed with a former sequencer could lose every race against the new one.
        let (queueing, mut rounds) = (self.with_time(self.time_left() + self.timeout() / 2), 0);
        let outcome = loop {
            if let Some(outcome) = Box::pin(self.forward(steps, protocol, hops_left)).await? {
                break outcome;
            }
            let progress = queueing.transact_in_turn(steps, Persistence::WhileSequencer, frontend);
            if let TxnProgress::Done(outcome) = progress.await? {
                break outcome;
            }

            rounds += 1;
            pause_after(rounds).await;
            if queueing.time_left().is_zero() {
                return Err(contended_error());
            }
        };

        if outcome.was_contended {
            frontend.hot_keys.renew(self.keyspace, steps);
        }
        Ok(outcome)
    }
}
