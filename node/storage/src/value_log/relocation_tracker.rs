//! Lets garbage collection (GC) rewrite records during concurrent writes, by tracking which of
//! those records have changed.
//!
//! ```text
//! GC      registers the keys -> waits for in-flight writes -> reads the records
//!         -> copies their values -> rewrites the records whose keys are still registered
//! writer  begins, and unregisters the keys that it changes -> writes -> ends
//! ```
//!
//! Without this, GC could read a record, a client could change it, and GC would then overwrite the
//! client's change. A lock around both would make clients wait for the disk I/O of GC.
//!
//! Invariant: only one relocation runs at a time.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{Batch, Op};

/// Tracks the in-flight writes, and which records are unchanged since garbage collection began to
/// move their values to another file.
#[derive(Debug, Default)]
pub(super) struct RelocationTracker {
    state: Mutex<RelocationState>,
    write_finished: Condvar,
}

#[derive(Debug, Default)]
struct RelocationState {
    /// Selects the counter in `in_flight` that newly started writes increment. A thread that waits
    /// for earlier writes flips it, and then waits for the other counter to reach zero.
    epoch: bool,
    /// The number of in-flight writes that started under each value of `epoch`.
    in_flight: [usize; 2],
    /// The keys of the records whose values GC is moving, except those that a write has changed
    /// since.
    unchanged: BTreeSet<Bytes>,
}

impl RelocationState {
    fn in_flight_mut(&mut self, epoch: bool) -> &mut usize {
        let [first, second] = &mut self.in_flight;
        if epoch { second } else { first }
    }

    fn mark_changed(&mut self, op: &Op) {
        match op {
            Op::Put { key, .. } | Op::PutPartial { key, .. } | Op::Delete { key } => {
                self.unchanged.remove(key);
            }
            Op::DeleteRange { from, to } if from < to => {
                let range = (Bound::Included(from.clone()), Bound::Excluded(to.clone()));
                let deleted: Vec<Bytes> = self.unchanged.range(range).cloned().collect();
                self.unchanged.retain(|key| !deleted.contains(key));
            }
            Op::DeleteRange { .. } => {}
        }
    }
}

/// Counts a write as in flight until the guard is dropped.
pub(super) struct InFlightWrite<'a> {
    tracker: &'a RelocationTracker,
    epoch: bool,
}

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.tracker.state();
        let in_flight = state.in_flight_mut(self.epoch);
        *in_flight = in_flight.saturating_sub(1);
        if *in_flight == 0 {
            self.tracker.write_finished.notify_all();
        }
    }
}

impl RelocationTracker {
    fn state(&self) -> MutexGuard<'_, RelocationState> {
        self.state.lock()
    }

    /// Registers the start of a write, and keeps GC from rewriting the keys that `batch` changes
    /// with their old contents.
    pub(super) fn begin_write(&self, batch: &Batch) -> InFlightWrite<'_> {
        let mut state = self.state();
        if !state.unchanged.is_empty() {
            batch.iter().for_each(|op| state.mark_changed(op));
        }
        let epoch = state.epoch;
        *state.in_flight_mut(epoch) += 1;
        InFlightWrite {
            tracker: self,
            epoch,
        }
    }

    /// Waits until all writes that started before this call have finished.
    pub(super) fn wait_for_writes(&self) {
        let mut state = self.state();
        let old_epoch = state.epoch;
        state.epoch = !old_epoch;
        while *state.in_flight_mut(old_epoch) > 0 {
            self.write_finished.wait(&mut state);
        }
    }

    /// Registers the keys of the records that GC is about to read and rewrite, and waits for
    /// in-flight writes.
    pub(super) fn begin_relocation(&self, keys: impl IntoIterator<Item = Bytes>) {
        self.state().unchanged = keys.into_iter().collect();
        self.wait_for_writes();
    }

    /// Calls `write` with the keys from `begin_relocation` that no write has changed since, so that
    /// GC can rewrite their records. No other write can start until `write` returns.
    pub(super) fn finish_relocation<T>(&self, write: impl FnOnce(&BTreeSet<Bytes>) -> T) -> T {
        let mut state = self.state();
        let result = write(&state.unchanged);
        state.unchanged.clear();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unchanged_after(change: impl FnOnce(&mut Batch)) -> Vec<Bytes> {
        let tracker = RelocationTracker::default();
        tracker.begin_relocation(["a", "b", "c"].map(Bytes::from));
        let mut batch = Batch::new();
        change(&mut batch);
        drop(tracker.begin_write(&batch));
        tracker.finish_relocation(|keys| keys.iter().cloned().collect())
    }

    #[test]
    fn records_changed_during_relocation_are_not_rewritten() {
        assert_eq!(unchanged_after(|_| {}), ["a", "b", "c"]);
        assert_eq!(unchanged_after(|batch| batch.put("b", "new")), ["a", "c"]);
        assert_eq!(unchanged_after(|batch| batch.delete("a")), ["b", "c"]);
        assert_eq!(unchanged_after(|batch| batch.delete_range("a", "c")), ["c"]);
        assert_eq!(
            unchanged_after(|batch| batch.delete_range("c", "a")),
            ["a", "b", "c"]
        );
    }

    #[test]
    fn relocation_waits_only_for_writes_that_started_before_it() {
        let tracker = RelocationTracker::default();
        let before = tracker.begin_write(&Batch::new());
        std::thread::scope(|threads| {
            let relocation = threads.spawn(|| tracker.begin_relocation([Bytes::from("a")]));
            while tracker.state().unchanged.is_empty() || !tracker.state().epoch {
                std::thread::yield_now();
            }
            let after = tracker.begin_write(&Batch::new());
            assert!(!relocation.is_finished(), "a write is under way");
            drop(before);
            relocation.join().unwrap();
            drop(after);
        });
    }
}
