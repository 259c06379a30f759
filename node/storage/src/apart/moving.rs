//! Records are written again while others write: whoever moves a value hears of each record that somebody has changed meanwhile.
//!
//! ```text
//! mover   names the records -> waits for writes that had begun -> reads them, copies their values -> writes those nobody has changed
//! writer  (begins: takes what it changes off that list) -> writes -> (ends)
//! ```
//!
//! *Else:* a record that was read, changed by a client, and then written again would lose the change. A lock over both would let
//! clients wait for the mover's disk.
//!
//! Invariant: one mover at a time.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::{Batch, Op};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Moving {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Which of the two counts writes add to that begin now.
    round: bool,
    /// Writes under way.
    writing: [usize; 2],
    /// Records that are being moved and that nobody has changed.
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

/// A write is under way.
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
    // Nothing panics while the lock is held but an engine.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A write begins.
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

    /// Waits until all writes have ended that had begun.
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

    /// These records are about to be read and written again.
    pub(super) fn name(&self, keys: impl IntoIterator<Item = Bytes>) {
        self.state().unchanged = keys.into_iter().collect();
        self.settle();
    }

    /// Writes those again that nobody has changed since they were named. No other write begins meanwhile.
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
