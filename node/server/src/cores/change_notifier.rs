//! Wakes watchers when their keys change.
//!
//! After each turn is written to the store, the core thread reports the shards that changed. The
//! woken watchers then read the changes from the store. Without any watchers, a turn costs one
//! memory fence and one atomic load.
//!
//! A watcher must also pass the changes to other keys, or its cursor would fall out of the history. It does so in bulk.
//!
//! Invariant: a watcher that registers before it reads the store misses no change. Either the read
//! returns the change, or the watcher is woken.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use meridian_core::api::watch::WatchSelection;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::changed_keys::ChangedKeys;
use meridian_storage::Batch;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::limits::{WATCH_SKIPPED_BYTES_MAX, WATCH_SKIPPED_TIME_MAX};

/// The registry of this node's watchers. The threads that apply writes use it to wake the watchers
/// of the changed shards.
#[derive(Debug, Default)]
pub(crate) struct ChangeNotifier {
    count: AtomicUsize,
    wakers: RwLock<BTreeMap<KeyspaceId, Vec<Arc<WatcherState>>>>,
}

/// The state of one watcher: the shards that it watches, and those that have changed.
#[derive(Debug)]
struct WatcherState {
    shards: BTreeSet<ShardId>,
    selection: WatchSelection,
    changed: Mutex<Changes>,
    notify: Notify,
    /// The time at which the zone logged the oldest change that the watcher has not been sent, or 0.
    pending_since_ms: AtomicU64,
}

/// The shards that a watcher has not read since they changed.
#[derive(Debug, Default)]
struct Changes {
    due: BTreeSet<ShardId>,
    /// The size of the changes in the shards where only other keys have changed.
    skipped: BTreeMap<ShardId, usize>,
    /// The time at which those become due.
    skipped_until: Option<Instant>,
}

/// A registered watcher. Dropping this value unregisters it.
#[derive(Debug)]
pub(crate) struct WatcherRegistration {
    notifier: Arc<ChangeNotifier>,
    keyspace: KeyspaceId,
    waker: Arc<WatcherState>,
}

impl ChangeNotifier {
    /// Registers a watcher for `shards`, or returns `None` if there are already `max` watchers. All
    /// of the shards are initially marked as changed.
    pub(crate) fn register(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        shards: BTreeSet<ShardId>,
        selection: WatchSelection,
        max: usize,
    ) -> Option<WatcherRegistration> {
        if self.count.fetch_add(1, Ordering::SeqCst) >= max {
            self.count.fetch_sub(1, Ordering::SeqCst);
            return None;
        }
        let waker = self.add(keyspace, shards, selection);
        Some(WatcherRegistration {
            notifier: Arc::clone(self),
            keyspace,
            waker,
        })
    }

    fn add(
        &self,
        keyspace: KeyspaceId,
        shards: BTreeSet<ShardId>,
        selection: WatchSelection,
    ) -> Arc<WatcherState> {
        let waker = Arc::new(WatcherState {
            changed: Mutex::new(Changes {
                due: shards.clone(),
                ..Changes::default()
            }),
            selection,
            shards,
            notify: Notify::new(),
            pending_since_ms: AtomicU64::new(0),
        });
        self.wakers
            .write()
            .entry(keyspace)
            .or_default()
            .push(Arc::clone(&waker));
        waker
    }

    fn remove(&self, keyspace: KeyspaceId, waker: &Arc<WatcherState>) {
        let mut wakers = self.wakers.write();
        if let Some(registered) = wakers.get_mut(&keyspace) {
            registered.retain(|other| !Arc::ptr_eq(other, waker));
            if registered.is_empty() {
                wakers.remove(&keyspace);
            }
        }
    }

    /// Wakes the watchers of the shards whose Raft groups are listed in `groups`. The changes must
    /// already be in the store.
    pub(crate) fn notify_changed(&self, groups: &[GroupId]) {
        self.notify_written(groups, &Batch::new());
    }

    /// Like [`Self::notify_changed`], but defers the watchers of other keys than those that `batch` has changed.
    pub(crate) fn notify_written(&self, groups: &[GroupId], batch: &Batch) {
        // Orders the store's last write before the load of `count`. Without the fence, `count`
        // could be read before the change is visible to a new watcher.
        fence(Ordering::SeqCst);
        if groups.is_empty() || self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let wakers = self.wakers.read();
        // The watchers report an unreadable record when they reach it.
        let changed =
            ChangedKeys::of(batch, |keyspace| wakers.contains_key(&keyspace)).unwrap_or_default();
        for group in groups {
            let changes = changed.of_group(*group);
            for waker in wakers.get(&group.keyspace).into_iter().flatten() {
                match changes.filter(|changes| !changes.affect(&waker.selection)) {
                    Some(others) => waker.skip(group.shard, others.bytes),
                    None => waker.wake(group.shard),
                }
            }
        }
    }

    /// Returns the lag of the slowest watcher of each watched keyspace, in milliseconds.
    pub(crate) fn lags_ms(&self, now_ms: u64) -> Vec<(KeyspaceId, u64)> {
        let lag =
            |watcher: &Arc<WatcherState>| match watcher.pending_since_ms.load(Ordering::Relaxed) {
                0 => 0,
                since_ms => now_ms.saturating_sub(since_ms),
            };
        let wakers = self.wakers.read();
        let slowest = wakers
            .iter()
            .map(|(keyspace, watchers)| (*keyspace, watchers.iter().map(lag).max().unwrap_or(0)));
        slowest.collect()
    }

    /// Wakes every watcher for all of its shards, because a new catalog may have moved their
    /// replicas or replaced their keyspace.
    pub(crate) fn notify_all(&self) {
        let wakers = self.wakers.read();
        for waker in wakers.values().flatten() {
            waker.shards.iter().for_each(|shard| waker.wake(*shard));
        }
    }
}

impl WatcherState {
    fn wake(&self, shard: ShardId) {
        if !self.shards.contains(&shard) {
            return;
        }
        let mut changed = self.changed.lock();
        changed.due.insert(shard);
        changed.skipped.remove(&shard);
        self.notify.notify_one();
    }

    fn skip(&self, shard: ShardId, bytes: usize) {
        if !self.shards.contains(&shard) {
            return;
        }
        let mut changed = self.changed.lock();
        if changed.skipped_until.is_none() {
            changed.skipped_until = Some(Instant::now() + WATCH_SKIPPED_TIME_MAX);
            self.notify.notify_one();
        }

        let skipped = changed.skipped.entry(shard).or_default();
        *skipped += bytes;
        if *skipped > WATCH_SKIPPED_BYTES_MAX {
            drop(changed);
            self.wake(shard);
        }
    }
}

impl WatcherRegistration {
    /// Registers the watcher for the `shards` of another keyspace instead, and marks them as changed.
    pub(crate) fn move_to(&mut self, keyspace: KeyspaceId, shards: BTreeSet<ShardId>) {
        self.notifier.remove(self.keyspace, &self.waker);
        (self.keyspace, self.waker) = (
            keyspace,
            self.notifier
                .add(keyspace, shards, self.waker.selection.clone()),
        );
    }

    /// Records the time at which the zone logged the oldest change that the watcher has not been sent.
    pub(crate) fn set_pending_since(&self, since_ms: Option<u64>) {
        self.waker
            .pending_since_ms
            .store(since_ms.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns and clears the set of changed shards, without waiting.
    pub(crate) fn take_changed(&self) -> BTreeSet<ShardId> {
        let changed = &mut *self.waker.changed.lock();
        if changed
            .skipped_until
            .take_if(|until| *until <= Instant::now())
            .is_some()
        {
            changed
                .due
                .extend(std::mem::take(&mut changed.skipped).into_keys());
        }
        std::mem::take(&mut changed.due)
    }

    /// Waits until at least one shard has changed, then returns and clears the set of changed
    /// shards.
    pub(crate) async fn wait_for_change(&self) -> BTreeSet<ShardId> {
        loop {
            let notified = self.waker.notify.notified();
            let changed = self.take_changed();
            if !changed.is_empty() {
                return changed;
            }

            let skipped_until = self.waker.changed.lock().skipped_until;
            match skipped_until {
                Some(until) => timeout_at(until, notified).await.unwrap_or_default(),
                None => notified.await,
            }
        }
    }
}

impl Drop for WatcherRegistration {
    fn drop(&mut self) {
        self.notifier.remove(self.keyspace, &self.waker);
        self.notifier.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use meridian_causal::ZoneId;
    use meridian_core::store::keys::{LocalChange, LocalChangeKey};
    use meridian_core::store::record::RecordHeader;

    fn group(keyspace: u32, shard: u16) -> GroupId {
        GroupId {
            keyspace: KeyspaceId(keyspace),
            shard: ShardId(shard),
            zone: ZoneId(1),
            epoch: 0,
        }
    }

    fn register(notifier: &Arc<ChangeNotifier>, shards: &[u16]) -> WatcherRegistration {
        let shards = shards.iter().copied().map(ShardId).collect();
        notifier
            .register(
                KeyspaceId(1),
                shards,
                WatchSelection::Prefix("b/".into()),
                2,
            )
            .unwrap()
    }

    fn taken(registration: &WatcherRegistration) -> Option<Vec<u16>> {
        let changed = registration.wait_for_change().now_or_never()?;
        Some(changed.into_iter().map(|shard| shard.0).collect())
    }

    #[test]
    fn watcher_starts_with_all_shards_changed_and_is_woken_only_for_its_own() {
        let notifier = Arc::new(ChangeNotifier::default());
        let watcher = register(&notifier, &[1, 2]);
        assert_eq!(taken(&watcher), Some(vec![1, 2]));
        assert_eq!(taken(&watcher), None);
        notifier.notify_changed(&[group(1, 3), group(2, 1)]);
        assert_eq!(taken(&watcher), None);
        notifier.notify_changed(&[group(1, 2)]);
        notifier.notify_changed(&[group(1, 2), group(1, 1)]);
        assert_eq!(taken(&watcher), Some(vec![1, 2]));
        assert_eq!(taken(&watcher), None);
    }

    /// Reports an expiry of each key in shard 1.
    fn expire(notifier: &ChangeNotifier, keys: &[&str]) {
        let dot = meridian_causal::Dot {
            incarnation: meridian_causal::Incarnation::new(ZoneId(1), 1),
            counter: 1,
        };
        let mut batch = Batch::new();
        for (number, key) in (1..).zip(keys) {
            let change = LocalChange {
                key: key.as_bytes().to_vec().into(),
                dot,
            };
            let record = LocalChangeKey::encode_record(RecordHeader::default(), &change);
            batch.put(LocalChangeKey::encode(group(1, 1).into(), number), record);
        }
        notifier.notify_written(&[group(1, 1)], &batch);
    }

    #[tokio::test(start_paused = true)]
    async fn watcher_is_woken_at_once_only_for_its_own_keys() {
        let notifier = Arc::new(ChangeNotifier::default());
        let watcher = register(&notifier, &[1]);
        taken(&watcher);

        expire(&notifier, &["c", "b/1", "a"]);
        assert_eq!(taken(&watcher), Some(vec![1]));
        expire(&notifier, &["c", "b", "a"]);
        assert_eq!(taken(&watcher), None);
        assert_eq!(watcher.wait_for_change().await, [ShardId(1)].into());
    }

    #[tokio::test(start_paused = true)]
    async fn watcher_is_woken_when_other_keys_have_filled_much_of_the_history() {
        let notifier = Arc::new(ChangeNotifier::default());
        let watcher = register(&notifier, &[1]);
        taken(&watcher);

        expire(&notifier, &vec!["a"; WATCH_SKIPPED_BYTES_MAX / 8]);
        assert_eq!(taken(&watcher), Some(vec![1]));
    }

    #[test]
    fn lag_is_that_of_the_slowest_open_watcher() {
        let notifier = Arc::new(ChangeNotifier::default());
        let (slow, _idle) = (register(&notifier, &[1]), register(&notifier, &[1]));
        slow.set_pending_since(Some(400));
        assert_eq!(notifier.lags_ms(1_000), [(KeyspaceId(1), 600)]);
        assert_eq!(notifier.lags_ms(300), [(KeyspaceId(1), 0)]);
        drop(slow);
        assert_eq!(notifier.lags_ms(1_000), [(KeyspaceId(1), 0)]);
    }

    #[test]
    fn registration_fails_at_the_limit_until_a_watcher_is_dropped() {
        let notifier = Arc::new(ChangeNotifier::default());
        let (one, _two) = (register(&notifier, &[1]), register(&notifier, &[1]));
        let more = || {
            notifier.register(
                KeyspaceId(1),
                BTreeSet::new(),
                WatchSelection::Key("k".into()),
                2,
            )
        };
        assert!(more().is_none());
        drop(one);
        assert!(more().is_some());
    }
}
