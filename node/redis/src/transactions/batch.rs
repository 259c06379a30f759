//! Runs the transactions that have queued for the same keys as one, so that a transaction on a hot key
//! waits for about two commits, however many clients there are.
//!
//! Invariant: a transaction that has joined a batch gets the outcome of that batch. It never times out with
//! an error that reports no effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_node_server::access::Permissions;
use meridian_node_server::usage::{Phase, RequestSource};
use tokio::time::timeout;

use super::hot_keys::MarkKind;
use super::key_queue::{Entered, KeyQueue, QueueKey, Wakeup};
use super::outcome::{Persistence, TxnProgress, contended_error};
use super::steps::TxnStep;
use super::watched_keys::WatchedKeys;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::limits::REDIS_BATCH_FOLLOWERS_MAX;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The queue in which the transactions of one node wait for their keys.
pub(crate) type BatchQueue = KeyQueue<BatchMember, BatchResult>;

type BatchResult = Result<TxnProgress, Reply>;

/// One client's transaction.
pub(crate) struct BatchMember {
    steps: Arc<[TxnStep]>,
    permissions: Arc<Permissions>,
    persistence: Persistence,
}

const NO_RESULT: &str = "UNKNOWN the command may have been applied: it ran in a batch with others, and the batch returned no result";

impl KeyspaceClient<'_> {
    /// Waits until no other transaction of this node uses the keys of `steps`, and runs them together with
    /// the others that have waited.
    pub(super) async fn transact_in_turn(
        &self,
        steps: &Arc<[TxnStep]>,
        persistence: Persistence,
        frontend: &RedisFrontend,
    ) -> BatchResult {
        let member = BatchMember {
            steps: Arc::clone(steps),
            permissions: Arc::clone(&self.permissions),
            persistence,
        };
        let queue = &frontend.batch_queue;
        let (mut turn, own, has_waited) =
            match queue.enter(self.queue_keys(steps, frontend), member) {
                Entered::Turn(turn, own) => (turn, own, false),
                Entered::Waiting(id, mut receiver) => {
                    let queued = std::time::Instant::now();
                    let waited = timeout(self.time_left(), &mut receiver).await;
                    RequestSource::record_wait(Phase::LockWait, queued, None);
                    let wakeup = match waited {
                        Ok(wakeup) => wakeup,
                        Err(_elapsed) if queue.leave(id) => return Err(contended_error()),
                        Err(_elapsed) => receiver.await,
                    };
                    match wakeup.map_err(|_closed| Reply::error(NO_RESULT))? {
                        Wakeup::Turn(turn, own) => (turn, own, true),
                        Wakeup::Finished(result) => return result,
                    }
                }
            };

        if has_waited && self.has_tentative_reads() {
            // A commit on several shards holds its locks for another round trip after it has replied. Reading
            // waits for that, and meanwhile the clients of that commit can join this batch.
            let (steps, unwatched) = (Arc::clone(steps), WatchedKeys::default());
            let reads = self.transact(steps, &unwatched, Persistence::WithoutCommit, frontend);
            // An error that persists is returned by the batch.
            drop(reads.await);
        }

        let followers = turn.take_followers(REDIS_BATCH_FOLLOWERS_MAX, |other| {
            other.permissions.grants() == self.permissions.grants()
        });
        let others = followers.iter().map(|waiter| &waiter.transaction);
        let members: Vec<&BatchMember> = std::iter::once(&own).chain(others).collect();
        let mut results = self.run_members(&members, frontend).await.into_iter();

        let mut result = results
            .next()
            .unwrap_or_else(|| Err(Reply::error(NO_RESULT)));
        for (waiter, result) in followers.into_iter().zip(results) {
            waiter.finish(result);
        }
        if let Ok(TxnProgress::Done(outcome)) = &mut result {
            outcome.was_contended |= has_waited;
        }
        result
    }

    /// Returns the keys to queue for. All scripts that conflict on keys which they do not declare queue for
    /// the empty key, which no command can use.
    fn queue_keys(&self, steps: &[TxnStep], frontend: &RedisFrontend) -> BTreeSet<QueueKey> {
        let keyspace: Arc<str> = self.keyspace.into();
        let undeclared = frontend
            .hot_keys
            .has(MarkKind::Script, self.keyspace, steps);
        let keys = steps.iter().flat_map(TxnStep::keys).cloned();
        let keys = keys.chain(undeclared.then(Bytes::new));
        keys.map(|key| (Arc::clone(&keyspace), key)).collect()
    }

    /// Returns the result of each member. If the batch fails with an error that one member may have caused,
    /// such as an exceeded limit, its halves run separately.
    async fn run_members(
        &self,
        members: &[&BatchMember],
        frontend: &RedisFrontend,
    ) -> Vec<BatchResult> {
        let (mut results, mut batches) = (Vec::new(), vec![members]);
        while let Some(batch) = batches.pop() {
            let steps = match batch {
                [only] => Arc::clone(&only.steps),
                _ => batch
                    .iter()
                    .flat_map(|member| member.steps.iter().cloned())
                    .collect(),
            };
            let persistence = batch.iter().map(|member| member.persistence).max();
            let persistence = persistence.unwrap_or(Persistence::UntilDeadline);
            let (backend, unwatched) = (self.with_new_deadline(), WatchedKeys::default());

            match backend
                .transact(steps, &unwatched, persistence, frontend)
                .await
            {
                Ok(TxnProgress::Done(mut outcome)) => {
                    for member in batch.iter().take(batch.len() - 1) {
                        let rest = outcome.split_off(member.steps.len());
                        results.push(Ok(TxnProgress::Done(std::mem::replace(&mut outcome, rest))));
                    }
                    results.push(Ok(TxnProgress::Done(outcome)));
                }
                Ok(TxnProgress::Conflicted | TxnProgress::Stopped) => {
                    results.extend(batch.iter().map(|_| Ok(TxnProgress::Conflicted)));
                }
                Err(error) if batch.len() > 1 && errors::is_rejection(&error) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    batches.extend([second, first]);
                }
                Err(error) => results.extend(batch.iter().map(|_| Err(error.clone()))),
            }
        }
        results
    }
}
