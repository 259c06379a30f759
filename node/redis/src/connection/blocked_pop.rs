//! The state of the commands that wait for an element, such as `BRPOP`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::commands::BlockingPop;
use crate::transactions::steps::TxnStep;

/// The right to wait for changes on behalf of a queue of clients. Tokio's mutex grants it in the order of arrival.
type QueueLock = tokio::sync::Mutex<()>;

/// The database and the keys for which the clients of a queue wait.
type QueueId = (usize, BTreeSet<Bytes>);

/// The queues of this node's blocked clients.
#[derive(Debug, Default)]
pub(crate) struct PopQueues(Mutex<BTreeMap<QueueId, Weak<QueueLock>>>);

impl PopQueues {
    pub(super) fn join(&self, database: usize, keys: &[Bytes]) -> Arc<QueueLock> {
        let mut queues = self.0.lock();
        // Copy the keys, so that they do not keep a connection's read buffer alive.
        let id = (
            database,
            keys.iter().map(|key| Bytes::copy_from_slice(key)).collect(),
        );
        queues.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let lock = Arc::default();
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(id, Arc::downgrade(&lock));
            lock
        })
    }
}

/// A command that has not found an element yet.
pub(super) struct BlockedPop {
    pub(super) name: &'static str,
    pub(super) command: BlockingPop,
    /// The same command as a step of a transaction, in which it does not block.
    pub(super) step: TxnStep,
    pub(super) deadline: Option<Instant>,
    /// Set while this client is the first of its queue.
    pub(super) turn: Option<OwnedMutexGuard<()>>,
    /// Whether the next attempt may start from what a replica in this zone has.
    pub(super) trusts_replica: bool,
    /// Whether another client has taken the element that the last attempt saw. There may be more.
    pub(super) has_lost_race: bool,
}

impl BlockedPop {
    pub(super) fn new(name: &'static str, command: BlockingPop, step: TxnStep) -> Self {
        let deadline = command
            .timeout
            .and_then(|timeout| Instant::now().checked_add(timeout));
        Self {
            name,
            command,
            step,
            deadline,
            turn: None,
            trusts_replica: true,
            has_lost_race: false,
        }
    }
}
