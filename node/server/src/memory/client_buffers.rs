//! One budget for the data that the node buffers for its clients: watch events, responses that are not sent
//! yet, partly received requests, and the input and replies of Redis connections.
//!
//! | Use of the budget | Effect |
//! |---|---|
//! | half | Watches and scans wait before they read. Clients that have stalled are disconnected, the largest first. |
//! | all | Large gRPC requests and reads of large values fail with `OVERLOADED`, `Operate` streams with a backlog end, and large Redis commands are not read further. |
//!
//! Data that already exists is always counted, so the budget can be exceeded by the reads in progress.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::limits::CLIENT_STALL_TIME_MAX;

/// The number of checks for stalled clients in `CLIENT_STALL_TIME_MAX`.
const STALL_CHECKS: u32 = 5;

/// The buffers of all clients of this node.
#[derive(Debug, Default)]
pub struct ClientBuffers {
    limit: usize,
    used: AtomicUsize,
    /// Notified when the use falls below half or all of the limit.
    relieved: Notify,
    /// Serves reservations in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    accounts: Mutex<BTreeMap<u64, Weak<BufferAccount>>>,
    next_id: AtomicU64,
    evictions: AtomicU64,
}

/// The buffers of one gRPC call, or of one direction of a Redis connection.
#[derive(Debug)]
pub struct BufferAccount {
    buffers: Arc<ClientBuffers>,
    id: u64,
    held: AtomicUsize,
    /// The number of checks under pressure since the client last took data.
    stalled_checks: AtomicU32,
    eviction: CancellationToken,
}

/// Bytes that count toward an account until this value is dropped.
#[derive(Debug)]
pub struct BufferCharge {
    account: Arc<BufferAccount>,
    bytes: usize,
}

/// Space for data that is being read. No client can stall it.
#[derive(Debug)]
pub(crate) struct ReadReservation<'a> {
    buffers: &'a ClientBuffers,
    bytes: usize,
}

impl ClientBuffers {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            ..Self::default()
        })
    }

    /// Opens an account. Cancelling `eviction` must close the client's connection, or end its proxied call.
    pub fn open_account(self: &Arc<Self>, eviction: CancellationToken) -> Arc<BufferAccount> {
        let account = Arc::new(BufferAccount {
            buffers: Arc::clone(self),
            id: self.next_id.fetch_add(1, Relaxed),
            held: AtomicUsize::new(0),
            stalled_checks: AtomicU32::new(0),
            eviction,
        });
        self.accounts().insert(account.id, Arc::downgrade(&account));
        account
    }

    /// Returns the size of the budget.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the bytes that all accounts hold together.
    pub fn used_bytes(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn evictions(&self) -> u64 {
        self.evictions.load(Relaxed)
    }

    /// Returns whether the budget is exhausted.
    pub fn is_full(&self) -> bool {
        self.used_bytes() >= self.limit
    }

    /// Waits until some of the budget is free.
    pub async fn wait_until_not_full(&self) {
        self.wait_until_below(self.limit).await;
    }

    /// Waits until less than half of the budget is in use, and reserves `bytes`.
    pub(crate) async fn reserve(&self, bytes: usize) -> ReadReservation<'_> {
        let _turn = self.turn.lock().await;
        self.wait_until_below(self.limit / 2).await;
        self.used.fetch_add(bytes, Relaxed);
        ReadReservation {
            buffers: self,
            bytes,
        }
    }

    async fn wait_until_below(&self, bytes: usize) {
        loop {
            let relieved = self.relieved.notified();
            if self.used_bytes() < bytes {
                return;
            }
            relieved.await;
        }
    }

    fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Relaxed);
        let has_crossed = |mark| before >= mark && before - bytes < mark;
        if has_crossed(self.limit / 2) || has_crossed(self.limit) {
            self.relieved.notify_waiters();
        }
    }

    /// Disconnects stalled clients whenever half of the budget is in use. Never returns.
    pub async fn run_evictions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CLIENT_STALL_TIME_MAX / STALL_CHECKS).await;
            if self.used_bytes() >= self.limit / 2 {
                self.evict_stalled();
            }
        }
    }

    fn evict_stalled(&self) {
        let mut stalled: Vec<_> = self.accounts().values().filter_map(Weak::upgrade).collect();
        stalled.retain(|account| {
            account.held.load(Relaxed) > 0
                && account.stalled_checks.fetch_add(1, Relaxed) >= STALL_CHECKS
        });
        stalled.sort_by_cached_key(|account| account.held.load(Relaxed));

        // Freeing only the excess would make the others wait again at once.
        let (mut remaining, mut connections) = (self.used_bytes(), 0);
        while remaining > self.limit / 8
            && let Some(account) = stalled.pop()
        {
            remaining = remaining.saturating_sub(account.held.load(Relaxed));
            connections += u64::from(!account.eviction.is_cancelled());
            account.eviction.cancel();
        }

        if connections > 0 {
            self.evictions.fetch_add(connections, Relaxed);
            tracing::warn!(
                connections,
                "closed the connections of stalled clients to free their buffers"
            );
        }
    }

    fn accounts(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<BufferAccount>>> {
        self.accounts.lock()
    }
}

impl BufferAccount {
    pub(crate) fn buffers(&self) -> &ClientBuffers {
        &self.buffers
    }

    /// Returns whether the budget is exhausted, and this account holds more than `bytes` of it.
    pub(crate) fn is_overdrawn(&self, bytes: usize) -> bool {
        self.held.load(Relaxed) > bytes && self.buffers.is_full()
    }

    /// Counts `bytes` toward this account until the returned charge is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> BufferCharge {
        let mut charge = BufferCharge {
            account: Arc::clone(self),
            bytes: 0,
        };
        charge.add(bytes);
        charge
    }
}

impl Drop for BufferAccount {
    fn drop(&mut self) {
        self.buffers.accounts().remove(&self.id);
    }
}

impl BufferCharge {
    /// Returns the budget that the charge counts toward.
    pub fn buffers(&self) -> &ClientBuffers {
        &self.account.buffers
    }

    /// Increases the charge, even beyond the budget.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.account.held.fetch_add(bytes, Relaxed);
        self.account.buffers.used.fetch_add(bytes, Relaxed);
    }

    /// Reduces the charge to `bytes`. A reduction shows that the client has not stalled.
    pub fn shrink_to(&mut self, bytes: usize) {
        let released = self.bytes.saturating_sub(bytes);
        if released > 0 {
            self.bytes = bytes;
            self.account.held.fetch_sub(released, Relaxed);
            self.account.stalled_checks.store(0, Relaxed);
            self.account.buffers.release(released);
        }
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for ReadReservation<'_> {
    fn drop(&mut self) {
        self.buffers.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn largest_stalled_client_is_evicted_and_one_that_reads_is_not() {
        let buffers = ClientBuffers::new(1000);
        let mut charges =
            [400, 50, 60].map(|bytes| buffers.open_account(CancellationToken::new()).charge(bytes));

        for _ in 0..=STALL_CHECKS {
            assert_eq!(buffers.evictions(), 0);
            charges[2].shrink_to(charges[2].bytes - 1);
            buffers.evict_stalled();
        }

        assert_eq!(
            charges.map(|charge| charge.account.eviction.is_cancelled()),
            [true, false, false]
        );
        assert_eq!((buffers.used_bytes(), buffers.accounts().len()), (0, 0));
    }

    #[test]
    fn reservation_waits_while_half_of_the_budget_is_in_use() {
        let buffers = ClientBuffers::new(1000);
        let first = buffers.reserve(500).now_or_never().unwrap();
        let mut second = Box::pin(buffers.reserve(5000));
        assert!((&mut second).now_or_never().is_none() && !buffers.is_full());

        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
