//! Removes the versions that a clear hides. Each zone does so on its own, without replicated writes.
//!
//! A sweep starts when the clear's tombstone could be dropped. All concurrent writes have arrived by
//! then, so every zone removes the same versions from the same sibling sets.

use bytes::Bytes;
use meridian_causal::{Clear, Subkey, SubkeyKind, parent_key};

use super::collection::read_batch;
use crate::error::Error;
use crate::shard::applier::Applier;
use crate::store::keys::VersionKey;

impl Applier<'_, '_, '_> {
    /// Continues the sweeps that the clear with the subkey `name` needs, and turns it into an ordinary
    /// tombstone once they are finished. Subtracts the number of visited members from `budget`.
    pub(in crate::shard) fn sweep_clear(
        &mut self,
        name: &[u8],
        budget: &mut usize,
    ) -> Result<(), Error> {
        let key = parent_key(name);
        let clears: Vec<Clear> = self.load_key(name)?.set.clears().cloned().collect();
        for clear in &clears {
            // A covered version that arrived after the sweep would never be removed.
            if !self.meta.received.includes(&clear.covered) || !self.sweep(key, clear, budget)? {
                return Ok(());
            }
        }
        let mut state = self.load_key(name)?;
        let Some(set) = state.set.without_clears() else {
            return Ok(());
        };
        state.set = set;
        self.store_key_state(name, state)
    }

    /// Returns whether the versions that `clear` hides have been removed. An earlier sweep is finished first.
    fn sweep(&mut self, key: &[u8], clear: &Clear, budget: &mut usize) -> Result<bool, Error> {
        while let Some(collection) = self.load_key(key)?.collection {
            if collection.swept.is_some_and(|swept| swept.includes(clear)) {
                break;
            } else if *budget == 0 {
                return Ok(false);
            }
            let (running, from) = collection
                .sweep
                .unwrap_or_else(|| (clear.clone(), Bytes::new()));
            let (members, next) = read_batch(self.work, self.prefix, (key, &from), *budget)?;
            *budget = if next.is_some() {
                0
            } else {
                budget.saturating_sub(members.len().max(1))
            };
            let clears = [running];
            for (name, _) in members
                .iter()
                .filter(|(_, set)| set.without_cleared(&clears).is_some())
            {
                self.remove_cleared(key, name, &clears)?;
            }
            let [running] = clears;
            self.record_sweep(key, running, next)?;
        }
        Ok(true)
    }

    /// Removes the versions of the member `name` that `clears` hide.
    pub(super) fn remove_cleared(
        &mut self,
        key: &[u8],
        name: &[u8],
        clears: &[Clear],
    ) -> Result<(), Error> {
        let name = Subkey {
            key,
            kind: SubkeyKind::Field(name),
        }
        .name();
        let mut state = self.load_key(&name)?;
        let Some(set) = state.set.without_cleared(clears) else {
            return Ok(());
        };
        state.set = set;
        self.store_key_state(&name, state)
    }

    /// Stores the progress of a sweep. The key keeps its stamp, because readers see no change.
    fn record_sweep(&mut self, key: &[u8], clear: Clear, next: Option<Bytes>) -> Result<(), Error> {
        let mut state = self.load_key(key)?;
        let Some((record, collection)) = state.record.as_ref().zip(state.collection.as_mut())
        else {
            return Ok(());
        };
        if next.is_none() {
            collection.swept = Some(clear.clone());
        }
        collection.sweep = next.map(|next| (clear, next));
        let header = VersionKey::header(&state.store_key, record)?;
        self.store_with_header(key, state, header)
    }
}
