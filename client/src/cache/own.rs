//! The registry of a client's caches, used to evict the keys that the client itself writes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::action::Action;
use wire::operation::Operation;

use super::held::Held;

/// The entries of one cache, with its keyspace and key prefix.
pub(super) struct Memory {
    keyspace: String,
    pub(super) prefix: Bytes,
    held: Mutex<Held>,
}

impl Memory {
    pub(super) fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Weak references to all caches of one client.
#[derive(Default)]
pub(crate) struct Caches(RwLock<Vec<Weak<Memory>>>);

impl Caches {
    pub(super) fn add(&self, keyspace: &str, prefix: Bytes, held: Held) -> Arc<Memory> {
        let memory = Arc::new(Memory {
            keyspace: keyspace.to_owned(),
            prefix,
            held: Mutex::new(held),
        });
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        all.retain(|one| one.strong_count() > 0);
        all.push(Arc::downgrade(&memory));
        memory
    }

    /// Returns the keys that an operation may write, or an empty list if the client has no caches.
    pub(crate) fn written_by(&self, operation: &Operation) -> Vec<Bytes> {
        if self
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .is_empty()
        {
            return Vec::new();
        }
        match operation {
            Operation::Put(wire::Put { key, .. })
            | Operation::Delete(wire::Delete { key, .. })
            | Operation::Add(wire::Add { key, .. })
            | Operation::Expire(wire::Expire { key, .. })
            | Operation::ChangeFields(wire::ChangeFields { key, .. }) => vec![key.clone()],
            Operation::Transact(transact) => {
                let actions = transact.then.iter().chain(&transact.otherwise);
                actions.filter_map(key_written).cloned().collect()
            }
            Operation::Get(_) | Operation::Scan(_) | Operation::Validate(_) => Vec::new(),
        }
    }

    pub(crate) fn forget(&self, keyspace: &str, keys: &[Bytes]) {
        if keys.is_empty() {
            return;
        }
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        for memory in all.iter().filter_map(Weak::upgrade) {
            if memory.keyspace == keyspace {
                memory.held().forget(keys);
            }
        }
    }
}

fn key_written(action: &wire::Action) -> Option<&Bytes> {
    match action.action.as_ref()? {
        Action::Put(wire::Put { key, .. })
        | Action::Delete(wire::Delete { key, .. })
        | Action::Add(wire::Add { key, .. })
        | Action::Expire(wire::Expire { key, .. })
        | Action::ChangeFields(wire::ChangeFields { key, .. }) => Some(key),
        Action::Get(_) => None,
    }
}
