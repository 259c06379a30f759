//! The registry of a client's caches, used to evict the keys that the client itself writes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;

use super::store::CacheStore;

/// The entries of one cache, with its keyspace and key prefix.
pub(crate) struct CacheState {
    keyspace: String,
    pub(crate) prefix: Bytes,
    store: Mutex<CacheStore>,
}

impl CacheState {
    pub(crate) fn lock_store(&self) -> MutexGuard<'_, CacheStore> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Weak references to all caches of one client.
#[derive(Default)]
pub(crate) struct CacheRegistry(RwLock<Vec<Weak<CacheState>>>);

impl CacheRegistry {
    pub(crate) fn register(
        &self,
        keyspace: &str,
        prefix: Bytes,
        store: CacheStore,
    ) -> Arc<CacheState> {
        let state = Arc::new(CacheState {
            keyspace: keyspace.to_owned(),
            prefix,
            store: Mutex::new(store),
        });
        let mut caches = self.0.write().unwrap_or_else(PoisonError::into_inner);
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(Arc::downgrade(&state));
        state
    }

    /// Returns the keys that an operation may write, or an empty list if the client has no caches.
    pub(crate) fn written_keys(&self, operation: &Operation) -> Vec<Bytes> {
        if self
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .is_empty()
        {
            return Vec::new();
        }
        operation.written_keys().cloned().collect()
    }

    pub(crate) fn evict(&self, keyspace: &str, keys: &[Bytes]) {
        if keys.is_empty() {
            return;
        }
        let caches = self.0.read().unwrap_or_else(PoisonError::into_inner);
        for state in caches.iter().filter_map(Weak::upgrade) {
            if state.keyspace == keyspace {
                state.lock_store().evict(keys);
            }
        }
    }
}
