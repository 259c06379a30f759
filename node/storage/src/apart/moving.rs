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
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::{Batch, Op};

/// Tracks the in-flight writes, and the records that have not changed since GC began to relocate
/// them.
#[derive(Debug, Default)]
pub(super) struct Moving {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Selects the counter in `in_flight` that newly started writes increment.
    round: bool,
    /// The number of in-flight writes in each of the two epochs.
    writing: [usize; 2],
    /// The keys of the records that are being relocated and that no write has changed.
    unchanged: BTreeSet<Bytes>,
}

impl State {
    fn writing(&mut self, round: bool) -> &mut usize {
        let [first, second] = &mut self.writing;
        if round { second } else { first }
    }

    fn changes(&mut self, op: &Op) {
        match op {
            Op::Put { key, .. } | Op::PutPartial { key, .. } | Op::Delete { key } => {
                self.unchanged.remove(key);
            }
            Op::DeleteRange { from, to } if from < to => {
                let range = (Bound::Included(from.clone()), Bound::Excluded(to.clone()));
                let gone: Vec<Bytes> = self.unchanged.range(range).cloned().collect();
                self.unchanged.retain(|key| !gone.contains(key));
            }
            Op::DeleteRange { .. } => {}
        }
    }
}

/// Counts a write as in flight until the guard is dropped.
pub(super) struct Writing<'a> {
    moving: &'a Moving,
    round: bool,
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut state = self.moving.state();
        let writing = state.writing(self.round);
        *writing = writing.saturating_sub(1);
        if *writing == 0 {
            self.moving.ended.notify_all();
        }
    }
}

impl Moving {
    // Lock poisoning can be ignored: only the underlying engine can panic while the lock is held.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the start of a write, and excludes the keys that `batch` changes from the current
    /// relocation.
    pub(super) fn begin(&self, batch: &Batch) -> Writing<'_> {
        let mut state = self.state();
        if !state.unchanged.is_empty() {
            batch.iter().for_each(|op| state.changes(op));
        }
        let round = state.round;
        *state.writing(round) += 1;
        Writing {
            moving: self,
            round,
        }
    }

    /// Waits until all writes that started before this call have finished.
    pub(super) fn settle(&self) {
        let mut state = self.state();
        let before = state.round;
        state.round = !before;
        while *state.writing(before) > 0 {
            state = self
                .ended
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Registers the keys of the records that GC is about to read and rewrite, and waits for
    /// in-flight writes.
    pub(super) fn name(&self, keys: impl IntoIterator<Item = Bytes>) {
        self.state().unchanged = keys.into_iter().collect();
        self.settle();
    }

    /// Ends the relocation by calling `write` with the registered keys that no write has changed.
    /// No other write can start until `write` returns.
    pub(super) fn write<T>(&self, write: impl FnOnce(&BTreeSet<Bytes>) -> T) -> T {
        let mut state = self.state();
        let written = write(&state.unchanged);
        state.unchanged.clear();
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(change: impl FnOnce(&mut Batch)) -> Vec<Bytes> {
        let moving = Moving::default();
        moving.name(["a", "b", "c"].map(Bytes::from));
        let mut batch = Batch::new();
        change(&mut batch);
        drop(moving.begin(&batch));
        moving.write(|keys| keys.iter().cloned().collect())
    }

    #[test]
    fn what_is_changed_meanwhile_is_not_written_again() {
        assert_eq!(left(|_| {}), ["a", "b", "c"]);
        assert_eq!(left(|batch| batch.put("b", "new")), ["a", "c"]);
        assert_eq!(left(|batch| batch.delete("a")), ["b", "c"]);
        assert_eq!(left(|batch| batch.delete_range("a", "c")), ["c"]);
        assert_eq!(left(|batch| batch.delete_range("c", "a")), ["a", "b", "c"]);
    }

    #[test]
    fn a_mover_waits_for_writes_that_had_begun_and_for_no_others() {
        let moving = Moving::default();
        let before = moving.begin(&Batch::new());
        std::thread::scope(|threads| {
            let named = threads.spawn(|| moving.name([Bytes::from("a")]));
            while moving.state().unchanged.is_empty() || !moving.state().round {
                std::thread::yield_now();
            }
            let after = moving.begin(&Batch::new());
            assert!(!named.is_finished(), "a write is under way");
            drop(before);
            named.join().unwrap();
            drop(after);
        });
    }
}
