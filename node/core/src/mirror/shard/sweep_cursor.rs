//! Reads the stored lists of changed keys in steps, for the cleanup that deletes them.

use std::ops::ControlFlow;

use meridian_storage::Read;

use crate::error::Error;
use crate::limits::MIRROR_SWEEP_KEYS;
use crate::store::keys::{MirrorChangeKey, ShardPrefix, successor};

/// The position up to which a pass has deleted the lists of changed keys. A scan from the start would
/// step over the engine's deletion marker of every key so far, in every turn.
#[derive(Default)]
pub(super) struct SweepCursor {
    /// The generation at which the pass began.
    first: u64,
    next: Vec<u8>,
}

/// An entry in the stored list of keys that a generation changed: the entry's storage key, the
/// generation number and the user key.
pub(super) type ChangedKeyEntry = (Vec<u8>, u64, Vec<u8>);

impl SweepCursor {
    /// Lists the next keys that the generations `first` to `last` changed, up to the limit for one cleanup
    /// step. The caller must delete their entries, and add none to those generations.
    pub(super) fn take(
        &mut self,
        read: &dyn Read,
        place: ShardPrefix,
        (first, last): (u64, u64),
    ) -> Result<Vec<ChangedKeyEntry>, Error> {
        let (from, to) = MirrorChangeKey::range(place, first, last);
        if self.first != first || self.next.is_empty() {
            *self = Self { first, next: from };
        }

        let mut changes = Vec::new();
        let mut outcome = Ok(());
        read.scan(&self.next, &to, &mut |stored, _| {
            outcome = MirrorChangeKey::decode(stored)
                .map(|(generation, key)| changes.push((stored.to_vec(), generation, key.to_vec())));
            if outcome.is_err() || changes.len() >= MIRROR_SWEEP_KEYS {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        outcome?;

        let last_of_full = changes.get(MIRROR_SWEEP_KEYS - 1);
        self.next = last_of_full.map_or(to, |(stored, ..)| successor(stored));
        Ok(changes)
    }

    /// Returns the taken entries from `stored` on, which the caller has not deleted, to the next step.
    pub(super) fn resume_at(&mut self, stored: &[u8]) {
        self.next = stored.to_vec();
    }
}
