//! A count of the bytes that are in use for one purpose, which users increase with reservations.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The sum of all live [`Reservation`]s.
#[derive(Debug, Default)]
pub(crate) struct BytePool(Arc<AtomicUsize>);

/// Bytes that count toward a [`BytePool`] until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl BytePool {
    /// Reserves `bytes`, unless `limit` bytes or more are in use. One reservation of any size may
    /// therefore exceed the limit, so that no request is too large to ever be served.
    pub(crate) fn try_reserve(&self, bytes: usize, limit: usize) -> Option<Reservation> {
        let add = |used: usize| (used < limit).then(|| used.saturating_add(bytes));
        let added = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.ok().map(|_| Reservation {
            used: Arc::clone(&self.0),
            bytes,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_pool_rejects_reservations_until_one_is_dropped() {
        let pool = BytePool::default();
        let (_small, large) = (pool.try_reserve(1, 10), pool.try_reserve(50, 10));
        assert!(large.is_some() && pool.try_reserve(1, 10).is_none());
        drop(large);
        assert!(pool.try_reserve(1, 10).is_some());
    }
}
