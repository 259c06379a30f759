//! Batches concurrent scripts on the same keys, for example when many users log in at the same
//! time.
//!
//! While one script runs, the others queue up, and they then run together as one transaction. A
//! script on a hot key therefore waits for at most two commits. The request that runs a batch is
//! called its leader.
//!
//! Invariants:
//! * A request that has joined a batch receives the outcome of that batch. It never times out with
//!   an error that reports no effect.
//! * A leader always passes leadership to the next waiter, whether it succeeds, fails or is
//!   cancelled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::execute::{TxnOutcome, contended_error};
use super::read_set::WatchedKeys;
use super::steps::TxnStep;
use crate::access::Permissions;
use crate::limits::REDIS_SCRIPT_BATCH_MAX;
use crate::redis::RedisFrontend;
use crate::redis::backend::KeyspaceClient;
use crate::redis::protocol::reply::Reply;

/// Identifies a queue of scripts: the keyspace, and the keys that the scripts declare.
type ScriptQueueId = (String, BTreeSet<Bytes>);

type BatchedOutcome = Result<TxnOutcome, Reply>;

/// The message that wakes a script request which is queued behind another script on the same keys.
enum BatchWakeup {
    /// The woken request must now run the next batch of queued scripts, as its leader.
    Lead(BatchLeaderGuard),
    /// Another request has run the woken request's scripts as part of a batch, with this outcome.
    Finished(BatchedOutcome),
}

struct QueuedScriptRequest {
    id: u64,
    steps: Vec<TxnStep>,
    permissions: Arc<Permissions>,
    wakeup: oneshot::Sender<BatchWakeup>,
}

#[derive(Default)]
struct ScriptQueues {
    last_id: u64,
    /// The script requests that wait for each set of keys. A queue exists only while some request
    /// (its leader) is running scripts on those keys.
    by_key: BTreeMap<ScriptQueueId, VecDeque<QueuedScriptRequest>>,
}

/// The queues of the scripts that wait to be batched on this node.
#[derive(Default)]
pub(in crate::redis) struct ScriptBatcher(Mutex<ScriptQueues>);

impl ScriptBatcher {
    fn lock(&self) -> MutexGuard<'_, ScriptQueues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the caller the leader, which runs the next batch of scripts on its keys, if no other
    /// request is. Otherwise queues the caller, and returns its waiter id and the receiver for its
    /// wakeup.
    fn enter(
        self: &Arc<Self>,
        place: &ScriptQueueId,
        steps: &[TxnStep],
        permissions: &Arc<Permissions>,
    ) -> Result<BatchLeaderGuard, (u64, oneshot::Receiver<BatchWakeup>)> {
        let mut queues = self.lock();
        queues.last_id += 1;
        let id = queues.last_id;
        let Some(queue) = queues.by_key.get_mut(place) else {
            queues.by_key.insert(place.clone(), VecDeque::new());
            return Ok(BatchLeaderGuard::new(self, place));
        };
        let (sender, receiver) = oneshot::channel();
        queue.push_back(QueuedScriptRequest {
            id,
            steps: steps.to_vec(),
            permissions: Arc::clone(permissions),
            wakeup: sender,
        });
        Err((id, receiver))
    }

    /// Removes a waiter from its queue. Returns `false` if it is too late, because the waiter has
    /// already been dequeued.
    fn leave(&self, queue_key: &ScriptQueueId, id: u64) -> bool {
        let mut queues = self.lock();
        let queue = queues.by_key.get_mut(queue_key);
        queue.is_some_and(|queue| {
            let before = queue.len();
            queue.retain(|waiter| waiter.id != id);
            queue.len() < before
        })
    }
}

/// The exclusive right to run the next batch of scripts on one set of keys. Dropping the guard
/// passes this right to the next queued request.
struct BatchLeaderGuard {
    batcher: Arc<ScriptBatcher>,
    queue_key: ScriptQueueId,
    is_disarmed: bool,
}

impl BatchLeaderGuard {
    fn new(batcher: &Arc<ScriptBatcher>, queue_key: &ScriptQueueId) -> Self {
        Self {
            batcher: Arc::clone(batcher),
            queue_key: queue_key.clone(),
            is_disarmed: false,
        }
    }

    /// Dequeues the requests that will run in one batch with the holder of this guard: a bounded
    /// number of those that have the same `permissions` as the holder.
    fn take_followers(&self, permissions: &Permissions) -> Vec<QueuedScriptRequest> {
        let mut queues = self.batcher.lock();
        let Some(queue) = queues.by_key.get_mut(&self.queue_key) else {
            return Vec::new();
        };
        let mut followers = Vec::new();
        for waiter in std::mem::take(queue) {
            if followers.len() < REDIS_SCRIPT_BATCH_MAX
                && waiter.permissions.grants() == permissions.grants()
            {
                followers.push(waiter);
            } else {
                queue.push_back(waiter);
            }
        }
        followers
    }
}

impl Drop for BatchLeaderGuard {
    fn drop(&mut self) {
        if self.is_disarmed {
            return;
        }
        let mut queues = self.batcher.lock();
        while let Some(next) = queues
            .by_key
            .get_mut(&self.queue_key)
            .and_then(VecDeque::pop_front)
        {
            let leader = Self::new(&self.batcher, &self.queue_key);
            match next.wakeup.send(BatchWakeup::Lead(leader)) {
                Ok(()) => return,
                // This waiter has been dropped, so try the next one.
                Err(BatchWakeup::Lead(mut leader)) => leader.is_disarmed = true,
                Err(BatchWakeup::Finished(_)) => {}
            }
        }
        queues.by_key.remove(&self.queue_key);
    }
}

impl KeyspaceClient<'_> {
    /// Runs a transaction that contains scripts, in a batch with concurrent transactions on the
    /// same keys if possible.
    pub(super) async fn transact_batched(
        &self,
        steps: Vec<TxnStep>,
        frontend: &RedisFrontend,
    ) -> BatchedOutcome {
        let keys: BTreeSet<Bytes> = steps.iter().flat_map(TxnStep::keys).cloned().collect();
        if keys.is_empty() || steps.iter().all(TxnStep::is_read_only) {
            return self.transact(steps, &WatchedKeys::new(), frontend).await;
        }
        let queue_key = (self.keyspace.to_owned(), keys);
        let leader = match frontend
            .script_batcher
            .enter(&queue_key, &steps, &self.permissions)
        {
            Ok(leader) => leader,
            Err((id, mut receiver)) => {
                let wakeup = match timeout(self.time_left(), &mut receiver).await {
                    Ok(wakeup) => wakeup,
                    Err(_elapsed) if frontend.script_batcher.leave(&queue_key, id) => {
                        return Err(contended_error());
                    }
                    Err(_elapsed) => receiver.await,
                };
                match wakeup {
                    Ok(BatchWakeup::Lead(leader)) => leader,
                    Ok(BatchWakeup::Finished(outcome)) => return outcome,
                    Err(_closed) => {
                        let message = "UNKNOWN the script may have been applied: it ran in a batch with other scripts, and the batch returned \
                             no result";
                        return Err(Reply::error(message));
                    }
                }
            }
        };
        let followers = leader.take_followers(&self.permissions);
        self.with_new_deadline()
            .run_batch(steps, followers, frontend)
            .await
    }

    /// Runs this request's commands and those of `followers`, the requests that were queued for the
    /// same keys, as one transaction. Sends each follower its replies.
    async fn run_batch(
        &self,
        own: Vec<TxnStep>,
        followers: Vec<QueuedScriptRequest>,
        frontend: &RedisFrontend,
    ) -> BatchedOutcome {
        if followers.is_empty() {
            return self.transact(own, &WatchedKeys::new(), frontend).await;
        }
        let others = followers
            .iter()
            .flat_map(|waiter| waiter.steps.iter().cloned());
        let all = own.iter().cloned().chain(others).collect();
        let (replies, has_written) = match self.transact(all, &WatchedKeys::new(), frontend).await {
            Ok(done) => done,
            Err(Reply::Error(message)) if message.starts_with("ERR ") => {
                return self.run_separately(own, followers, frontend).await;
            }
            Err(error) => {
                for waiter in followers {
                    waiter.finish(Err(error.clone()));
                }
                return Err(error);
            }
        };
        let mut replies = replies.unwrap_or_default().into_iter();
        let mut take = |count| (Some(replies.by_ref().take(count).collect()), has_written);
        let done = take(own.len());
        for waiter in followers {
            let done = take(waiter.steps.len());
            waiter.finish(Ok(done));
        }
        Ok(done)
    }

    /// Runs each request of a failed script batch as a separate transaction, so that an error
    /// caused by one request does not affect the others.
    async fn run_separately(
        &self,
        own: Vec<TxnStep>,
        followers: Vec<QueuedScriptRequest>,
        frontend: &RedisFrontend,
    ) -> BatchedOutcome {
        let run_one = |steps| async {
            let backend = self.with_new_deadline();
            backend.transact(steps, &WatchedKeys::new(), frontend).await
        };
        let others = followers.into_iter().map(|waiter| async {
            let outcome = run_one(waiter.steps.clone()).await;
            waiter.finish(outcome);
        });
        let (outcome, _) = tokio::join!(run_one(own), join_all(others));
        outcome
    }
}

impl QueuedScriptRequest {
    fn finish(self, outcome: BatchedOutcome) {
        // The send fails only if the waiter has been dropped and no longer needs the outcome.
        let _is_dropped = self.wakeup.send(BatchWakeup::Finished(outcome)).is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_queue_key() -> ScriptQueueId {
        ("ks".to_owned(), BTreeSet::from([Bytes::from_static(b"a")]))
    }

    fn enter(
        batcher: &Arc<ScriptBatcher>,
    ) -> Result<BatchLeaderGuard, (u64, oneshot::Receiver<BatchWakeup>)> {
        let permissions = Arc::new(Permissions::all().clone());
        batcher.enter(
            &test_queue_key(),
            &[TxnStep::Precomputed(Reply::OK)],
            &permissions,
        )
    }

    #[tokio::test]
    async fn first_script_runs_alone_and_waiters_form_one_batch() {
        let batcher = Arc::new(ScriptBatcher::default());
        let first = enter(&batcher).ok().unwrap();
        let waiters: Vec<_> = (0..3).map(|_| enter(&batcher).err().unwrap()).collect();
        assert!(batcher.leave(&test_queue_key(), waiters[1].0));
        drop(first);
        let mut waiters = waiters.into_iter();
        let Ok(BatchWakeup::Lead(leader)) = waiters.next().unwrap().1.await else {
            panic!("no turn")
        };
        let followers = leader.take_followers(Permissions::all());
        assert_eq!(followers.len(), 1);
        let last = waiters.next_back().unwrap();
        assert!(
            !batcher.leave(&test_queue_key(), last.0),
            "it goes with the one in front"
        );
        drop((leader, followers));
        assert!(enter(&batcher).is_ok(), "nobody is there any more");
    }

    #[tokio::test]
    async fn leadership_skips_a_dropped_waiter() {
        let batcher = Arc::new(ScriptBatcher::default());
        let first = enter(&batcher).ok().unwrap();
        drop(enter(&batcher).err().unwrap());
        let last = enter(&batcher).err().unwrap();
        drop(first);
        assert!(matches!(last.1.await, Ok(BatchWakeup::Lead(_))));
        assert!(enter(&batcher).is_ok());
    }
}
