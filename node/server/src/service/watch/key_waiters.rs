//! Wakes the tasks that wait for single keys to change, such as those of blocked Redis clients.
//!
//! One task per shard finds the changed keys, however many waiters there are. It follows a replica in this
//! zone. That replica may be cut off, so the task also asks the leader once per second.
//!
//! Invariant: a waiter that reads its keys after it has registered is woken for every later change. It may
//! also be woken without one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::cache_invalidation::{ChangePosition, InvalidationQuery};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::ChangesRequest;
use meridian_core::ids::GroupId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::change_source::changes_call;
use crate::access::Authorized;
use crate::core_client::{CoreCall, CoreClient};
use crate::limits::{
    KEY_WAIT_LEADER_INTERVAL, KEY_WAIT_PAUSE_MAX, KEY_WAIT_PAUSE_MIN, WATCH_REMOTE_TIMEOUT,
};
use crate::usage::RequestKind;

/// The origin of a wake-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeSeen {
    /// The replica in this zone has the change.
    Locally,
    /// That replica may lack it, or changes can no longer be followed. The waiter must do a linearizable
    /// read, and register again.
    Elsewhere,
}

/// The handle of one waiter. Dropping it ends the registration.
#[derive(Debug, Default)]
pub struct KeyWaiter {
    notify: Notify,
    is_seen_elsewhere: AtomicBool,
}

impl KeyWaiter {
    pub async fn changed(&self) -> ChangeSeen {
        self.notify.notified().await;
        if self.is_seen_elsewhere.swap(false, Ordering::AcqRel) {
            ChangeSeen::Elsewhere
        } else {
            ChangeSeen::Locally
        }
    }

    fn wake(&self, seen: ChangeSeen) {
        self.is_seen_elsewhere
            .fetch_or(seen == ChangeSeen::Elsewhere, Ordering::AcqRel);
        self.notify.notify_one();
    }
}

type WaitersByKey = BTreeMap<Bytes, Vec<Weak<KeyWaiter>>>;

/// The waiters of this node. A group has an entry exactly while its task runs.
#[derive(Debug, Default)]
pub struct KeyWaiters(Mutex<BTreeMap<GroupId, WaitersByKey>>);

impl KeyWaiters {
    /// Registers a waiter for `keys`. Returns `None` if this zone does not store the keyspace.
    pub fn register(
        self: &Arc<Self>,
        calls: &Arc<CoreClient>,
        keyspace: &str,
        keys: &[Bytes],
    ) -> Option<Arc<KeyWaiter>> {
        let (catalog, waiter) = (calls.cluster.catalog(), Arc::default());
        let found = catalog.keyspace_named(keyspace)?;

        let mut groups = self.lock();
        for key in keys {
            let record = catalog.serving_group(
                found.id,
                catalog.sharding(found).shard_of(key),
                calls.cluster.local.zone,
            );
            let group = record?.id;
            let by_key = groups.entry(group).or_insert_with(|| {
                let follower = ShardFollower {
                    waiters: Arc::clone(self),
                    calls: Arc::clone(calls),
                    keyspace: keyspace.to_owned(),
                    group,
                };
                tokio::spawn(follower.run());
                WaitersByKey::new()
            });

            // The copy does not keep a connection's read buffer alive.
            let waiters = by_key.entry(Bytes::copy_from_slice(key)).or_default();
            waiters.retain(|other| other.strong_count() > 0);
            waiters.push(Arc::downgrade(&waiter));
        }
        Some(waiter)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, WaitersByKey>> {
        self.0.lock()
    }
}

/// Wakes the waiters for `keys`, or all if that is `None`. Returns whether there were any.
fn wake(by_key: &WaitersByKey, keys: Option<&[Bytes]>, seen: ChangeSeen) -> bool {
    let selected: Vec<_> = match keys {
        Some(keys) => keys.iter().filter_map(|key| by_key.get(key)).collect(),
        None => by_key.values().collect(),
    };
    let waiters = selected.into_iter().flatten().filter_map(Weak::upgrade);
    waiters.map(|waiter| waiter.wake(seen)).count() > 0
}

/// The task that follows the changes of one shard.
struct ShardFollower {
    waiters: Arc<KeyWaiters>,
    calls: Arc<CoreClient>,
    keyspace: String,
    group: GroupId,
}

impl ShardFollower {
    async fn run(self) {
        tokio::select! {
            () = self.follow_replica() => {}
            () = self.follow_leader() => {}
            () = self.wait_until_unneeded() => {}
        }
    }

    async fn follow_replica(&self) {
        let (mut position, mut pause) = (None, KEY_WAIT_PAUSE_MIN);
        loop {
            // A shard that is busy with other keys is asked less often.
            pause = match self.wake_changed(&mut position, ChangeSeen::Locally).await {
                Some(true) => KEY_WAIT_PAUSE_MIN,
                Some(false) => (2 * pause).min(KEY_WAIT_PAUSE_MAX),
                None => KEY_WAIT_LEADER_INTERVAL,
            };
            tokio::join!(self.wait_for_change(position), sleep(pause));
        }
    }

    async fn follow_leader(&self) {
        let mut position = None;
        loop {
            sleep(KEY_WAIT_LEADER_INTERVAL).await;
            self.wake_changed(&mut position, ChangeSeen::Elsewhere)
                .await;
        }
    }

    /// Returns once the replica has a change after `position`, or the wait has failed.
    async fn wait_for_change(&self, position: Option<ChangePosition>) {
        while let Some(request) = position.map(ChangesRequest::NextPosition) {
            let call = changes_call(self.group, request, Authorized::internal());
            let result = self
                .calls
                .call(call.with_forwarding(true), WATCH_REMOTE_TIMEOUT);
            if !matches!(result.await, Err(Error::Stale { .. })) {
                return;
            }
        }
    }

    /// Wakes the waiters for the keys that have changed after `position`, and advances it. Returns whether
    /// there were any. If the read fails, returns `None` and wakes all, whose own reads then report the error.
    async fn wake_changed(
        &self,
        position: &mut Option<ChangePosition>,
        seen: ChangeSeen,
    ) -> Option<bool> {
        let call = self.changed_keys_call(*position, seen);
        let changed = match self.calls.call(call, WATCH_REMOTE_TIMEOUT).await {
            Ok(Response::Read(ReadResult::Invalidation(changed))) => Some(changed),
            Ok(_) | Err(_) => None,
        };

        let groups = self.waiters.lock();
        let by_key = groups.get(&self.group)?;
        let Some(changed) = changed else {
            wake(by_key, None, ChangeSeen::Elsewhere);
            return None;
        };
        *position = Some(changed.through);
        Some(wake(by_key, changed.keys.as_deref(), seen))
    }

    fn changed_keys_call(&self, after: Option<ChangePosition>, seen: ChangeSeen) -> CoreCall {
        let GroupId {
            keyspace, shard, ..
        } = self.group;
        let read = Read {
            keyspace,
            level: match seen {
                ChangeSeen::Locally => ReadLevel::Eventual,
                ChangeSeen::Elsewhere => ReadLevel::Linearizable,
            },
            query: Query::Invalidation(InvalidationQuery {
                shard,
                prefix: Bytes::new(),
                after,
            }),
            session: None,
        };

        // No key leaves this task. Each waiter reads with its own permissions.
        CoreCall {
            kind: RequestKind::Invalidation,
            keyspace,
            shard,
            request: read.into(),
            authorized: Authorized::internal(),
        }
    }

    /// Returns once there is no waiter, or an alter has replaced the group, and removes the group's entry.
    async fn wait_until_unneeded(&self) {
        loop {
            sleep(KEY_WAIT_LEADER_INTERVAL).await;
            let is_current = self.is_current();

            let mut groups = self.waiters.lock();
            let by_key = groups.entry(self.group).or_default();
            by_key.retain(|_, waiters| waiters.iter().any(|one| one.strong_count() > 0));
            if by_key.is_empty() || !is_current {
                wake(by_key, None, ChangeSeen::Elsewhere);
                groups.remove(&self.group);
                return;
            }
        }
    }

    fn is_current(&self) -> bool {
        let (cluster, catalog) = (&self.calls.cluster, self.calls.cluster.catalog());
        let keyspace = catalog.keyspace_named(&self.keyspace);
        let serving = keyspace.and_then(|keyspace| {
            catalog.serving_group(keyspace.id, self.group.shard, cluster.local.zone)
        });
        serving.is_some_and(|record| record.id == self.group)
    }
}
